//! Metrics of mirrors, for the whole broker. The gauges cover the mirrors that this broker coordinates.

use control_api::mirror::StopReason;
use prometheus::{IntCounter, IntGauge, IntGaugeVec, Opts, Registry};

use super::corruption::register;

#[derive(Clone)]
pub struct MirrorMetrics {
    pub copied_bytes: IntCounter,
    pub fetch_failures: IntCounter,
    pub skipped_offsets: IntCounter,
    pub lag: IntGauge,
    pub late_offsets: IntGauge,
    pub problems: IntGauge,
    /// In the order of [`StopReason::VALUES`].
    pub stopped: [IntGauge; StopReason::VALUES.len()],
}

impl MirrorMetrics {
    pub fn new(registry: &Registry) -> prometheus::Result<MirrorMetrics> {
        let counter = |name: &str, help: &str| register(registry, IntCounter::new(name, help)?);
        let gauge = |name: &str, help: &str| register(registry, IntGauge::new(name, help)?);
        let options = Opts::new(
            "millrace_mirror_stopped_partitions",
            "Mirrored partitions that are no longer copied.",
        );
        let by_reason = register(registry, IntGaugeVec::new(options, &["reason"])?)?;
        Ok(MirrorMetrics {
            copied_bytes: counter(
                "millrace_mirror_copied_bytes_total",
                "Bytes of batches copied from the sources of mirrors.",
            )?,
            fetch_failures: counter(
                "millrace_mirror_fetch_failures_total",
                "Requests of partition leaders to a mirror's source that failed.",
            )?,
            skipped_offsets: counter(
                "millrace_mirror_skipped_offsets_total",
                "Offsets that a source deleted before they were copied, and that --skip-expired passed over.",
            )?,
            lag: gauge(
                "millrace_mirror_lag_offsets",
                "Offsets of the sources that are not copied yet.",
            )?,
            late_offsets: gauge(
                "millrace_mirror_late_offsets",
                "Offsets written to a source after its topic was promoted here.",
            )?,
            problems: gauge(
                "millrace_mirror_problems",
                "Problems that `millrace mirror status` lists, apart from stopped partitions.",
            )?,
            stopped: StopReason::VALUES.map(|it| by_reason.with_label_values(&[it.name()])),
        })
    }
}
