//! How a name gets another log: by an undeletion or a replacement (feature level 13).
//!
//! ```text
//! AssignName --> replicas report where the name's earlier logs end
//!            --> coordinators remove the group members that read those logs
//!            --> leaders fill the offsets up to those ends, and serve
//! ```
//! Clients keep their positions by name, so each step is needed before a client may use the new log.
//! See `docs/internals/deleted-topics.md`.

use crate::ids::{BrokerId, LeaderEpoch, TopicId};
use crate::image::MetadataImage;
use crate::readers::ReaderPolicy;
use crate::tiering::TopicRestore;
use crate::transactions::PartitionId;
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// In the refusal for groups that cannot rejoin. It may end within seconds, so commands try again.
pub const RUNNING_GROUPS: &str = "running groups cannot continue at the restored offsets";
/// A consumer that is no group member counts as running for so long after a commit. That is twice
/// the clients' default interval.
pub const RUNNING_AFTER_COMMIT_MS: u64 = 10_000;
/// For how long commands try again.
pub const RUNNING_GROUPS_WAIT: Duration = Duration::from_millis(RUNNING_AFTER_COMMIT_MS + 2_000);

/// Gives a name to a deleted topic, or to a replacement that has been loaded.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct NameAssignment {
    pub topic: TopicId,
    pub name: String,
    /// Random, so that a repeated command is recognized. A topic that has only its remote tier
    /// gets it as its id.
    pub token: TopicId,
    /// The topic that has the name now. It is deleted, and can be undeleted.
    pub replaced: Option<TopicId>,
    /// `None` keeps the topic's configs.
    pub configs: Option<BTreeMap<String, String>>,
    pub readers: ReaderPolicy,
}

/// A topic has a name that it did not have before, or that another log has had since. This stays
/// while the topic is live or retained.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Succession {
    /// That of the command.
    pub index: u64,
    /// Every partition's first leader epoch. What the log knows of producers from earlier epochs
    /// says nothing about their next sequences.
    pub first_epoch: LeaderEpoch,
    /// The deleted topics that had the name.
    pub predecessors: Vec<TopicId>,
    /// By partition, the highest end of the predecessors' logs that has been reported.
    pub ends: Vec<i64>,
    pub unknown_ends: Vec<UnknownEnd>,
    /// The coordinator shards that may still have members with positions in a predecessor.
    pub coordinator_shards: BTreeSet<u32>,
}

/// A partition of a predecessor.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct UnknownEnd {
    pub partition: PartitionId,
    /// The brokers that had all its committed records. Its leader is the last.
    pub holders: Vec<BrokerId>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct SuccessionReport {
    pub topic: TopicId,
    /// That of the succession.
    pub index: u64,
    pub broker: BrokerId,
    /// Of closed logs. `None` if the broker no longer has the log.
    pub ends: Vec<(PartitionId, Option<i64>)>,
    /// Those whose members with old positions are removed.
    pub coordinator_shards: Vec<u32>,
}

impl NameAssignment {
    /// What a request of an earlier feature level asks for. `topic` is the one that it names.
    pub fn of(restore: &TopicRestore, topic: TopicId) -> NameAssignment {
        NameAssignment {
            topic,
            name: restore.new_name.clone(),
            token: restore.new_id,
            replaced: None,
            configs: None,
            readers: ReaderPolicy::default(),
        }
    }
}

impl Succession {
    /// Whether the topic neither serves clients nor takes their offsets yet.
    pub fn is_pending(&self) -> bool {
        !self.unknown_ends.is_empty() || !self.coordinator_shards.is_empty()
    }

    /// The lowest offset that a new record of the partition may have.
    pub fn first_new_offset(&self, partition: u32) -> i64 {
        self.ends.get(partition as usize).copied().unwrap_or(0)
    }
}

impl UnknownEnd {
    /// The holder whose report counts. That is the leader unless it is fenced, so that no client
    /// reads the old log afterwards.
    pub fn reporter(&self, image: &MetadataImage) -> Option<BrokerId> {
        let is_live = |id: &BrokerId| image.brokers.get(id).is_some_and(|it| !it.fenced);
        self.holders.iter().copied().rfind(is_live)
    }
}

impl MetadataImage {
    pub fn pending_successions(&self) -> impl Iterator<Item = (TopicId, &Succession)> {
        let pending = self.successions.iter().filter(|(_, it)| it.is_pending());
        pending.map(|(id, it)| (*id, it))
    }

    pub fn has_pending_succession(&self, topic: TopicId) -> bool {
        (self.successions.get(&topic)).is_some_and(Succession::is_pending)
    }
}
