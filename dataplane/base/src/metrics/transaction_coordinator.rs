//! Metrics of the transaction coordinator and of the resolver, for the whole broker.

use super::corruption::register;
use prometheus::{IntCounter, IntCounterVec, IntGauge, Opts, Registry};

#[derive(Clone)]
pub struct TransactionCoordinatorMetrics {
    pub ids: IntGauge,
    pub expired: IntCounter,
    pub timeout_seconds_max: IntGauge,
    pub committed: IntCounter,
    pub aborted: IntCounter,
    pub timed_out: IntCounter,
    pub fenced: IntCounter,
    pub marker_retries: IntCounter,
    /// By operation.
    pub controller_failures: IntCounterVec,
    /// By cause.
    pub refused: IntCounterVec,
    /// By result.
    pub resolutions: IntCounterVec,
}

impl TransactionCoordinatorMetrics {
    pub fn new(registry: &Registry) -> prometheus::Result<TransactionCoordinatorMetrics> {
        // The series start at zero, so that a rate shows the first event.
        let by = |label, values: &[&str], name: &str, help: &str| {
            let family = IntCounterVec::new(Opts::new(name, help), &[label])?;
            for value in values {
                family.with_label_values(&[value]);
            }
            register(registry, family)
        };
        let ids = IntGauge::new(
            "millrace_transaction_coordinator_ids",
            "Transactional ids that this broker coordinates.",
        )?;
        let marker_retries = IntCounter::new(
            "millrace_transaction_marker_retries_total",
            "Attempts to write a transaction marker to a partition that failed and are retried.",
        )?;
        let ended = by(
            "outcome",
            &["committed", "aborted", "timed_out", "fenced"],
            "millrace_transactions_ended_total",
            "Transactions that this broker has decided as their coordinator, by outcome.",
        )?;
        let removed = by(
            "cause",
            &["expired"],
            "millrace_transactional_ids_removed_total",
            "Idle transactional ids that this broker removed, by cause: expired.",
        )?;
        let timeout_seconds_max = IntGauge::new(
            "millrace_transaction_timeout_seconds_max",
            "This broker's transaction.max.timeout.ms, in seconds.",
        )?;
        Ok(TransactionCoordinatorMetrics {
            expired: removed.with_label_values(&["expired"]),
            timeout_seconds_max: register(registry, timeout_seconds_max)?,
            ids: register(registry, ids)?,
            committed: ended.with_label_values(&["committed"]),
            aborted: ended.with_label_values(&["aborted"]),
            timed_out: ended.with_label_values(&["timed_out"]),
            fenced: ended.with_label_values(&["fenced"]),
            marker_retries: register(registry, marker_retries)?,
            controller_failures: by(
                "operation",
                &["change", "confirm", "load", "resolve"],
                "millrace_transaction_controller_failures_total",
                "Requests about transactions that the controllers refused or did not answer, by operation.",
            )?,
            refused: by(
                "cause",
                &[
                    "limit",
                    "held_too_long",
                    "too_many_held",
                    "superseded_connection",
                ],
                "millrace_transaction_requests_refused_total",
                "Requests that the transaction coordinator refused because of a limit, a long wait or a superseded connection, by cause.",
            )?,
            resolutions: by(
                "result",
                &["open", "decided", "unknown", "failed"],
                "millrace_transaction_resolutions_total",
                "Long-running transactions that a partition leader checked with the controllers, by result.",
            )?,
        })
    }
}
