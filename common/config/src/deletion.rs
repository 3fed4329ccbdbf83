//! The configs that guard against mistakes: how long a deleted topic stays, a topic's protection,
//! and the minimums for new topics. Kafka has none of them.

use crate::Configs;
use crate::topic_config::{CompactionConfig, TopicConfig, broker_value, topic_key};

pub const RETENTION_MS: &str = "deleted.topic.retention.ms";
pub const PROTECTION: &str = "deletion.protection";
pub const NEW_TOPIC_MIN_ISR: &str = "new.topic.min.insync.replicas";
pub const NEW_TOPIC_MIN_REPLICAS: &str = "new.topic.min.replication.factor";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeletionConfig {
    /// 0 if deleted topics are erased at once.
    pub retention_ms: i64,
    pub new_topic_min_isr: i64,
    pub new_topic_min_replicas: i64,
}

impl DeletionConfig {
    /// From the cluster-wide broker configs.
    pub fn resolve(configs: Option<&Configs>) -> Self {
        let none = Configs::new();
        let number = |name: &str| {
            let value = broker_value(configs.unwrap_or(&none), name);
            value.parse().expect("a checked value should be a number")
        };
        DeletionConfig {
            retention_ms: number(RETENTION_MS),
            new_topic_min_isr: number(NEW_TOPIC_MIN_ISR),
            new_topic_min_replicas: number(NEW_TOPIC_MIN_REPLICAS),
        }
    }
}

/// Whether a topic with these configs of its own is protected.
pub fn is_protected(configs: &Configs) -> bool {
    let value = configs.get(PROTECTION).zip(topic_key(PROTECTION));
    value.is_some_and(|(value, key)| key.read(value) == Ok("true"))
}

/// The topic config by which `after` keeps fewer records than `before`, if any.
pub fn shortened_by(before: &TopicConfig, after: &TopicConfig) -> Option<&'static str> {
    let is_lower = |before: Option<u64>, after: Option<u64>| {
        after.unwrap_or(u64::MAX) < before.unwrap_or(u64::MAX)
    };
    let compacts = after.compaction.is_some() && before.compaction.is_none();
    let deletes = after.deletes && !before.deletes;
    let untiers = before.tiering.is_enabled && !after.tiering.is_enabled;
    let lowers = |read: fn(&CompactionConfig) -> u64| {
        let both = before.compaction.zip(after.compaction);
        both.is_some_and(|(before, after)| read(&after) < read(&before))
    };
    let changes = [
        (lowers(|it| it.min_lag_ms), "min.compaction.lag.ms"),
        (lowers(|it| it.delete_retention_ms), "delete.retention.ms"),
        (compacts || deletes, "cleanup.policy"),
        (untiers, "remote.storage.enable"),
        (
            is_lower(before.retention_ms, after.retention_ms),
            "retention.ms",
        ),
        (
            is_lower(before.retention_bytes, after.retention_bytes),
            "retention.bytes",
        ),
    ];
    changes.into_iter().find(|it| it.0).map(|it| it.1)
}
