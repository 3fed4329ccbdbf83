//! Confluent's REST API: authenticates a request, bounds its cost, and writes its response.

mod request;
mod response;
mod routes;

use self::request::Query;
use self::response::{Reply, Responses};
use self::routes::Call;
use crate::access::{Authenticator, Caller};
use crate::error::{Code, Outcome, require};
use crate::schema::Definition;
use crate::schema::worker::as_one_request;
use crate::state::State;
use crate::store::{Snapshot, Store};
use axum::Extension;
use axum::body::{HttpBody, to_bytes};
use axum::extract::{self, Request};
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use process_support::scrapers::{Budget, HttpClient};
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
const LARGE_BODY_BYTES_MAX: usize = 64 << 20;
const BODY_TIME_MAX: Duration = Duration::from_secs(30);
const QUEUE_TIME_MAX: Duration = Duration::from_secs(20);

/// Each has workers of its own, so that no lookup waits for a check.
#[derive(Clone, Copy)]
enum Work {
    Lookup,
    LargeLookup,
    Check,
}

impl Work {
    /// A large schema can take seconds to parse.
    fn of_lookup(state: &State, definition: &Definition) -> Work {
        let bytes = state.source(definition).map_or(0, |it| it.bytes());
        if bytes <= SMALL_BODY_BYTES_MAX {
            Work::Lookup
        } else {
            Work::LargeLookup
        }
    }

    /// Serializers register known schemas at every start. A descriptor has no outline.
    fn of_registration(state: &State, subject: &str, definition: &Definition) -> Work {
        if definition.as_descriptor().is_some() || state.has_outline(subject, definition) {
            Work::of_lookup(state, definition)
        } else {
            Work::Check
        }
    }
}

pub(crate) struct Registry {
    pub(crate) store: Store,
    authenticator: Authenticator,
    large_bodies: Budget,
    lookups: Arc<Semaphore>,
    large_lookups: Arc<Semaphore>,
    checks: Arc<Semaphore>,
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
            large_bodies: Budget::new(LARGE_BODY_BYTES_MAX),
            lookups: Arc::new(Semaphore::new(threads)),
            large_lookups: Arc::new(Semaphore::new(1)),
            checks: Arc::new(Semaphore::new(threads.div_ceil(2))),
            unsent: Responses::new(),
            responses,
        }
    }

    pub(crate) async fn authenticate(
        &self,
        client: &HttpClient,
        headers: &HeaderMap,
    ) -> Outcome<Caller> {
        self.authenticator
            .authenticate(client.address, headers.get(header::AUTHORIZATION))
            .await
    }

    /// Runs what parses schemas, off the threads that serve lookups.
    async fn compute<T: Send + 'static>(
        &self,
        kind: Work,
        snapshot: &Arc<Snapshot>,
        work: impl FnOnce(&State) -> Outcome<T> + Send + 'static,
    ) -> Outcome<T> {
        let workers = match kind {
            Work::Lookup => &self.lookups,
            Work::LargeLookup => &self.large_lookups,
            Work::Check => &self.checks,
        };
        let permit = timeout(QUEUE_TIME_MAX, workers.clone().acquire_owned()).await;
        let permit = permit.map_err(|_| Code::Busy.error("Too many schemas are waiting."))?;
        let snapshot = snapshot.clone();
        let working = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            as_one_request(|| work(&snapshot.state))
        });
        working.await.map_err(|error| Code::Internal.error(error))?
    }

    async fn serve(&self, client: &HttpClient, request: Request) -> Outcome<Reply> {
        let (parts, body) = request.into_parts();
        let caller = self.authenticate(client, &parts.headers).await?;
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
        let mut _share = None;
        let bytes = length.map_or(BODY_BYTES_MAX, |it| it as usize);
        if bytes > SMALL_BODY_BYTES_MAX {
            let taking = self.large_bodies.take(bytes as u32, client, BODY_TIME_MAX);
            let busy = || Code::Busy.error("Too many large requests are being received.");
            _share = Some(client.receive(taking).await.ok_or_else(busy)?);
        }
        let receiving = timeout(BODY_TIME_MAX, to_bytes(body, BODY_BYTES_MAX));
        let body = client.receive(receiving).await;
        let body = body.map_err(|_| Code::RequestTimeout.error("The body has not arrived."))?;
        let segments = request::segments(parts.uri.path())?;
        let path = Vec::from_iter(segments.iter().map(String::as_str));
        let call = Call {
            registry: self,
            client,
            caller,
            query: Query::parse(parts.uri.query()),
            body: &body.map_err(|_| too_large())?,
        };
        call.route(parts.method.as_str(), &path).await
    }
}

pub(crate) async fn handle(
    extract::State(registry): extract::State<Arc<Registry>>,
    Extension(client): Extension<HttpClient>,
    request: Request,
) -> Response {
    let response = match registry.serve(&client, request).await {
        Ok(reply) => registry.unsent.write(&client, reply).await.into_response(),
        Err(error) => error.into_response(),
    };
    (registry
        .responses
        .with_label_values(&[response.status().as_str()]))
    .inc();
    response
}
