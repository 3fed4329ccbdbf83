//! Who reads `/metrics` and its like: the same rules at both planes' processes.
//!
//! Probes need no secret, so they may cost little: so many connections at a time, each for so long, and none that says nothing. At
//! the limit, a new connection replaces the one that has been idle longest, so idle clients cannot block a probe.

mod budget;
mod family;
mod protection;
mod scrape;
mod slots;

pub use budget::{Budget, Share};
pub use family::{Family, escape_label};
pub use protection::{Protection, TlsSource, TokenCheck};
pub use scrape::{OffsetSource, Scrape, partition_metrics, set_partition_metrics};

use axum::extract::{Request, State};
use axum::http::{HeaderValue, header};
use axum::middleware::{self, Next};
use axum::response::Response;
use axum::{Extension, Router};
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use slots::{Activity, Slot, Slots};
use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, Sleep, sleep};

/// A connection must say something within this.
const FIRST_BYTE_TIME_MAX: Duration = Duration::from_secs(2);
/// A scraper may then keep it for so long.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(60);
/// After a failed accept, which is mostly a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// It also bounds what a connection buffers. Longer headers get the status 431.
const HEADER_BYTES_MAX: usize = 16 << 10;

/// The first byte of a TLS connection (RFC 8446, 5.1).
const TLS_HANDSHAKE: u8 = 22;

/// Serves pages, on so many connections at a time, until the listener fails.
pub async fn serve(listener: TcpListener, connections: usize, pages: Router) -> io::Result<()> {
    serve_for(Audience::Scrapers, listener, connections, pages).await
}

/// As [`serve`], for a port that also has an API. A connection lasts as long as it is used.
pub async fn serve_api(listener: TcpListener, connections: usize, pages: Router) -> io::Result<()> {
    serve_for(Audience::Applications, listener, connections, pages).await
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Audience {
    Scrapers,
    Applications,
}

async fn serve_for(
    audience: Audience,
    listener: TcpListener,
    connections: usize,
    pages: Router,
) -> io::Result<()> {
    let pages = pages.layer(middleware::from_fn_with_state(audience, track));
    accept(audience, listener, Slots::new(connections), pages).await;
    Ok(())
}

/// Protects a connection from eviction while its request is handled.
async fn track(
    State(audience): State<Audience>,
    Extension(client): Extension<HttpClient>,
    request: Request,
    next: Next,
) -> Response {
    let HttpClient {
        activity, has_tls, ..
    } = client;
    activity.set_busy();
    activity.set_has_request(true);
    let path = request.uri().path();
    let is_api = audience == Audience::Applications && path != "/metrics";
    let refusal = Protection::installed().refusal(path, request.headers(), has_tls, is_api);
    let mut response = match refusal {
        Some(refusal) => refusal,
        None => next.run(request).await,
    };
    activity.touch();
    activity.set_has_request(false);
    // Clients that scrape without a pause are never idle, and must take turns too.
    if activity.is_at_limit() {
        let close = HeaderValue::from_static("close");
        response.headers_mut().insert(header::CONNECTION, close);
    }
    response
}

/// A request's connection. Every request has it as an extension.
#[derive(Clone)]
pub struct HttpClient {
    pub address: IpAddr,
    activity: Activity,
    has_tls: bool,
}

impl HttpClient {
    /// Waits for what the client has yet to send. Meanwhile its connection can be evicted.
    pub async fn receive<T>(&self, receiving: impl Future<Output = T>) -> T {
        self.activity.touch();
        let received = receiving.await;
        self.activity.set_busy();
        received
    }
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

type Connection = (Box<dyn Stream>, HttpClient);

/// Takes as many connections at a time as there are slots; more wait in the kernel's queue.
async fn accept(audience: Audience, listener: TcpListener, mut slots: Slots, pages: Router) {
    loop {
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection on the metrics port; retrying");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let slot = slots.acquire().await;
        // With TLS, a response may take several writes.
        let _ = stream.set_nodelay(true);
        let held = Held {
            audience,
            stream,
            end: Box::pin(sleep(FIRST_BYTE_TIME_MAX)),
            silent: true,
            slot,
        };
        let pages = pages.clone();
        tokio::spawn(async move {
            match negotiate(held, peer.ip().to_canonical()).await {
                Ok(connection) => serve_connection(connection, pages).await,
                Err(error) => tracing::debug!(%error, "a TLS handshake on the metrics port failed"),
            }
        });
    }
}

async fn serve_connection((stream, client): Connection, pages: Router) {
    let pages = TowerToHyperService::new(pages);
    let service = service_fn(move |mut request: hyper::Request<hyper::body::Incoming>| {
        request.extensions_mut().insert(client.clone());
        pages.call(request)
    });
    let mut http = http1::Builder::new();
    http.max_buf_size(HEADER_BYTES_MAX);
    if let Err(error) = http.serve_connection(TokioIo::new(stream), service).await {
        tracing::debug!(%error, "an HTTP connection has failed");
    }
}

async fn negotiate(mut held: Held, address: IpAddr) -> io::Result<Connection> {
    let activity = held.slot.activity.clone();
    let (stream, has_tls): (Box<dyn Stream>, bool) = match Protection::installed().acceptor() {
        Some(acceptor) if held.first_byte().await? == TLS_HANDSHAKE => {
            (Box::new(acceptor.accept(held).await?), true)
        }
        _ => (Box::new(held), false),
    };
    let client = HttpClient {
        address,
        activity,
        has_tls,
    };
    Ok((stream, client))
}

/// A connection that counts until it is closed, and reads as closed once its time is over.
struct Held {
    audience: Audience,
    stream: TcpStream,
    end: Pin<Box<Sleep>>,
    /// Nothing has come yet.
    silent: bool,
    slot: Slot,
}

impl Held {
    /// It stays in the socket. It is 0 if the connection ends first.
    async fn first_byte(&mut self) -> io::Result<u8> {
        let mut first = [0];
        let peeking = poll_fn(|context| {
            if self.has_ended(context) {
                return Poll::Ready(Ok(0));
            }
            self.stream
                .poll_peek(context, &mut ReadBuf::new(&mut first))
        });
        peeking.await?;
        Ok(first[0])
    }

    fn has_ended(&mut self, context: &mut Context<'_>) -> bool {
        let is_in_use = self.audience == Audience::Applications && self.slot.activity.has_request();
        if is_in_use {
            self.extend();
        }
        self.slot.is_evicted(context) || self.end.as_mut().poll(context).is_ready()
    }

    fn extend(&mut self) {
        self.end
            .as_mut()
            .reset(Instant::now() + CONNECTION_TIME_MAX);
    }
}

impl AsyncRead for Held {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.has_ended(context) {
            return Poll::Ready(Ok(()));
        }
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        if self.silent && read.is_ready() {
            self.silent = false;
            self.extend();
        }
        read
    }
}

impl AsyncWrite for Held {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.has_ended(context) {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        if written.is_ready() {
            self.slot.activity.touch();
            if self.audience == Audience::Applications {
                self.extend();
            }
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::routing::get;
    use std::net::SocketAddr;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::timeout;

    const CONNECTIONS: usize = 2;

    /// Connects and asks for the page, in so many pieces.
    async fn ask(address: SocketAddr, pieces: &[&str]) -> TcpStream {
        let mut stream = TcpStream::connect(address).await.unwrap();
        for piece in pieces {
            stream.write_all(piece.as_bytes()).await.unwrap();
        }
        stream
    }

    async fn answer(mut stream: TcpStream) -> String {
        let mut text = String::new();
        stream.read_to_string(&mut text).await.unwrap();
        text
    }

    #[test]
    fn connections_that_say_nothing_are_few_and_make_room() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        runtime.unwrap().block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let pages = Router::new().route("/", get(|| async { "here it is" }));
            tokio::spawn(serve(listener, CONNECTIONS, pages));
            let request = ["GET / HTTP/1.1\r\n", "Connection: close\r\n\r\n"];
            let alone = answer(ask(address, &request).await).await;
            assert!(alone.ends_with("here it is"), "{alone}");
            let cookie = format!("Cookie: {}", "a".repeat(HEADER_BYTES_MAX));
            let long = [request[0], &cookie[..HEADER_BYTES_MAX - request[0].len()]];
            let refused = answer(ask(address, &long).await).await;
            assert!(refused.starts_with("HTTP/1.1 431"), "{refused}");
            let mut silent = Vec::new();
            for _ in 0..CONNECTIONS {
                silent.push(ask(address, &[]).await);
            }
            let asks = answer(ask(address, &request).await);
            let late = timeout(FIRST_BYTE_TIME_MAX * 10, asks).await.unwrap();
            assert!(late.ends_with("here it is"), "{late}");
            for stream in silent {
                assert_eq!(answer(stream).await, "", "it was closed");
            }
        });
    }
}
