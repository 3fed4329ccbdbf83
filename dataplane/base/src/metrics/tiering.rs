//! Metrics of tiered storage, for the whole broker.

use prometheus::{IntCounter, IntCounterVec, IntGauge, Opts, Registry};

use super::corruption::register;
use crate::io::objects::Cause;

#[derive(Clone)]
pub struct TieringMetrics {
    pub requests: IntCounterVec,
    pub errors: IntCounterVec,
    pub uploaded_bytes: IntCounter,
    pub downloaded_bytes: IntCounter,
    pub deleted_objects: IntCounter,
    pub gaps: IntCounter,
    pub remote_bytes: IntGauge,
    pub pending_bytes: IntGauge,
    pub failing_partitions: IntGauge,
    pub snapshot_timestamp: IntGauge,
}

impl TieringMetrics {
    pub fn new(registry: &Registry) -> prometheus::Result<TieringMetrics> {
        let counter = |name: &str, help: &str| register(registry, IntCounter::new(name, help)?);
        let gauge = |name: &str, help: &str| register(registry, IntGauge::new(name, help)?);
        let family = |name: &str, help: &str, label: &str, values: &[&str]| {
            let family = IntCounterVec::new(Opts::new(name, help), &[label])?;
            for value in values {
                family.with_label_values(&[value]);
            }
            register(registry, family)
        };
        Ok(TieringMetrics {
            requests: family(
                "millrace_tiered_requests_total",
                "Requests to the object store.",
                "operation",
                &["put", "get", "list", "delete"],
            )?,
            errors: family(
                "millrace_tiered_errors_total",
                "Requests to the object store that failed, and objects that failed their checks.",
                "cause",
                &Cause::ALL.map(Cause::name),
            )?,
            uploaded_bytes: counter(
                "millrace_tiered_uploaded_bytes_total",
                "Bytes written to the object store.",
            )?,
            downloaded_bytes: counter(
                "millrace_tiered_downloaded_bytes_total",
                "Bytes read from the object store.",
            )?,
            deleted_objects: counter(
                "millrace_tiered_deleted_objects_total",
                "Objects deleted from the store: expired ones, replaced manifests, orphans and those of deleted topics.",
            )?,
            gaps: counter(
                "millrace_tiered_gaps_total",
                "Uploads that skipped offsets which the leader no longer had.",
            )?,
            remote_bytes: gauge(
                "millrace_tiered_remote_bytes",
                "Bytes of records in the object store, of the partitions that this broker leads.",
            )?,
            pending_bytes: gauge(
                "millrace_tiered_pending_bytes",
                "Bytes of closed segments that wait for their upload, of the partitions that this broker leads.",
            )?,
            failing_partitions: gauge(
                "millrace_tiered_failing_partitions",
                "Partitions that this broker leads and whose last upload or remote retention failed.",
            )?,
            snapshot_timestamp: gauge(
                "millrace_tiered_snapshot_timestamp_seconds",
                "Unix time of the newest metadata snapshot that this broker has seen in the object store, or 0. The largest of all brokers is the recovery point.",
            )?,
        })
    }
}
