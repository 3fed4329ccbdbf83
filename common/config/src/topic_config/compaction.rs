//! The settings of a compacted topic, and the checks on them that span more than one key.

use super::Values;
use crate::config_key::trimmed;
use std::collections::BTreeMap;

const MIN_LAG: &str = "min.compaction.lag.ms";
const MAX_LAG: &str = "max.compaction.lag.ms";

/// When the log cleaner compacts a topic and removes its tombstones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionConfig {
    /// `delete.retention.ms`.
    pub delete_retention_ms: u64,
    /// `min.compaction.lag.ms`.
    pub min_lag_ms: u64,
    /// `max.compaction.lag.ms`; never below `min_lag_ms`.
    pub max_lag_ms: u64,
    /// `min.cleanable.dirty.ratio` in parts per million.
    pub min_dirty_ppm: u32,
}

impl CompactionConfig {
    pub(super) fn read(values: &Values<'_>) -> Self {
        let min_lag_ms = values.duration_ms(MIN_LAG);
        let ratio: f64 = values.number("min.cleanable.dirty.ratio");
        CompactionConfig {
            delete_retention_ms: values.duration_ms("delete.retention.ms"),
            min_lag_ms,
            // A broker default can put the two in conflict. The minimum is the guarantee, so it wins.
            max_lag_ms: values.duration_ms(MAX_LAG).max(min_lag_ms),
            min_dirty_ppm: (ratio * 1e6).round() as u32,
        }
    }
}

/// Rejects a topic's own minimum compaction lag above its own maximum. As in Kafka, broker defaults play no part. `Err` is Kafka's message.
pub fn check_compaction_lags(overrides: &BTreeMap<String, String>) -> Result<(), String> {
    let values = Values {
        overrides,
        broker_defaults: &BTreeMap::new(),
    };
    let (min, max) = (values.duration_ms(MIN_LAG), values.duration_ms(MAX_LAG));
    match min <= max {
        true => Ok(()),
        false => Err(format!(
            "conflict topic config setting {MIN_LAG} ({min}) > {MAX_LAG} ({max})"
        )),
    }
}

/// Whether a comma-separated cleanup policy has this item.
pub(super) fn includes(policy: &str, item: &str) -> bool {
    policy.split(',').any(|it| trimmed(it) == item)
}
