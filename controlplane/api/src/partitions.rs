//! What brokers and operators have changed about the replicas of partitions: who is in sync, who leads, and where they are.

use crate::balancing::BrokerState;
use crate::cordon::is_cordoned;
use crate::ids::{BrokerId, LeaderEpoch, PartitionEpoch, RegisteredBroker, TopicId};
use crate::image::{MetadataImage, PartitionRecord, TopicRecord};
use crate::level::Level;
use config_tables::topic_config::{MIN_ISR, TopicConfig};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;

const DEFAULT_FACTOR: usize = 3;

/// How many replicas must be in sync for a leader to let consumers see more: `min.insync.replicas`, or all if there are fewer (KIP-966).
/// While there are fewer in sync, whoever has left the set has everything that was acknowledged.
///
/// Leaders and controllers must find the same, so it is the topic's setting or that of all brokers, never one broker's own. Below feature
/// level 4 nobody waits: it is 0.
pub fn in_sync_needed(image: &MetadataImage, topic: &TopicRecord, replicas: usize) -> usize {
    const NAME: &str = "min.insync.replicas";
    if image.feature_level < Level::DISKS {
        return 0;
    }
    let of_all = image.broker_configs.get(&None);
    let settings = [Some(&topic.configs), of_all].into_iter().flatten();
    let mut numbers = settings.filter_map(|configs| configs.get(NAME)?.trim().parse().ok());
    let default = || image.default_min_isr(topic.id) as usize;
    numbers.next().unwrap_or_else(default).min(replicas)
}

/// The default `min.insync.replicas` of a topic that is created with so many replicas. `apply` uses
/// it, so the rule of a released level never changes.
pub fn new_topic_min_isr(level: Level, replicas: usize) -> u32 {
    if level >= Level::SAFE_DEFAULTS && replicas >= 3 {
        2
    } else {
        1
    }
}

/// The replication factor of a new topic if no config sets it. `apply` uses it from level 13 on.
pub fn default_replication_factor(image: &MetadataImage) -> i16 {
    if image.feature_level < Level::DISKS {
        return 1;
    }
    // Fenced brokers count, or a topic that is created during a restart would keep fewer replicas.
    let brokers = image.brokers.keys().filter(|id| !is_cordoned(image, **id));
    brokers.take(DEFAULT_FACTOR).count().max(1) as i16
}

/// What [`default_replication_factor`] is once the absent and cordoned brokers are back.
pub fn wanted_replication_factor(image: &MetadataImage) -> u16 {
    let brokers = image.brokers.keys().chain(&image.restore.absent_brokers);
    let staying = brokers.filter(|id| BrokerState::of(image, **id) != BrokerState::Decommission);
    staying.take(DEFAULT_FACTOR).count().max(1) as u16
}

/// A topic's configs on a broker whose dynamic configs are `broker_configs`.
pub fn topic_config(
    image: &MetadataImage,
    topic: &TopicRecord,
    broker_configs: &BTreeMap<String, String>,
) -> TopicConfig {
    let mut config = TopicConfig::resolve(&topic.configs, broker_configs);
    if !topic.configs.contains_key(MIN_ISR) && !broker_configs.contains_key(MIN_ISR) {
        config.min_insync_replicas = image.default_min_isr(topic.id);
    }
    config
}

/// The number of replicas that caps `min.insync.replicas`. Leaders and controllers both use it.
///
/// The replicas that a reassignment is `adding` do not count while all others are in the ISR.
/// Otherwise they count, so that one of them does not commit alone in place of a sole replica.
pub fn min_isr_cap(record: &PartitionRecord, adding: &[BrokerId]) -> usize {
    let original = || record.replicas.iter().filter(|id| !adding.contains(id));
    if original().all(|id| record.in_sync.contains(id)) {
        original().count()
    } else {
        record.replicas.len()
    }
}

/// The in-sync set that the leader of a partition wants, and what it takes the partition for.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct InSyncChange {
    pub topic: TopicId,
    pub partition: u32,
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: PartitionEpoch,
    /// All members, the leader among them. Each is named by the process that the leader found in sync: another one under its id may
    /// have lost what that one had (KIP-903). From feature level 8 on, a leader hands the partition to a follower whose log extends its
    /// own by naming that follower alone.
    pub in_sync: Vec<RegisteredBroker>,
}

/// Why an in-sync set stays as it is, in the order in which it is looked for.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InSyncRefusal {
    #[error("no such partition")]
    UnknownPartition,
    /// Somebody else was elected, as the metadata that follows says.
    #[error("stale leader epoch")]
    FencedLeaderEpoch,
    #[error("another broker leads the partition")]
    NotLeader,
    /// The metadata that follows says what it has become.
    #[error("stale partition epoch")]
    PartitionChanged,
    #[error("the proposed ISR does not include the leader")]
    WithoutLeader,
    /// It is no replica, does not live, wants to stop, or is another process than the one that was in sync.
    #[error("broker {0} is not eligible to join the ISR")]
    Ineligible(BrokerId),
}

/// Why an election changed nothing (KIP-460).
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ElectionRefusal {
    #[error("no such partition")]
    UnknownPartition,
    #[error("no election is needed for the partition")]
    NotNeeded,
    #[error("the preferred replica is offline or not in the ISR")]
    PreferredNotAvailable,
    #[error("no eligible replica of the partition is online")]
    NobodyAvailable,
}

/// Where an operator wants the replicas of a partition (KIP-455).
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Reassignment {
    pub topic: TopicId,
    pub partition: u32,
    /// The first is the preferred leader. `None`: where they were before the change that is under way.
    pub replicas: Option<Vec<BrokerId>>,
}

/// A partition whose replicas are on their way. Those that are wanted and those that are to go are its replicas until then.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct OngoingReassignment {
    pub topic: TopicId,
    pub partition: u32,
    pub replicas: Vec<BrokerId>,
    pub adding: Vec<BrokerId>,
    pub removing: Vec<BrokerId>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReassignmentRefusal {
    #[error("no such partition")]
    UnknownPartition,
    #[error("no reassignment is in progress for the partition")]
    NotUnderWay,
    /// None, one of them twice, too many, or a broker that is not registered.
    #[error(
        "invalid replica list: it is empty or too long, or has a duplicate, unregistered or cordoned broker"
    )]
    InvalidReplicas,
}
