//! What the metadata says about the part of a partition's log that is in the object store (feature level 10).

use crate::ids::{LeaderEpoch, TopicId};
use rkyv::{Archive, Deserialize, Serialize};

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
}

/// The remote tier of one partition.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RemoteLog {
    /// The index of the metadata entry that created it. A topic that is tiered a second time gets another.
    pub generation: u64,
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
