//! What brokers report to the balancer, and what it tells operators (feature level 10).
//!
//! The mode and each broker's state are dynamic broker configs, so they survive a controller failover and a restore.

use crate::ids::{BrokerId, PartitionEpoch, RegisteredBroker, TopicId};
use crate::image::MetadataImage;
use rkyv::{Archive, Deserialize, Serialize};

pub use config_tables::balancer::{BROKER_STATE, KEY_PREFIX, MODE};

/// How often each shard sends a [`ShardReport`].
pub const REPORT_INTERVAL_MS: u64 = 5_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokerState {
    Active,
    /// It gets no replicas from the balancer, and its own are not replaced while it is down.
    Maintenance,
    /// It is cordoned, and its replicas move to other brokers.
    Decommission,
    /// It was unregistered while it had replicas.
    Removed,
}

impl BrokerState {
    /// Applying a command depends on this function, so its result must not change within a feature level.
    pub fn of(image: &MetadataImage, broker: BrokerId) -> Self {
        let configs = image.broker_configs.get(&Some(broker));
        Self::parse(configs.and_then(|configs| configs.get(BROKER_STATE)))
    }

    pub fn parse(value: Option<&String>) -> Self {
        let value = value.map_or("", |value| value.trim());
        let mut states = [Self::Maintenance, Self::Decommission, Self::Removed].into_iter();
        let state = states.find(|state| state.name() == value);
        state.unwrap_or(Self::Active)
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Maintenance => "maintenance",
            Self::Decommission => "decommission",
            Self::Removed => "removed",
        }
    }
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskUse {
    /// The used and the available bytes together, without the blocks that the file system reserves.
    pub capacity: u64,
    pub used: u64,
}

/// The leader of `meta` keeps the latest report of each shard in memory.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ShardReport {
    pub broker: RegisteredBroker,
    pub shard: u32,
    /// How many shards the broker has.
    pub shards: u32,
    pub busy_percent: u8,
    /// `None` if the file system did not tell.
    pub disk: Option<DiskUse>,
    /// How many logs are open on the shard.
    pub logs: u32,
    /// The bytes of each log. Empty in a cluster of one broker, where nothing can move.
    pub sizes: Vec<(TopicId, u32, u64)>,
}

/// The balancer's goals, in their order. New variants go last.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MoveReason {
    DeadBroker,
    Decommission,
    Racks,
    Disk,
    Replicas,
    Leaders,
    /// The topic was created with too few replicas (feature level 13).
    MissingReplica,
}

impl MoveReason {
    pub const ALL: [MoveReason; 7] = [
        Self::DeadBroker,
        Self::Decommission,
        Self::Racks,
        Self::Disk,
        Self::Replicas,
        Self::Leaders,
        Self::MissingReplica,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::DeadBroker => "dead_broker",
            Self::Decommission => "decommission",
            Self::Racks => "racks",
            Self::Disk => "disk",
            Self::Replicas => "replicas",
            Self::Leaders => "leaders",
            Self::MissingReplica => "missing_replica",
        }
    }

    /// Whether the move adds a replica, or takes one off a broker that cannot keep it. Other moves only improve the balance.
    pub fn is_required(self) -> bool {
        self <= Self::Decommission || self == Self::MissingReplica
    }
}

/// A reassignment by the balancer. It is refused if the partition has changed since it was planned.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct AutomaticMove {
    pub topic: TopicId,
    pub partition: u32,
    pub partition_epoch: PartitionEpoch,
    pub replicas: Vec<BrokerId>,
    pub reason: MoveReason,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct MoveStatus {
    pub topic: TopicId,
    pub partition: u32,
    pub from: Vec<BrokerId>,
    pub to: Vec<BrokerId>,
    /// `None` for an operator's reassignment.
    pub reason: Option<MoveReason>,
    /// Over all new replicas, as of the latest reports.
    pub copied_bytes: u64,
    pub total_bytes: u64,
}

/// Why a replica cannot leave its broker. New variants go last.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Obstacle {
    #[error("the partition has no leader to copy from")]
    NoLeader,
    #[error("a replica is corrupt or diverged")]
    Damaged,
    #[error("an operator's reassignment is in progress")]
    Reassigning,
    #[error("no other broker can take a replica; add or uncordon one")]
    NoBroker,
    #[error("no other broker has reported enough free disk space")]
    NoRoom,
    #[error("it waits for a broker that is down and would keep the replicas spread over the racks")]
    BrokerDown,
    #[error("a move to each broker that could take it has failed; see their logs")]
    DestinationFailed,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockedMove {
    pub topic: TopicId,
    pub partition: u32,
    pub broker: BrokerId,
    pub obstacle: Obstacle,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardLoad {
    pub busy_percent: u8,
    pub logs: u32,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct BrokerLoad {
    pub id: BrokerId,
    /// Empty without a current report from every shard.
    pub shards: Vec<ShardLoad>,
    pub disk: Option<DiskUse>,
    /// How long the active controller has seen it down. `None` while it is up or in maintenance.
    pub down_ms: Option<u64>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct BalancerStatus {
    /// What the balancer waits for or cannot achieve, one sentence each.
    pub notes: Vec<String>,
    /// The registered brokers, and others that have replicas.
    pub brokers: Vec<BrokerLoad>,
    pub moving: Vec<MoveStatus>,
    /// In mode `plan`, the first moves that mode `on` would start.
    pub proposed: Vec<MoveStatus>,
    /// At most the first thousand.
    pub blocked: Vec<BlockedMove>,
    pub blocked_count: u64,
    /// The topics whose replicas move only when their broker leaves.
    pub manual_topics: Vec<TopicId>,
}
