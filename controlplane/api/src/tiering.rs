//! What the metadata says about the object store: who owns it, and which part of each partition's log it has (feature level 10).

use crate::ids::{LeaderEpoch, TopicId};
use crate::message::CommittedOffset;
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;

/// The most changes in one call.
pub const CHANGES_MAX: usize = 1_000;

/// Names an object within its partition's directory.
#[derive(
    Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord,
)]
pub struct ObjectId {
    /// The sequence number of the manifest that the object was written for. Once another manifest has that number, the object can
    /// never be committed.
    pub sequence: u64,
    pub random: u64,
}

/// What retention needs to know of a run of batches.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extent {
    /// One past its last offset.
    pub end: i64,
    pub bytes: u64,
    /// The largest timestamp, or the time of the upload if no record has one.
    pub newest_ms: i64,
}

/// Identifies the manifest that lists a partition's objects, and has what brokers need without reading it.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ManifestSummary {
    /// Its sequence number is 0 before the first upload.
    pub id: ObjectId,
    pub all: Extent,
    /// The first object.
    pub oldest: Extent,
    /// The leader epoch of the last record.
    pub last_epoch: LeaderEpoch,
    pub max_timestamp: i64,
    /// The object with the producer state at the end of the last object, unless there are no producers.
    pub producers: Option<ObjectId>,
}

/// The remote tier of one partition.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RemoteLog {
    /// The index of the metadata entry that created it. A topic that is tiered a second time gets another.
    pub generation: u64,
    /// The topic that created it. A restored topic has another id.
    pub origin: TopicId,
    /// The log start of the partition, over both tiers.
    pub start: i64,
    pub manifest: ManifestSummary,
}

impl RemoteLog {
    /// The first offset that is neither uploaded nor deleted.
    pub fn end(&self) -> i64 {
        self.manifest.all.end.max(self.start)
    }

    pub fn is_empty(&self) -> bool {
        self.start >= self.manifest.all.end
    }
}

/// A leader's change of its partition's remote tier. The first change creates the tier.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct TierChange {
    pub topic: TopicId,
    pub partition: u32,
    pub leader_epoch: LeaderEpoch,
    /// The log start rises to this offset. It never falls.
    pub start: i64,
    /// The generation, and the manifest that follows its current one.
    pub manifest: Option<(u64, ManifestSummary)>,
}

/// One link of the chain by which a cluster proves that the store is its own. Each metadata snapshot in the store has one.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreClaim {
    /// 0 for no claim. The store accepts each number once.
    pub sequence: u64,
    /// Random, so a copy of the cluster chooses another.
    pub token: u64,
    /// The index of the metadata entry that made it. Its snapshot is not older.
    pub index: u64,
}

/// The cluster owns the store while the newest claim there is one of these.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreClaims {
    pub previous: StoreClaim,
    /// It may not be in the store yet.
    pub current: StoreClaim,
    /// The sum of the intervals of all renewals. Restore windows are measured by it, so that no wrong clock can end them.
    pub elapsed_ms: u64,
}

impl StoreClaims {
    pub fn contain(&self, claim: StoreClaim) -> bool {
        claim == self.previous || claim == self.current
    }
}

/// Makes the next claim, once the current one is in the store.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClaimRenewal {
    /// It has no effect unless this is the sequence number of the current claim.
    pub after: u64,
    pub token: u64,
    /// The time until the next renewal.
    pub interval_ms: u64,
    /// Topics that were deleted this long ago can no longer be restored.
    pub restore_window_ms: u64,
}

/// A deleted tiered topic whose objects are kept, so that it can be restored.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct TieredTopic {
    pub name: String,
    pub configs: BTreeMap<String, String>,
    pub replication_factor: i16,
    /// The index of the metadata entry that deleted it.
    pub index: u64,
    /// [`StoreClaims::elapsed_ms`] at that time.
    pub deleted_ms: u64,
    /// Each partition's last leader epoch and its remote tier.
    pub partitions: Vec<(LeaderEpoch, Option<RemoteLog>)>,
}

/// Brings back the topic that was deleted last under a name, or the one whose id that is.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct TopicRestore {
    pub name: String,
    pub new_name: String,
    /// Random, so that a repeated command is recognized. A retained topic keeps its own id.
    pub new_id: TopicId,
}

/// Committed offsets by group, in the order of the names, topic ids and partitions. A group may span pages.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
pub struct OffsetPage(pub Vec<(String, Vec<CommittedOffset>)>);

/// A group, a topic and a partition.
pub type OffsetKey = (String, TopicId, u32);

impl OffsetPage {
    /// `None` for the empty page that follows the last one.
    pub fn last_key(&self) -> Option<OffsetKey> {
        let (group, offsets) = self.0.last()?;
        let last = offsets.last()?;
        Some((group.clone(), last.topic, last.partition))
    }
}
