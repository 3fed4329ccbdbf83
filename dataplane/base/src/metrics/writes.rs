//! Metrics of the journal and of writes to segment files, per shard.

use prometheus::{IntCounterVec, IntGaugeVec, Opts, Registry};

use super::corruption::register;

#[derive(Clone)]
pub struct WriteFamilies {
    pub appended_bytes: IntCounterVec,
    pub copied_bytes: IntCounterVec,
    pub segment_writes: IntCounterVec,
    pub segment_bytes: IntCounterVec,
    pub journal_writes: IntCounterVec,
    pub journal_bytes: IntCounterVec,
    pub journal_waits: IntCounterVec,
    pub journal_used_bytes: IntGaugeVec,
    pub journal_size_bytes: IntGaugeVec,
    pub journal_failed: IntGaugeVec,
}

impl WriteFamilies {
    pub fn new(registry: &Registry) -> prometheus::Result<WriteFamilies> {
        let shard = &["shard"];
        let gauge =
            |name, help| register(registry, IntGaugeVec::new(Opts::new(name, help), shard)?);
        let counter =
            |name, help| register(registry, IntCounterVec::new(Opts::new(name, help), shard)?);
        Ok(WriteFamilies {
            appended_bytes: counter(
                "millrace_log_appended_bytes_total",
                "Bytes of batches appended as leader or follower. Segment and journal bytes written, divided by this, is the write amplification.",
            )?,
            copied_bytes: counter(
                "millrace_log_copied_bytes_total",
                "Bytes of batches copied into the journal or a log's write buffers.",
            )?,
            segment_writes: counter("millrace_segment_writes_total", "Writes to segment files.")?,
            segment_bytes: counter(
                "millrace_segment_written_bytes_total",
                "Bytes written to segment files, including padding.",
            )?,
            journal_writes: counter(
                "millrace_journal_writes_total",
                "Writes to the shard's journal. Each is flushed.",
            )?,
            journal_bytes: counter(
                "millrace_journal_written_bytes_total",
                "Bytes written to the shard's journal, including padding.",
            )?,
            journal_waits: counter(
                "millrace_journal_full_waits_total",
                "Appends that waited because the journal was full.",
            )?,
            journal_used_bytes: gauge(
                "millrace_journal_used_bytes",
                "Bytes of the journal that cannot be reused yet. About 80% of its size is normal under load.",
            )?,
            journal_size_bytes: gauge(
                "millrace_journal_size_bytes",
                "Size of the shard's journal. 0 means that it is not in use.",
            )?,
            journal_failed: gauge(
                "millrace_journal_failed",
                "1 after a journal write has failed. The shard's partitions are offline until a restart.",
            )?,
        })
    }
}
