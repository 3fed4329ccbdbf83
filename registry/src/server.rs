//! Runs a registry: its API, its probes and its metrics share one port.

use crate::access::Authenticator;
use crate::api::{self, Registry};
pub use crate::store::Cluster;
use crate::store::Store;
use anyhow::{Context, Result};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use process_support::process::ProcessCollector;
use process_support::scrapers::{self, Family, HttpClient, Protection, Scrape};
use prometheus::{IntCounterVec, Opts, TextEncoder};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::signal::unix::{SignalKind, signal};

const CONNECTIONS_MAX: usize = 4_096;
/// Lookups take microseconds, so more threads would only cost memory.
const THREADS_MAX: usize = 4;

const SCHEMAS: Family = Family::gauge("millrace_registry_schemas", "Schemas that have an id.");
const CURRENT: Family = Family::gauge(
    "millrace_registry_topic_readable",
    "1 if the last attempt to read the topic _schemas has succeeded.",
);
const SKIPPED: Family = Family::gauge(
    "millrace_registry_skipped_records",
    "Records of the topic _schemas that are invalid, or belong to a context.",
);
const CONFLICTS: Family = Family::counter(
    "millrace_registry_write_conflicts_total",
    "Writes that began again because another instance wrote at the same time.",
);

pub struct Options {
    pub listener: TcpListener,
    pub cluster: Cluster,
    /// Its TLS applies to the API too. Without a token, the metrics need what the API needs.
    pub protection: Protection,
    /// It may have metrics of the caller's.
    pub metrics: prometheus::Registry,
}

/// Returns after SIGTERM or SIGINT. Whatever it has acknowledged is in the topic.
pub fn run(options: Options) -> Result<()> {
    let Options {
        listener,
        cluster,
        protection,
        metrics,
    } = options;
    let threads = std::thread::available_parallelism()
        .map_or(1, usize::from)
        .min(THREADS_MAX);
    let help = "Responses of the API, by HTTP status.";
    let responses = IntCounterVec::new(
        Opts::new("millrace_registry_responses_total", help),
        &["status"],
    )?;
    metrics.register(Box::new(responses.clone()))?;
    metrics.register(Box::new(ProcessCollector::new(env!("CARGO_PKG_VERSION"))?))?;
    let store = Store::start(&cluster)?;
    let registry = Arc::new(Registry::new(
        store,
        Authenticator::new(cluster),
        threads,
        responses,
    ));
    let shared = registry.store.shared.clone();
    let ready = async move || {
        if shared.is_loaded.load(Ordering::Relaxed) {
            (StatusCode::OK, "ready\n")
        } else {
            (
                StatusCode::SERVICE_UNAVAILABLE,
                "the topic _schemas is not read yet\n",
            )
        }
    };
    let has_token = protection.token.is_some();
    let own = registry.clone();
    let scrape = async move |scrape: Scrape,
                             client: Extension<HttpClient>,
                             headers: HeaderMap|
                -> Response {
        if !has_token && let Err(refusal) = own.authenticate(&client, &headers).await {
            return refusal.into_response();
        }
        scrape.respond(render(&own, &metrics))
    };
    let router = Router::new()
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(ready))
        .route("/metrics", get(scrape))
        .fallback(api::handle)
        .with_state(registry);
    protection.install();
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime
        .worker_threads(threads)
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    let served = runtime.block_on(async {
        listener.set_nonblocking(true)?;
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let mut terminate = signal(SignalKind::terminate())?;
        tracing::info!(address = %listener.local_addr()?, "registry started");
        tokio::select! {
            served = scrapers::serve_api(listener, CONNECTIONS_MAX, router) => served,
            _ = terminate.recv() => Ok(()),
            interrupted = tokio::signal::ctrl_c() => interrupted,
        }
    });
    runtime.shutdown_background();
    served.context("the listener has failed")
}

fn render(registry: &Registry, metrics: &prometheus::Registry) -> prometheus::Result<String> {
    let mut page = TextEncoder::new().encode_to_string(&metrics.gather())?;
    let shared = &registry.store.shared;
    let snapshot = shared.snapshot();
    SCHEMAS.write_one(&mut page, snapshot.state.schema_count());
    SKIPPED.write_one(&mut page, snapshot.skipped_records);
    CURRENT.write_one(
        &mut page,
        u8::from(shared.is_current.load(Ordering::Relaxed)),
    );
    CONFLICTS.write_one(&mut page, shared.conflicts.load(Ordering::Relaxed));
    Ok(page)
}
