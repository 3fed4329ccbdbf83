//! Metrics of share groups and of the offsets topic, for the whole broker.

use prometheus::{IntCounter, IntCounterVec, IntGauge, Opts, Registry};

use super::corruption::register;

#[derive(Clone)]
pub struct ShareMetrics {
    pub deliveries: IntCounter,
    pub redeliveries: IntCounter,
    /// By Kafka's acknowledgement type.
    pub acknowledgements: [IntCounter; 5],
    pub expired_locks: IntCounter,
    pub exhausted: IntCounter,
    pub dead_letters: IntCounter,
    pub dropped_dead_letters: IntCounter,
    pub dead_letter_retries: IntCounter,
    pub dead_letter_waits: IntGauge,
    pub store_failures: IntCounter,
    pub refusals: IntCounter,
    pub sessions: IntGauge,
    pub partitions: IntGauge,
    pub offsets_topic_failures: IntCounter,
}

impl ShareMetrics {
    pub fn new(registry: &Registry) -> prometheus::Result<ShareMetrics> {
        let counter = |name: &str, help: &str| register(registry, IntCounter::new(name, help)?);
        let gauge = |name: &str, help: &str| register(registry, IntGauge::new(name, help)?);
        let options = Opts::new(
            "millrace_share_acknowledgements_total",
            "Offsets that members of share groups have acknowledged.",
        );
        let by_type = register(registry, IntCounterVec::new(options, &["type"])?)?;
        Ok(ShareMetrics {
            deliveries: counter(
                "millrace_share_deliveries_total",
                "Offsets delivered to members of share groups, including redeliveries.",
            )?,
            redeliveries: counter(
                "millrace_share_redeliveries_total",
                "Offsets delivered to a share group for the second time or later.",
            )?,
            acknowledgements: ["gap", "accept", "release", "reject", "renew"]
                .map(|name| by_type.with_label_values(&[name])),
            expired_locks: counter(
                "millrace_share_expired_locks_total",
                "Offsets that were neither acknowledged nor renewed within share.record.lock.duration.ms.",
            )?,
            exhausted: counter(
                "millrace_share_exhausted_total",
                "Offsets that reached share.delivery.count.limit without being accepted.",
            )?,
            dead_letters: counter("millrace_share_dead_letters_total", "Dead letters written.")?,
            dropped_dead_letters: counter(
                "millrace_share_dropped_dead_letters_total",
                "Dead letters dropped because their group no longer has a dead-letter topic.",
            )?,
            dead_letter_retries: counter(
                "millrace_share_dead_letter_retries_total",
                "Writes of dead letters that failed and will be repeated.",
            )?,
            dead_letter_waits: gauge(
                "millrace_share_dead_letter_waits",
                "Pairs of a share group and a partition that wait because a dead letter cannot be written.",
            )?,
            store_failures: counter(
                "millrace_share_store_failures_total",
                "Calls that failed to store or check the delivery state at the controllers.",
            )?,
            refusals: counter(
                "millrace_share_refusals_total",
                "Sessions, partitions and acknowledgements refused because of a limit on sessions, memory or stored state.",
            )?,
            sessions: gauge("millrace_share_sessions", "Open share sessions.")?,
            partitions: gauge(
                "millrace_share_partitions",
                "Pairs of a share group and a partition whose delivery state is in memory.",
            )?,
            offsets_topic_failures: counter(
                "millrace_offsets_topic_failures_total",
                "Failed attempts to create or update __consumer_offsets.",
            )?,
        })
    }
}
