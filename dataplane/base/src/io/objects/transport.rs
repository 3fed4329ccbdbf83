//! The HTTP transport to a bucket. Its deadlines measure silence, so a slow link still finishes an object.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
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
/// A batch has up to 256 parts.
const BATCH_RESPONSE_BYTES_MAX: usize = 1 << 20;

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
        let transport = match Transport::new(options) {
            // A plaintext endpoint needs no CA certificates, and a minimal image has none.
            Err(_) if is_set(options, ClientConfigKey::AllowHttp) => {
                Transport::new(&options.clone().with_no_system_certificates(true))
            }
            transport => transport,
        };
        transport.map(HttpClient::new)
    }
}

impl Transport {
    fn new(options: &ClientOptions) -> object_store::Result<Transport> {
        let general = options.clone().with_timeout_disabled();
        let general =
            ReqwestConnector::default().connect(&general.with_read_timeout(SILENCE_MAX))?;
        let is_special = is_set(options, ClientConfigKey::ProxyUrl)
            || is_set(options, ClientConfigKey::AllowInvalidCertificates);
        let mut uploads = reqwest::Client::builder()
            .connect_timeout(CONNECT_TIME_MAX)
            .https_only(!is_set(options, ClientConfigKey::AllowHttp))
            .http1_only();
        if is_set(options, ClientConfigKey::NoSystemCertificates) {
            uploads = uploads.tls_certs_only([]);
        }
        let uploads = (!is_special).then(|| uploads.build()).transpose();
        let uploads = uploads.map_err(|error| object_store::Error::Generic {
            store: "HTTP client",
            source: error.into(),
        })?;
        Ok(Transport { general, uploads })
    }

    /// Sends a batch of deletions to Azure. The crate panics if the response numbers a part that was
    /// not in the request, and takes a missing part for a success.
    async fn call_batch(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let body = request.body().as_bytes();
        let asked = part_numbers(body.map_or(&[], |it| &it[..]));
        let (head, body) = self.general.execute(request).await?.into_parts();
        let mut chunks = body.bytes_stream();
        let mut bytes = Vec::new();
        while bytes.len() < BATCH_RESPONSE_BYTES_MAX
            && let Some(chunk) = chunks.next().await
        {
            bytes.extend_from_slice(&chunk?);
        }
        let answered = part_numbers(&bytes);
        // The response to a refused batch has one part without a number, which the crate reports.
        if !answered.is_empty() && answered != asked {
            let error = std::io::Error::other("the response to a batch has the wrong parts");
            return Err(HttpError::new(HttpErrorKind::Decode, error));
        }
        Ok(HttpResponse::from_parts(head, bytes.into()))
    }
}

fn is_set(options: &ClientOptions, key: ClientConfigKey) -> bool {
    let value = options.get_config_value(&key);
    value.is_some_and(|it| it != "false")
}

/// The values of the `Content-ID` headers in a multipart body.
fn part_numbers(body: &[u8]) -> BTreeSet<String> {
    let text = String::from_utf8_lossy(body);
    let headers = text.lines().filter_map(|line| line.split_once(':'));
    let numbers = headers.filter(|(name, _)| name.eq_ignore_ascii_case("content-id"));
    numbers.map(|(_, it)| it.trim().to_owned()).collect()
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if (request.uri().query()).is_some_and(|it| it.split('&').any(|it| it == "comp=batch")) {
            return self.call_batch(request).await;
        }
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
