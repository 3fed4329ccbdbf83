//! The HTTP transport to S3. Its deadlines measure silence, so a slow link still finishes an object.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpService, ReqwestConnector,
};
use object_store::{ClientConfigKey, ClientOptions};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

const SILENCE_MAX: Duration = Duration::from_secs(30);
const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);
/// A request body is sent in pieces of this size, and each counts as progress.
const PIECE_BYTES: usize = 64 << 10;
/// The response to an upload is empty, or a short error.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

#[derive(Debug)]
pub(super) struct Connector;

#[derive(Debug)]
struct Transport {
    /// Its read timeout includes the time to send the request, so it gets no large body.
    general: HttpClient,
    /// `None` with proxy or certificate options, which only `general` applies.
    uploads: Option<reqwest::Client>,
}

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let is_set = |key| {
            options
                .get_config_value(&key)
                .is_some_and(|it| it != "false")
        };
        let is_special =
            is_set(ClientConfigKey::ProxyUrl) || is_set(ClientConfigKey::AllowInvalidCertificates);
        let uploads = reqwest::Client::builder()
            .connect_timeout(CONNECT_TIME_MAX)
            .https_only(!is_set(ClientConfigKey::AllowHttp))
            .http1_only()
            .build()
            .map_err(|error| object_store::Error::Generic {
                store: "S3",
                source: error.into(),
            })?;
        let options = options.clone().with_timeout_disabled();
        let general =
            ReqwestConnector::default().connect(&options.with_read_timeout(SILENCE_MAX))?;
        Ok(HttpClient::new(Transport {
            general,
            uploads: (!is_special).then_some(uploads),
        }))
    }
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_large = request.body().content_length() > PIECE_BYTES;
        let Some(client) = self.uploads.as_ref().filter(|_| is_large) else {
            return self.general.execute(request).await;
        };
        let progress = Arc::new(watch::Sender::new(()));
        tokio::select! {
            response = upload(client, request, progress.clone()) => response,
            () = silence(progress.subscribe()) => {
                let error = std::io::Error::other("the upload makes no progress");
                Err(HttpError::new(HttpErrorKind::Timeout, error))
            }
        }
    }
}

/// Resolves once there has been no progress for too long. The socket's buffer drains unseen, so the
/// limit grows by the time that the upload has taken.
async fn silence(mut progress: watch::Receiver<()>) {
    let started = Instant::now();
    let limit = || SILENCE_MAX + started.elapsed();
    while timeout(limit(), progress.changed()).await.is_ok() {}
}

async fn upload(
    client: &reqwest::Client,
    request: HttpRequest,
    progress: Arc<watch::Sender<()>>,
) -> Result<HttpResponse, HttpError> {
    let failed = |error: reqwest::Error| {
        let kind = match error.is_connect() {
            true => HttpErrorKind::Connect,
            false => HttpErrorKind::Interrupted,
        };
        HttpError::new(kind, error.without_url())
    };
    let (parts, body) = request.into_parts();
    let body = WatchedBody {
        left_bytes: body.content_length() as u64,
        source: body,
        chunk: Bytes::new(),
        progress,
    };
    let request = client
        .request(parts.method, parts.uri.to_string())
        .headers(parts.headers)
        .body(reqwest::Body::wrap(body));
    let mut received = request.send().await.map_err(failed)?;
    let mut bytes = Vec::new();
    while bytes.len() < RESPONSE_BYTES_MAX
        && let Some(chunk) = received.chunk().await.map_err(failed)?
    {
        bytes.extend_from_slice(&chunk);
    }
    let mut response = HttpResponse::new(bytes.into());
    *response.status_mut() = received.status();
    *response.headers_mut() = received.headers().clone();
    Ok(response)
}

/// Reports each piece that the connection takes.
struct WatchedBody {
    source: HttpRequestBody,
    chunk: Bytes,
    left_bytes: u64,
    progress: Arc<watch::Sender<()>>,
}

impl Body for WatchedBody {
    type Data = Bytes;
    type Error = HttpError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, HttpError>>> {
        while self.chunk.is_empty() {
            match ready!(Pin::new(&mut self.source).poll_frame(context)) {
                Some(Ok(frame)) => self.chunk = frame.into_data().unwrap_or_default(),
                end => return Poll::Ready(end),
            }
        }
        let bytes = self.chunk.len().min(PIECE_BYTES);
        self.left_bytes -= bytes as u64;
        self.progress.send_replace(());
        Poll::Ready(Some(Ok(Frame::data(self.chunk.split_to(bytes)))))
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.left_bytes)
    }
}
