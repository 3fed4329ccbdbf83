//! Metrics of log compaction, per shard. The gauges that Kafka has keep its names, with suffixes that `promtool check metrics` accepts.

use prometheus::{IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry};

use crate::metrics::corruption::register;

#[derive(Clone)]
pub struct CleanerFamilies {
    gauges: [IntGaugeVec; 7],
    counters: [IntCounterVec; 6],
}

/// One shard's series.
pub struct CleanerMetrics {
    pub max_dirty_percent: IntGauge,
    pub uncleanable_partitions: IntGauge,
    pub uncleanable_bytes: IntGauge,
    pub time_since_last_run_seconds: IntGauge,
    pub clean_time_secs: IntGauge,
    pub buffer_utilization_percent: IntGauge,
    pub waiting_partitions: IntGauge,
    pub passes: IntCounter,
    pub failures: IntCounter,
    pub read_bytes: IntCounter,
    pub written_bytes: IntCounter,
    pub removed_records: IntCounter,
    pub removed_tombstones: IntCounter,
}

impl CleanerFamilies {
    pub fn new(registry: &Registry) -> prometheus::Result<CleanerFamilies> {
        let gauge = |name, help| {
            let family = IntGaugeVec::new(Opts::new(name, help), &["shard"])?;
            register(registry, family)
        };
        let counter = |name, help| {
            let family = IntCounterVec::new(Opts::new(name, help), &["shard"])?;
            register(registry, family)
        };
        let gauges = [
            gauge(
                "kafka_log_logcleanermanager_max_dirty_percent",
                "The highest dirty ratio of a compacted partition, in percent.",
            )?,
            gauge(
                "kafka_log_logcleanermanager_uncleanable_partitions",
                "Partitions whose last cleaning pass failed. They are retried.",
            )?,
            gauge(
                "kafka_log_logcleanermanager_uncleanable_bytes",
                "Dirty bytes in the partitions whose last cleaning pass failed.",
            )?,
            gauge(
                "kafka_log_logcleanermanager_time_since_last_run_seconds",
                "Seconds since the cleaner last looked for work or finished a pass.",
            )?,
            gauge(
                "kafka_log_logcleaner_max_clean_time_secs",
                "Duration of the last cleaning pass.",
            )?,
            gauge(
                "kafka_log_logcleaner_max_buffer_utilization_percent",
                "Share of the key map that the last cleaning pass used. At 100, keys were left to another pass.",
            )?,
            gauge(
                "millrace_cleaner_waiting_partitions",
                "Partitions led here that keep tombstones or commit markers past delete.retention.ms, because a replica has not cleaned that far.",
            )?,
        ];
        let counters = [
            counter(
                "millrace_cleaner_passes_total",
                "Cleaning passes that completed.",
            )?,
            counter(
                "millrace_cleaner_failures_total",
                "Cleaning passes that failed.",
            )?,
            counter(
                "millrace_cleaner_read_bytes_total",
                "Bytes that completed cleaning passes have read.",
            )?,
            counter(
                "millrace_cleaner_written_bytes_total",
                "Bytes that completed cleaning passes have written.",
            )?,
            counter(
                "millrace_cleaner_removed_records_total",
                "Records that completed cleaning passes have removed.",
            )?,
            counter(
                "millrace_cleaner_removed_tombstones_total",
                "Tombstones that completed cleaning passes have removed after delete.retention.ms.",
            )?,
        ];
        Ok(CleanerFamilies { gauges, counters })
    }

    pub fn of_shard(&self, shard: &str) -> CleanerMetrics {
        let [
            max_dirty_percent,
            uncleanable_partitions,
            uncleanable_bytes,
            time_since_last_run_seconds,
            clean_time_secs,
            buffer_utilization_percent,
            waiting_partitions,
        ] = (self.gauges.each_ref()).map(|family| family.with_label_values(&[shard]));
        let [
            passes,
            failures,
            read_bytes,
            written_bytes,
            removed_records,
            removed_tombstones,
        ] = (self.counters.each_ref()).map(|family| family.with_label_values(&[shard]));
        CleanerMetrics {
            max_dirty_percent,
            uncleanable_partitions,
            uncleanable_bytes,
            time_since_last_run_seconds,
            clean_time_secs,
            buffer_utilization_percent,
            waiting_partitions,
            passes,
            failures,
            read_bytes,
            written_bytes,
            removed_records,
            removed_tombstones,
        }
    }
}
