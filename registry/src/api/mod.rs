//! Confluent's REST API: authenticates a request, bounds its cost, and writes its response.

mod request;
mod response;
mod routes;

use self::request::Query;
use self::response::{Reply, Responses};
use self::routes::Call;
use crate::access::{Authenticator, Caller};
use crate::error::{Code, Outcome, require};
use crate::state::State;
use crate::store::{Snapshot, Store};
use axum::body::{HttpBody, to_bytes};
use axum::extract::{self, Request};
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use prometheus::IntCounterVec;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

pub const CONTENT_TYPE: &str = "application/vnd.schemaregistry.v1+json";
/// Asks for the login of a user of the cluster.
pub const CHALLENGE: &str = "Basic realm=\"Millrace\"";
/// The largest schema, with its escapes.
const BODY_BYTES_MAX: usize = 4 << 20;
/// Smaller bodies need no share of the next, so slow uploads cannot hold them up.
const SMALL_BODY_BYTES_MAX: usize = 32 << 10;
const LARGE_BODIES_MAX: usize = 16;
const BODY_TIME_MAX: Duration = Duration::from_secs(30);

pub(crate) struct Registry {
    pub(crate) store: Store,
    authenticator: Authenticator,
    large_bodies: Semaphore,
    computations: Arc<Semaphore>,
    unsent: Responses,
    responses: IntCounterVec,
}

impl Registry {
    /// `responses` has a label for the status.
    pub(crate) fn new(
        store: Store,
        authenticator: Authenticator,
        threads: usize,
        responses: IntCounterVec,
    ) -> Self {
        Registry {
            store,
            authenticator,
            large_bodies: Semaphore::new(LARGE_BODIES_MAX),
            computations: Arc::new(Semaphore::new(threads)),
            unsent: Responses::new(),
            responses,
        }
    }

    pub(crate) async fn authenticate(&self, headers: &HeaderMap) -> Outcome<Caller> {
        self.authenticator
            .authenticate(headers.get(header::AUTHORIZATION))
            .await
    }

    /// Runs what parses schemas, off the threads that serve lookups.
    async fn compute<T: Send + 'static>(
        &self,
        snapshot: &Arc<Snapshot>,
        work: impl FnOnce(&State) -> Outcome<T> + Send + 'static,
    ) -> Outcome<T> {
        let permit = self.computations.clone().acquire_owned().await;
        let snapshot = snapshot.clone();
        let working = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            work(&snapshot.state)
        });
        working.await.map_err(|error| Code::Internal.error(error))?
    }

    async fn serve(&self, request: Request) -> Outcome<Reply> {
        let (parts, body) = request.into_parts();
        let caller = self.authenticate(&parts.headers).await?;
        // A web page can send a form or plain text to any address, but not JSON.
        let media_type = parts
            .headers
            .get(header::CONTENT_TYPE)
            .and_then(|it| it.to_str().ok());
        let media_type = media_type.and_then(|it| it.split(';').next());
        let is_json = media_type.map_or(!parts.headers.contains_key(header::ORIGIN), |it| {
            it.trim().ends_with("json") || it == "application/octet-stream"
        });
        let length = body.size_hint().upper();
        require!(
            is_json || length == Some(0),
            UnsupportedMediaType,
            "Set the Content-Type to {CONTENT_TYPE}."
        );
        let too_large =
            || Code::RequestTooLarge.error("The body is incomplete, or larger than 4 MiB.");
        if length > Some(BODY_BYTES_MAX as u64) {
            return Err(too_large());
        }
        let mut _permit = None;
        if length.is_none_or(|it| it > SMALL_BODY_BYTES_MAX as u64) {
            _permit = Some(self.large_bodies.acquire().await);
        }
        let body = timeout(BODY_TIME_MAX, to_bytes(body, BODY_BYTES_MAX)).await;
        let body = body.map_err(|_| Code::RequestTimeout.error("The body has not arrived."))?;
        let segments = request::segments(parts.uri.path())?;
        let path = Vec::from_iter(segments.iter().map(String::as_str));
        let call = Call {
            registry: self,
            caller,
            query: Query::parse(parts.uri.query()),
            body: &body.map_err(|_| too_large())?,
        };
        call.route(parts.method.as_str(), &path).await
    }
}

pub(crate) async fn handle(
    extract::State(registry): extract::State<Arc<Registry>>,
    request: Request,
) -> Response {
    let reply = registry.serve(request).await;
    let response = reply.and_then(|it| registry.unsent.write(it));
    let response = response.into_response();
    (registry
        .responses
        .with_label_values(&[response.status().as_str()]))
    .inc();
    response
}
