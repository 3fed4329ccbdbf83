//! `/metrics`, `/healthz`, `/readyz` and `/readyz/in-sync`.

use crate::handlers::Handlers;
use crate::metrics::group_ages::ScrapeTime;
use crate::metrics::{groups, topics};
use crate::node::Node;
use crate::offsets::view::GroupView;
use crate::server::health::Health;
use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use process_support::scrapers::{self, OffsetSource, Scrape};
use std::ops::Bound;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tracing::error;

/// Renders `/metrics`.
struct Renderer {
    node: Arc<Node>,
    series_max: usize,
}

pub(crate) async fn serve(
    node: Arc<Node>,
    listener: TcpListener,
    connections: usize,
    series_max: usize,
) {
    let renderer = Arc::new(Mutex::new(Renderer {
        node: node.clone(),
        series_max,
    }));
    let health = Arc::new(Health::default());
    let router = Router::new()
        .route("/metrics", get(metrics).with_state(renderer))
        .route(
            "/healthz",
            get(healthz).with_state((node.clone(), health.clone())),
        )
        .route("/readyz", get(readyz))
        .route("/readyz/in-sync", get(in_sync))
        .with_state(node.clone());
    tokio::select! {
        () = health.monitor(&node) => {}
        Err(error) = scrapers::serve(listener, connections, router) => {
            error!(%error, "the metrics listener failed; restart the controller to serve metrics again");
        }
    }
}

async fn metrics(State(renderer): State<Arc<Mutex<Renderer>>>, scrape: Scrape) -> Response {
    // One page at a time, off Raft's threads. The lock stays held if the scraper disconnects.
    let renderer = renderer.lock_owned().await;
    let rendering = spawn_blocking(move || scrape.respond(render(&renderer, scrape.offsets)));
    rendering.await.unwrap_or_else(|error| {
        let text = format!("cannot render the metrics: {error}\n");
        (StatusCode::INTERNAL_SERVER_ERROR, text).into_response()
    })
}

fn render(renderer: &Renderer, source: OffsetSource) -> prometheus::Result<String> {
    let Renderer { node, series_max } = renderer;
    let now = node.now();
    let live = node.sessions().live_count(now);
    let groups = (&node.meta, &node.offsets);
    let mut page = node.metrics.render(groups, live, now)?;
    crate::metrics::disk::render(&mut page, node.reserve.state())?;
    let clocks = Handlers(Arc::clone(node)).clock_status();
    crate::metrics::clock::render(&mut page, &clocks.unwrap_or_default())?;
    if node.offsets.require_leader().is_ok() {
        let image = node.meta.shared.read(|state| state.image().clone());
        let ends = node.log_ends.known(&image);
        let first = |from: Bound<&str>| node.offsets.shared.read(|it| GroupView::first(it, from));
        let time = ScrapeTime {
            uptime: now,
            wall_clock_ms: kafka_client::clock::wall_clock_ms(),
        };
        let mut omitted = groups::render(&mut page, &image, &ends, first, *series_max, time);
        topics::render(&mut page, &image, &ends, source, *series_max, &mut omitted);
        omitted.render(&mut page);
        let offsets = node.offsets.shared.read(Clone::clone);
        crate::metrics::state::render(&mut page, &offsets, node.config.memory_bytes)?;
    } else {
        node.log_ends.clear();
    }
    Ok(page)
}

/// The process works, with or without the others.
async fn healthz(State((node, health)): State<(Arc<Node>, Arc<Health>)>) -> impl IntoResponse {
    let stuck = health.stuck();
    let groups = [
        node.meta.metrics().running_state,
        node.offsets.metrics().running_state,
    ];
    match groups.into_iter().collect::<Result<Vec<()>, _>>() {
        Ok(_) if stuck.is_empty() => (StatusCode::OK, "ok\n".to_owned()),
        Ok(_) => (
            StatusCode::SERVICE_UNAVAILABLE,
            format!("stuck: {}\n", stuck.join(", ")),
        ),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
    }
}

/// Requests that need a majority can be answered here or at the leader that is known here: one of each group has just been.
async fn readyz(State(node): State<Arc<Node>>) -> (StatusCode, &'static str) {
    let (meta, offsets) = tokio::join!(
        node.meta.has_quorum(&node.client),
        node.offsets.has_quorum(&node.client)
    );
    let formed = node
        .meta
        .shared
        .read(|state| !state.image().cluster_id.is_empty());
    match (meta && offsets, formed) {
        _ if node.meta.memory.is_blank() => (
            StatusCode::SERVICE_UNAVAILABLE,
            "not ready: the data directory is empty. Mount its disk, wait for the other controllers, or form a new cluster with `millrace quorum init`\n",
        ),
        (true, true) => (StatusCode::OK, "ready\n"),
        (true, false) => (
            StatusCode::SERVICE_UNAVAILABLE,
            "not ready: the cluster is still being formed\n",
        ),
        (false, _) => (
            StatusCode::SERVICE_UNAVAILABLE,
            "not ready: a majority of the controllers is unreachable\n",
        ),
    }
}

/// Whether a rolling restart may stop the next controller.
async fn in_sync(State(node): State<Arc<Node>>) -> (StatusCode, &'static str) {
    let (response, meta, offsets) = tokio::join!(
        readyz(State(node.clone())),
        node.meta.has_caught_up(&node.client),
        node.offsets.has_caught_up(&node.client)
    );
    match (response.0, meta && offsets) {
        (StatusCode::OK, false) => (
            StatusCode::SERVICE_UNAVAILABLE,
            "catching up: this controller is behind the Raft leader\n",
        ),
        _ => response,
    }
}
