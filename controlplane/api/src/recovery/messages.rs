//! What is stored and sent for the recovery rule, from [`crate::level::Level::RECOVERY`] on.

use rkyv::{Archive, Deserialize, Serialize};

use super::chain::EpochChain;
use crate::ids::{BrokerId, LeaderEpoch, TopicId};
use crate::replica_health::{LogPosition, LogSummary};
use crate::sections::extensible;

extensible! {
    /// What the controllers store about a replicated partition. Brokers do not receive it.
    pub struct RecoveryState {
        /// Empty until a leader begins an epoch after the first.
        1 chain: EpochChain,
        /// The eligible replicas whose process has run since they were in the ISR.
        2 uninterrupted: Vec<BrokerId>,
        /// The lowest offset from which unclean elections gave up records, since an operator last acknowledged a loss.
        3 lost_from: Option<i64>,
        /// The leader of the chain's last epoch has led without a break up to this epoch, and may have written in it without an entry.
        4 continued_to: Option<LeaderEpoch>,
        /// From feature level 12 on: the offset below which DeleteRecords has deleted the records,
        /// and the last epoch whose leader has confirmed that it lacks them.
        5 log_start: Option<LogPosition>,
    }
}

/// An elected leader's request to add its epoch to the chain, at the end of its log.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct NewEpoch {
    pub topic: TopicId,
    pub partition: u32,
    pub leader_epoch: LeaderEpoch,
    pub log: LogSummary,
    /// The leader keeps its records below this offset, even if an unclean election gave them up.
    pub high_watermark: i64,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum EpochOutcome {
    /// The leader may append and replicate.
    Begun,
    /// Its records from this offset on are superseded. It removes them and asks again.
    Truncate(i64),
    /// The broker does not lead the partition in that epoch.
    Stale,
    /// Like `Begun`, but the leader must first delete its records below this offset. From feature
    /// level 12 on.
    BegunWithLogStart(i64),
}

/// A leader has deleted its records below `offset` for DeleteRecords. No later leader may serve them.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewLogStart {
    pub topic: TopicId,
    pub partition: u32,
    pub leader_epoch: LeaderEpoch,
    pub offset: i64,
}

/// For operators: a partition that has no leader, or that has lost records in an unclean election.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct PartitionRecovery {
    pub topic: TopicId,
    pub partition: u32,
    /// The brokers that a clean election waits for. `Some` of none if only an unclean one is left, and `None` if there is a leader.
    pub awaited: Option<Vec<BrokerId>>,
    pub lost_from: Option<i64>,
}
