//! Serves `/metrics` and the probes on one thread, and renders `/metrics` on another. The page of many partitions takes long to
//! render, and no shard, heartbeat or health probe may wait for it.

use crate::control::LinkMetrics;
use crate::io::Instant;
use crate::limits::SCRAPERS_MAX;
use crate::metrics::page;
use crate::partition::admission::lease::Lease;
use axum::Router;
use axum::extract::{Extension, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use process_support::scrapers::{self, Scrape};
use prometheus::Registry;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};

/// A scrape, and where its response goes.
type Job = (Scrape, oneshot::Sender<Response>);

/// What the pages are made of.
#[derive(Clone)]
pub struct Pages {
    pub registry: Registry,
    /// The control plane has this broker in service.
    pub in_service: Arc<AtomicBool>,
    /// Logs that are being opened.
    pub opening: Arc<AtomicUsize>,
    pub link: LinkMetrics,
    pub lease: Lease,
    /// The clock of the shards.
    pub now: fn() -> Instant,
}

/// Begins to serve, until the process ends. Answers with where.
pub fn start(address: SocketAddr, pages: Pages) -> io::Result<SocketAddr> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let listener = runtime.block_on(TcpListener::bind(address))?;
    let address = listener.local_addr()?;
    let (renderer, jobs) = mpsc::channel(1);
    let rendered = pages.clone();
    let thread = thread::Builder::new().name("metrics".to_owned());
    thread.spawn(move || render(&rendered, jobs))?;
    let thread = thread::Builder::new().name("http".to_owned());
    thread.spawn(move || runtime.block_on(serve(listener, pages, renderer)))?;
    Ok(address)
}

/// Serves until the listener fails.
async fn serve(listener: TcpListener, pages: Pages, renderer: mpsc::Sender<Job>) {
    let router = Router::new()
        .route("/metrics", get(metrics))
        .route("/healthz", get(health))
        .route("/readyz", get(ready))
        .route("/readyz/in-sync", get(in_sync))
        .layer(Extension(renderer))
        .with_state(pages);
    if let Err(error) = scrapers::serve(listener, SCRAPERS_MAX, router).await {
        tracing::error!(%error, "the metrics listener failed; restart the broker to serve metrics again");
    }
}

/// Renders one page at a time, which bounds the memory and CPU that scrapers can use.
fn render(pages: &Pages, mut jobs: mpsc::Receiver<Job>) {
    while let Some((scrape, reply)) = jobs.blocking_recv() {
        pages.link.show_lease(&pages.lease, (pages.now)());
        // The scraper may have disconnected.
        let _ = reply.send(scrape.respond(page::render(&pages.registry, scrape.offsets)));
    }
}

async fn metrics(Extension(renderer): Extension<mpsc::Sender<Job>>, scrape: Scrape) -> Response {
    let (reply, response) = oneshot::channel();
    // A failed send drops `reply`, which ends the wait below.
    let _ = renderer.send((scrape, reply)).await;
    response.await.unwrap_or_else(|_| {
        let text = "cannot render the metrics: the metrics thread has exited\n";
        (StatusCode::INTERNAL_SERVER_ERROR, text).into_response()
    })
}

/// Whoever supervises the process may start another when this fails.
async fn health(State(pages): State<Pages>) -> (StatusCode, &'static str) {
    if pages.link.is_link_stuck((pages.now)()) {
        (
            StatusCode::SERVICE_UNAVAILABLE,
            "the controller client is stuck\n",
        )
    } else if pages.link.has_stuck_shards() {
        (StatusCode::SERVICE_UNAVAILABLE, "a shard is stuck\n")
    } else {
        (StatusCode::OK, "ok\n")
    }
}

async fn ready(State(pages): State<Pages>) -> (StatusCode, String) {
    let opening = pages.opening.load(Ordering::Relaxed);
    if pages.link.is_ahead() {
        (
            StatusCode::SERVICE_UNAVAILABLE,
            "halted: this broker's metadata is ahead of the controllers'\n".to_owned(),
        )
    } else if !pages.in_service.load(Ordering::Acquire) {
        (
            StatusCode::SERVICE_UNAVAILABLE,
            "not ready: this broker is fenced or has not registered with the controllers\n"
                .to_owned(),
        )
    } else if opening > 0 {
        (
            StatusCode::SERVICE_UNAVAILABLE,
            format!("recovering {opening} partitions\n"),
        )
    } else {
        (StatusCode::OK, "ready\n".to_owned())
    }
}

/// Whether a rolling restart may stop the next broker.
async fn in_sync(State(pages): State<Pages>) -> (StatusCode, String) {
    let link = pages.link.clone();
    let is_stale = pages.lease.is_stale((pages.now)());
    let response = ready(State(pages)).await;
    match (response.0, link.catching_up()) {
        (StatusCode::OK, _) if is_stale => (
            StatusCode::SERVICE_UNAVAILABLE,
            "stale: the controllers have not confirmed this broker's metadata\n".to_owned(),
        ),
        (StatusCode::OK, replicas @ 1..) => (
            StatusCode::SERVICE_UNAVAILABLE,
            format!("catching up: {replicas} replicas have not rejoined the ISR\n"),
        ),
        _ => response,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use prometheus::core::{Collector, Desc};
    use prometheus::proto::MetricFamily;
    use std::io::{Read, Write};
    use std::net::TcpStream;
    use std::sync::Mutex;
    use std::sync::mpsc::{Receiver, Sender, channel};
    use std::time::Duration;

    /// Numbers that take as long to collect as somebody else wants.
    struct Slow {
        begun: Sender<()>,
        go_on: Mutex<Receiver<()>>,
    }

    impl Collector for Slow {
        fn desc(&self) -> Vec<&Desc> {
            Vec::new()
        }

        fn collect(&self) -> Vec<MetricFamily> {
            self.begun.send(()).unwrap();
            let go_on = self.go_on.lock().unwrap();
            let waited = go_on.recv_timeout(Duration::from_secs(20));
            waited.expect("whoever serves the pages holds nobody else up");
            Vec::new()
        }
    }

    #[tokio::test]
    async fn the_health_check_fails_while_the_controller_client_does_not_run() {
        let registry = Registry::new();
        let pages = Pages {
            link: LinkMetrics::new(&registry).unwrap(),
            registry,
            in_service: Arc::default(),
            opening: Arc::default(),
            lease: Lease::default(),
            now: || Instant(0).after_ms(60_000),
        };
        let is_healthy = async || health(State(pages.clone())).await.0 == StatusCode::OK;
        assert!(is_healthy().await, "the broker is still starting");
        pages.link.link_ran(Instant(0));
        assert!(!is_healthy().await);
        pages.link.link_ran(Instant(0).after_ms(55_000));
        assert!(is_healthy().await);
    }

    #[test]
    fn a_slow_scrape_delays_neither_the_starting_thread_nor_a_health_probe() {
        let registry = Registry::new();
        let (begun, has_begun) = channel();
        let (let_go, go_on) = channel();
        let go_on = Mutex::new(go_on);
        registry.register(Box::new(Slow { begun, go_on })).unwrap();
        let lease = Lease::default();
        let pages = Pages {
            link: LinkMetrics::new(&registry).unwrap(),
            registry,
            in_service: Arc::default(),
            opening: Arc::default(),
            lease: lease.clone(),
            now: || Instant(1_000_000_000),
        };
        // As the control link runs.
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let address = start(([127, 0, 0, 1], 0).into(), pages).unwrap();
        let mut scrape = TcpStream::connect(address).unwrap();
        lease.set_end(Instant(1_250_000_000));
        let request = b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
        scrape.write_all(request).unwrap();
        runtime.block_on(async move {
            while has_begun.try_recv().is_err() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            let mut probe = TcpStream::connect(address).unwrap();
            probe.write_all(b"GET /healthz HTTP/1.0\r\n\r\n").unwrap();
            let mut health = String::new();
            probe.read_to_string(&mut health).unwrap();
            assert!(health.ends_with("ok\n"), "{health}");
            let_go.send(()).unwrap();
        });
        let mut page = String::new();
        scrape.read_to_string(&mut page).unwrap();
        assert!(
            page.contains("\nmillrace_control_lease_seconds 0.25\n"),
            "{page}"
        );
    }
}
