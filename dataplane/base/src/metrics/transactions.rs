//! Metrics of the transactions in the partitions that this broker leads, and of the producer state in all its partitions.

use super::corruption::register;
use prometheus::{IntCounter, IntCounterVec, IntGaugeVec, Opts, Registry};
use wire::ErrorCode;

const CAUSES: [&str; 4] = ["fenced", "not_in_transaction", "unverified", "invalid"];

const PRODUCER_CLASSES: [&str; 2] = ["new", "established"];

#[derive(Clone)]
pub struct TransactionMetrics {
    pub open: IntGaugeVec,
    pub age_seconds_max: IntGaugeVec,
    pub last_stable_lag_max: IntGaugeVec,
    pub orphans_aborted: IntCounter,
    refused_batches: IntCounterVec,
    pub producer_states: IntGaugeVec,
    pub producer_states_max: IntGaugeVec,
    producer_evictions: IntCounterVec,
}

impl TransactionMetrics {
    pub fn new(registry: &Registry) -> prometheus::Result<TransactionMetrics> {
        let gauge = |name, help| {
            let family = IntGaugeVec::new(Opts::new(name, help), &["shard"])?;
            register(registry, family)
        };
        let refused_batches = Opts::new(
            "millrace_transactional_batches_refused_total",
            "Transactional batches that were refused, by cause: fenced, not_in_transaction, unverified (the producer retries) or invalid.",
        );
        let refused_batches = IntCounterVec::new(refused_batches, &["cause"])?;
        for cause in CAUSES {
            refused_batches.with_label_values(&[cause]);
        }
        let orphans_aborted = IntCounter::new(
            "millrace_orphan_transactions_aborted_total",
            "Open transactions that a partition's leader aborted because their producer came back with a newer epoch.",
        )?;
        let evictions = Opts::new(
            "millrace_producer_state_evictions_total",
            "Producer states that were evicted before they expired, by class: new (one batch at most) or established.",
        );
        let evictions = IntCounterVec::new(evictions, &["class"])?;
        for class in PRODUCER_CLASSES {
            evictions.with_label_values(&[class]);
        }
        Ok(TransactionMetrics {
            producer_states: gauge(
                "millrace_producer_states",
                "Producer states that count against the shard's budget: one for each producer and partition.",
            )?,
            producer_states_max: gauge(
                "millrace_producer_states_max",
                "Producer states that fit into the shard's memory budget.",
            )?,
            producer_evictions: register(registry, evictions)?,
            open: gauge(
                "millrace_partition_transactions_open",
                "Open transactions in the partitions that the shard leads, counted once for each partition.",
            )?,
            age_seconds_max: gauge(
                "millrace_partition_transaction_age_seconds_max",
                "Age of the oldest open transaction in the partitions that the shard leads; 0 if there is none.",
            )?,
            last_stable_lag_max: gauge(
                "millrace_last_stable_offset_lag_max",
                "Largest distance from the last stable offset to the high watermark among the partitions that the shard leads.",
            )?,
            orphans_aborted: register(registry, orphans_aborted)?,
            refused_batches: register(registry, refused_batches)?,
        })
    }

    pub fn count_evictions(&self, by_class: [usize; 2]) {
        for (class, count) in PRODUCER_CLASSES.into_iter().zip(by_class) {
            self.producer_evictions
                .with_label_values(&[class])
                .inc_by(count as u64);
        }
    }

    pub fn count_refusal(&self, error: ErrorCode) {
        let [fenced, not_in_transaction, unverified, invalid] = CAUSES;
        let cause = match error {
            ErrorCode::InvalidProducerEpoch | ErrorCode::InvalidProducerIdMapping => fenced,
            ErrorCode::InvalidTxnState | ErrorCode::TransactionAbortable => not_in_transaction,
            ErrorCode::NotEnoughReplicas | ErrorCode::ConcurrentTransactions => unverified,
            _ => invalid,
        };
        self.refused_batches.with_label_values(&[cause]).inc();
    }
}
