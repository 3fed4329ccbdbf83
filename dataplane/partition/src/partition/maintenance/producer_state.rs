//! Periodic accounting of the producer state in a shard's partitions.

use crate::io::Io;
use crate::log::LogShared;
use crate::partition::partitions::Partitions;

/// Established producers may be evicted all the time, so the warning is rare.
const WARNING_INTERVAL_MS: u64 = 600_000;

impl<I: Io> Partitions<I> {
    /// Publishes the use of the producers' budget.
    pub fn review_producers(&self, logs: &LogShared, shard: &str) {
        let (budget, metrics) = (&logs.producers, &self.transaction_metrics);
        let (producers, producers_max) = (budget.producers(), budget.producers_max());
        for (family, value) in [
            (&metrics.producer_states, producers),
            (&metrics.producer_states_max, producers_max),
        ] {
            let value = i64::try_from(value).unwrap_or(i64::MAX);
            family.with_label_values(&[shard]).set(value);
        }
        let [new, established] = budget.take_evictions();
        metrics.count_evictions([new, established]);
        let now = self.io.now();
        if established > 0 && now >= self.next_eviction_warning.get() {
            self.next_eviction_warning
                .set(now.after_ms(WARNING_INTERVAL_MS));
            tracing::warn!(
                evicted = established,
                producers,
                producers_max,
                "evicting idle producers before producer.id.expiration.ms; their next batches wait while the log is searched for a retry. Reuse producers, or \
                 raise --memory if the shard is at producers_max"
            );
        }
    }
}
