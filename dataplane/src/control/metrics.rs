//! What is shown of the control link: how the process stands with the control plane, and how old its metadata is.
//!
//! Set on the link's thread after each thing that happens there; what time alone changes is computed when it is scraped.

use super::machine::View;
use crate::io::Instant;
use crate::limits::SHARD_SILENT_MS_MAX;
use crate::partition::admission::lease::Lease;
use prometheus::{Gauge, Histogram, HistogramOpts, IntCounter, IntGauge, Registry};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// From what a heartbeat takes on one machine to where it is given up.
const BEAT_SECONDS: &[f64] = &[
    0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0,
];

/// Clones are the same metrics.
#[derive(Clone)]
pub struct LinkMetrics {
    registered: IntGauge,
    fenced: IntGauge,
    reachable: IntGauge,
    lease_seconds: Gauge,
    beat_seconds: Histogram,
    metadata_index: IntGauge,
    metadata_lag: IntGauge,
    divergences: IntCounter,
    shards_stuck: IntGauge,
    ahead: IntGauge,
    catching_up: IntGauge,
    /// The [`Instant`] by which the link must run again. The maximum while it is not running.
    deadline: Arc<AtomicU64>,
}

impl LinkMetrics {
    pub fn new(registry: &Registry) -> prometheus::Result<LinkMetrics> {
        let gauge = |name: &str, help: &str| {
            let gauge = IntGauge::new(name, help)?;
            registry.register(Box::new(gauge.clone()))?;
            prometheus::Result::Ok(gauge)
        };
        let lease_seconds = Gauge::new(
            "millrace_control_lease_seconds",
            "Time left on this broker's lease to append; at 0, only partitions with an in-sync follower can accept appends.",
        )?;
        registry.register(Box::new(lease_seconds.clone()))?;
        let beat_seconds = Histogram::with_opts(
            HistogramOpts::new(
                "millrace_control_heartbeat_seconds",
                "Round-trip time of heartbeats to the controllers. Heartbeats without a response are not counted.",
            )
            .buckets(BEAT_SECONDS.to_vec()),
        )?;
        registry.register(Box::new(beat_seconds.clone()))?;
        let divergences = IntCounter::new(
            "millrace_metadata_divergences_total",
            "Times that this broker's metadata differed from the controllers' and was replaced by a snapshot.",
        )?;
        registry.register(Box::new(divergences.clone()))?;
        Ok(LinkMetrics {
            registered: gauge(
                "millrace_control_registered",
                "1 while this broker is registered with the controllers.",
            )?,
            fenced: gauge(
                "millrace_control_fenced",
                "1 while this broker's metadata shows it as fenced. A fenced broker leads no partitions.",
            )?,
            reachable: gauge(
                "millrace_control_reachable",
                "1 while a controller responds to this broker's heartbeats.",
            )?,
            metadata_index: gauge(
                "millrace_metadata_index",
                "Index in the metadata log that all shards have applied.",
            )?,
            metadata_lag: gauge(
                "millrace_metadata_lag_entries",
                "Metadata log entries by which this broker was behind the active controller at the last heartbeat.",
            )?,
            shards_stuck: gauge(
                "millrace_shards_stuck",
                "Shards that have not run for 10 seconds. A broker with a stuck shard gives up its leaderships.",
            )?,
            ahead: gauge(
                "millrace_metadata_ahead_of_controllers",
                "1 while this broker is halted because the controllers have lost metadata that it has.",
            )?,
            catching_up: gauge(
                "millrace_replicas_catching_up",
                "Replicas of online partitions that have not rejoined the ISR since this broker was unfenced.",
            )?,
            divergences,
            lease_seconds,
            beat_seconds,
            deadline: Arc::new(AtomicU64::new(u64::MAX)),
        })
    }

    pub(super) fn show(&self, view: View) {
        let count = |count: u64| i64::try_from(count).unwrap_or(i64::MAX);
        self.registered.set(view.registered.into());
        self.fenced.set(view.fenced.into());
        self.reachable.set(view.reachable.into());
        self.metadata_index.set(count(view.metadata_index));
        self.metadata_lag.set(count(view.metadata_lag));
        self.shards_stuck.set(count(view.shards_stuck as u64));
        self.ahead.set(view.ahead.into());
        let known = self.divergences.get();
        self.divergences
            .inc_by(view.divergences.saturating_sub(known));
    }

    pub(super) fn beaten(&self, nanos: u64) {
        self.beat_seconds.observe(nanos as f64 / 1e9);
    }

    pub(crate) fn has_stuck_shards(&self) -> bool {
        self.shards_stuck.get() > 0
    }

    pub(crate) fn link_ran(&self, now: Instant) {
        let deadline = now.after_ms(SHARD_SILENT_MS_MAX);
        self.deadline.store(deadline.0, Ordering::Relaxed);
    }

    pub(super) fn link_ended(&self) {
        self.deadline.store(u64::MAX, Ordering::Relaxed);
    }

    /// A stuck link sends no heartbeats, and detects no stuck shards.
    pub(crate) fn is_link_stuck(&self, now: Instant) -> bool {
        now.0 > self.deadline.load(Ordering::Relaxed)
    }

    pub(super) fn show_catching_up(&self, replicas: usize) {
        self.catching_up.set(replicas as i64);
    }

    pub(crate) fn catching_up(&self) -> i64 {
        self.catching_up.get()
    }

    pub(crate) fn is_ahead(&self) -> bool {
        self.ahead.get() > 0
    }

    pub(crate) fn show_lease(&self, lease: &Lease, now: Instant) {
        self.lease_seconds.set(lease.nanos_left(now) as f64 / 1e9);
    }
}
