//! The cluster-wide configs of the continuous backup. Kafka has none of them.

use crate::topic_config::broker_value;
use std::collections::BTreeMap;

pub const KEY_PREFIX: &str = "backup.";
pub const HISTORY_MS: &str = "backup.history.ms";
pub const INTERVAL_MS: &str = "backup.interval.ms";
/// A restore sets it, and the brokers delete it when they have loaded every partition.
pub const RESTORE_SEQUENCE: &str = "backup.restore.sequence";

/// A shorter interval counts as this one.
const INTERVAL_MS_MIN: u64 = 1_000;
/// For a restore that is still loading, if the backup is paused.
const RESTORING_INTERVAL_MS: u64 = 20_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupConfig {
    /// `None` if the backup is paused, or there is none.
    pub interval_ms: Option<u64>,
    /// 0 if the backup keeps only its last cut.
    pub history_ms: i64,
    /// Names the restore whose records are still being loaded.
    pub restore_sequence: Option<u64>,
}

impl BackupConfig {
    /// From the cluster-wide broker configs.
    pub fn resolve(configs: Option<&BTreeMap<String, String>>) -> Self {
        let positive = |name: &str| {
            let number = configs?
                .get(name)?
                .trim_matches(|it| it <= ' ')
                .parse::<u64>();
            number.ok().filter(|it| *it > 0)
        };
        let restore_sequence = positive(RESTORE_SEQUENCE);
        let interval_ms = positive(INTERVAL_MS).map(|ms| ms.max(INTERVAL_MS_MIN));
        let none = BTreeMap::new();
        let history_ms = broker_value(configs.unwrap_or(&none), HISTORY_MS).parse();
        BackupConfig {
            history_ms: history_ms.unwrap_or(0),
            interval_ms: interval_ms.or(restore_sequence.map(|_| RESTORING_INTERVAL_MS)),
            restore_sequence,
        }
    }
}
