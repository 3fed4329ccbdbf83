//! Metrics of the transaction coordinator and of the resolver, for the whole broker.

use super::corruption::register;
use prometheus::{IntCounter, IntCounterVec, IntGauge, Opts, Registry};

#[derive(Clone)]
pub struct TransactionCoordinatorMetrics {
    pub ids: IntGauge,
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
        let by = |label, name: &str, help: &str| {
            register(
                registry,
                IntCounterVec::new(Opts::new(name, help), &[label])?,
            )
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
            "millrace_transactions_ended_total",
            "Transactions that this broker has decided as their coordinator, by outcome.",
        )?;
        Ok(TransactionCoordinatorMetrics {
            ids: register(registry, ids)?,
            committed: ended.with_label_values(&["committed"]),
            aborted: ended.with_label_values(&["aborted"]),
            timed_out: ended.with_label_values(&["timed_out"]),
            fenced: ended.with_label_values(&["fenced"]),
            marker_retries: register(registry, marker_retries)?,
            controller_failures: by(
                "operation",
                "millrace_transaction_controller_failures_total",
                "Requests about transactions that the controllers refused or did not answer, by operation.",
            )?,
            refused: by(
                "cause",
                "millrace_transaction_requests_refused_total",
                "Requests that the transaction coordinator refused because of a limit, a long wait or a superseded connection, by cause.",
            )?,
            resolutions: by(
                "result",
                "millrace_transaction_resolutions_total",
                "Long-running transactions that a partition leader checked with the controllers, by result.",
            )?,
        })
    }
}
