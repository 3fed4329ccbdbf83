//! Metrics of the stored transaction state.

use crate::rules::Rules;
use control_api::transactions::TransactionSummary;
use prometheus::{IntGauge, Registry};

pub(crate) struct TransactionMetrics {
    ids: IntGauge,
    ids_max: IntGauge,
    bytes: IntGauge,
    bytes_max: IntGauge,
    open: IntGauge,
    oldest_open: IntGauge,
    unfinished: IntGauge,
    oldest_unfinished: IntGauge,
    staged_offsets: IntGauge,
}

impl TransactionMetrics {
    pub(super) fn new(registry: &Registry) -> prometheus::Result<Self> {
        let gauge = |name: &str, help: &str| {
            let gauge = IntGauge::new(name, help)?;
            registry.register(Box::new(gauge.clone()))?;
            prometheus::Result::Ok(gauge)
        };
        Ok(TransactionMetrics {
            ids: gauge(
                "millrace_controller_transactional_ids",
                "Transactional ids that are stored.",
            )?,
            ids_max: gauge(
                "millrace_controller_transactional_ids_max",
                "Limit on transactional ids. Further ids are rejected.",
            )?,
            bytes: gauge(
                "millrace_controller_transaction_state_bytes",
                "Size of the stored transaction state.",
            )?,
            bytes_max: gauge(
                "millrace_controller_transaction_state_bytes_max",
                "Limit on the transaction state. Beyond it, transactions can end but not begin or grow.",
            )?,
            open: gauge(
                "millrace_controller_open_transactions",
                "Transactions that are neither committed nor aborted.",
            )?,
            oldest_open: gauge(
                "millrace_controller_oldest_open_transaction_seconds",
                "Age of the oldest open transaction; 0 if there is none.",
            )?,
            unfinished: gauge(
                "millrace_controller_unfinished_transactions",
                "Committed or aborted transactions whose markers are not known to be flushed.",
            )?,
            oldest_unfinished: gauge(
                "millrace_controller_oldest_unfinished_transaction_seconds",
                "Time since the start of the oldest transaction with unflushed markers; 0 if there is none.",
            )?,
            staged_offsets: gauge(
                "millrace_controller_staged_offsets",
                "Consumer offsets in open transactions.",
            )?,
        })
    }

    pub(super) fn read(&self, summary: &TransactionSummary, rules: &Rules) {
        let set = |gauge: &IntGauge, value: u64| gauge.set(value.try_into().unwrap_or(i64::MAX));
        let age = |oldest: &Option<(i64, String)>| {
            let started_ms = oldest.as_ref().map(|(started_ms, _)| *started_ms);
            started_ms.map_or(0, crate::clock::seconds_since)
        };
        set(&self.ids, summary.ids);
        set(&self.ids_max, rules.transactional_ids_max as u64);
        set(&self.bytes, summary.bytes);
        set(&self.bytes_max, rules.transaction_bytes_max as u64);
        set(&self.open, summary.open);
        set(&self.oldest_open, age(&summary.oldest_open));
        set(&self.unfinished, summary.unfinished);
        set(&self.oldest_unfinished, age(&summary.oldest_unfinished));
        set(&self.staged_offsets, summary.staged_offsets);
    }
}
