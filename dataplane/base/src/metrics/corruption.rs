//! Metrics of corrupt data on disk and of the scrub, per shard.

use prometheus::core::Collector;
use prometheus::{IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry};

#[derive(Clone)]
pub struct CorruptionFamilies {
    ranges: IntGaugeVec,
    ranges_found: IntCounterVec,
    scrubbed_bytes: IntCounterVec,
    scrub_errors: IntCounterVec,
    last_pass: IntGaugeVec,
}

/// One shard's series.
#[derive(Clone)]
pub struct CorruptionMetrics {
    pub ranges: IntGauge,
    pub ranges_found: IntCounter,
    pub scrubbed_bytes: IntCounter,
    pub scrub_errors: IntCounter,
    pub last_pass: IntGauge,
}

impl CorruptionFamilies {
    pub fn new(registry: &Registry) -> prometheus::Result<CorruptionFamilies> {
        let gauge = |name, help| {
            register(
                registry,
                IntGaugeVec::new(Opts::new(name, help), &["shard"])?,
            )
        };
        let counter = |name, help| {
            register(
                registry,
                IntCounterVec::new(Opts::new(name, help), &["shard"])?,
            )
        };
        Ok(CorruptionFamilies {
            ranges: gauge(
                "millrace_corrupt_ranges",
                "Offset ranges that are known to be corrupt on disk and are not repaired yet.",
            )?,
            ranges_found: counter(
                "millrace_corrupt_ranges_found_total",
                "Corrupt offset ranges that reads and the scrub have found.",
            )?,
            scrubbed_bytes: counter(
                "millrace_scrub_bytes_total",
                "Bytes of segment files that the scrub has checked.",
            )?,
            scrub_errors: counter(
                "millrace_scrub_errors_total",
                "Scrub steps that failed for another reason than corruption, such as too many open files.",
            )?,
            last_pass: gauge(
                "millrace_scrub_last_pass_timestamp_seconds",
                "Unix time at which the scrub last completed a pass; 0 before the first pass of this process.",
            )?,
        })
    }

    pub fn of_shard(&self, shard: &str) -> CorruptionMetrics {
        CorruptionMetrics {
            ranges: self.ranges.with_label_values(&[shard]),
            ranges_found: self.ranges_found.with_label_values(&[shard]),
            scrubbed_bytes: self.scrubbed_bytes.with_label_values(&[shard]),
            scrub_errors: self.scrub_errors.with_label_values(&[shard]),
            last_pass: self.last_pass.with_label_values(&[shard]),
        }
    }
}

pub(super) fn register<F: Collector + Clone + 'static>(
    registry: &Registry,
    family: F,
) -> prometheus::Result<F> {
    registry.register(Box::new(family.clone()))?;
    Ok(family)
}
