//! What the metadata says about the continuous backup (feature level 12).
//!
//! Only brokers reach the object store. So operators' requests wait here for the backup's
//! coordinator, which reports what the store has after each snapshot.

use crate::ids::{BrokerId, TopicId};
use crate::message::NewTopic;
use crate::offsets_export::ExportPage;
use crate::tiering::ObjectId;
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;

/// The most topics with lost copies that a summary lists. The others follow once those are gone.
pub const LOST_TOPICS_MAX: usize = 1_000;
/// A loaded partition's first leader epoch is so far above the last one of its source.
pub const LOAD_EPOCH_MARGIN: i32 = 10_000;
/// No client can create a name with a `+`.
pub const REPLACEMENT_PREFIX: &str = "restoring+";
const TOPIC_NAME_BYTES_MAX: usize = 249;

/// Whether this is the name of a replacement. No client may see or use such a topic.
#[inline]
pub fn is_hidden(name: &str) -> bool {
    name.starts_with(REPLACEMENT_PREFIX)
}

/// The name under which the replacement of a topic is loaded.
pub fn replacement_name(name: &str) -> String {
    let whole = format!("{REPLACEMENT_PREFIX}{name}");
    whole.chars().take(TOPIC_NAME_BYTES_MAX).collect()
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupImage {
    /// The claim whose snapshot `summary` describes.
    pub sequence: u64,
    /// `None` if the store has no backup.
    pub summary: Option<BackupSummary>,
    /// Those that the coordinator has not carried out, each with the index of its command.
    pub deletions: Vec<(u64, BackupDeletion)>,
    /// By the new topic. One that is no longer pending stays until others need its place.
    pub loads: BTreeMap<TopicId, TopicLoad>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupSummary {
    /// 0 until the first copy of every partition is complete.
    pub recovery_point_ms: i64,
    pub partitions: u64,
    /// Without the lost copies.
    pub bytes: u64,
    pub lost: BTreeMap<TopicId, LostCopies>,
    /// `None` if no earlier time can be restored.
    pub history: Option<HistoryRange>,
}

/// The times of the first and the last cut that can be restored.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryRange {
    pub start_ms: i64,
    pub end_ms: i64,
}

/// The copies of a topic's partitions that the backup keeps because their leaders lost records.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LostCopies {
    pub count: u64,
    pub bytes: u64,
    /// The metadata index at which the newest one was kept.
    pub index: u64,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum BackupDeletion {
    Everything,
    /// Those kept after `index_max` stay, because the operator has not seen them.
    LostCopies {
        topics: Vec<TopicId>,
        index_max: u64,
    },
}

/// A new topic that gets the backup's records of another one.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct TopicLoad {
    pub source: TopicId,
    /// `None` for all. The others stay empty.
    pub partitions: Option<Vec<u32>>,
    /// It gets the last cut before this time. `None` for lost or current copies.
    pub at_ms: Option<i64>,
    /// `None` until the coordinator has chosen the copies.
    pub plan: Option<LoadPlan>,
    pub loaded_partitions: u32,
    pub is_finished: bool,
    /// For a load with a time: whether the command has given the topic its name and its configs.
    pub is_completed: bool,
}

impl TopicLoad {
    /// Whether brokers or a command still need it.
    pub fn is_pending(&self) -> bool {
        !self.is_finished || self.at_ms.is_some() && !self.is_completed
    }
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct LoadPlan {
    /// Names the catalog of the new topic's partitions.
    pub object: ObjectId,
    pub bytes: u64,
    /// How many partitions get a lost copy. The others get the current one.
    pub lost_copies: u64,
    /// That of the oldest copy, or 0 if one is incomplete.
    pub recovery_point_ms: i64,
    /// For a load with a time.
    pub earlier: Option<EarlierTopic>,
}

/// The source of a load, as it was at the chosen cut.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct EarlierTopic {
    /// The sequence number of the snapshot with that cut.
    pub snapshot: u64,
    /// 0 if it did not exist, or the history no longer has that time.
    pub partitions: u32,
    /// How many had not reached the cut.
    pub behind_partitions: u32,
    pub configs: BTreeMap<String, String>,
    /// Whether some of its groups' offsets were lost, or exceed the controllers' limits.
    pub lacks_offsets: bool,
    /// As in [`RestoredOffsets`]. They are dropped when the restore is completed. Without a
    /// snapshot, they are the times of [`EarlierTopic::gap`].
    pub ends: Vec<i64>,
}

/// The backup took no cut shortly before the requested time. Both of these times can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the time is in a gap of the backup's history")]
pub struct HistoryGap {
    pub before_ms: i64,
    /// `None` if no cut has followed.
    pub after_ms: Option<i64>,
}

impl EarlierTopic {
    /// Set if the load was refused, because its time is in a gap.
    pub fn gap(&self) -> Option<HistoryGap> {
        let before_ms = *self.ends.first().filter(|_| self.snapshot == 0)?;
        Some(HistoryGap {
            before_ms,
            after_ms: self.ends.get(1).copied(),
        })
    }
}

impl From<HistoryGap> for EarlierTopic {
    fn from(gap: HistoryGap) -> Self {
        EarlierTopic {
            ends: [gap.before_ms].into_iter().chain(gap.after_ms).collect(),
            ..EarlierTopic::default()
        }
    }
}

/// Gives groups their offsets on a topic that is restored to an earlier time.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct RestoredOffsets {
    pub source: TopicId,
    pub topic: TopicId,
    /// The restored log ends, by the partition's number. No offset is set beyond them.
    pub ends: Vec<i64>,
    /// Offsets on the source at that time. `None` for its current ones.
    pub earlier: Option<ExportPage>,
    pub now_ms: i64,
}

impl RestoredOffsets {
    pub fn end(&self, partition: u32) -> Option<i64> {
        self.ends.get(partition as usize).copied()
    }
}

/// What a stored snapshot has.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct BackupReport {
    pub sequence: u64,
    /// It reflects the deletions up to this metadata index.
    pub index: u64,
    pub summary: Option<BackupSummary>,
    pub plans: BTreeMap<TopicId, LoadPlan>,
}

/// New variants go last.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub enum BackupChange {
    Report(BackupReport),
    Delete(BackupDeletion),
    /// Creates the topic, whose partitions serve once they are loaded.
    BeginLoad {
        topic: NewTopic,
        source: TopicId,
        partitions: Option<Vec<u32>>,
        at_ms: Option<i64>,
    },
    FinishLoad(TopicId),
    /// Every partition of a restored cluster is loaded.
    FinishRestore {
        sequence: u64,
    },
    /// A load has found an object missing or corrupt.
    RecordLoss {
        broker: BrokerId,
        topic: TopicId,
        partition: u32,
    },
    /// So many partitions of an unfinished load are loaded.
    ReportProgress {
        topic: TopicId,
        partitions: u32,
    },
    CompleteRestore(TopicId),
    /// The store has no records of these purged topics any more (feature level 13).
    FinishPurges(Vec<TopicId>),
    /// From feature level 13 on. It fails once the replacement has got its name.
    CancelReplacement(TopicId),
}

impl BackupImage {
    pub fn unfinished_loads(&self) -> impl Iterator<Item = (&TopicId, &TopicLoad)> {
        self.loads.iter().filter(|(_, it)| !it.is_finished)
    }

    pub fn unfinished_load(&self, topic: TopicId) -> Option<&TopicLoad> {
        self.loads.get(&topic).filter(|it| !it.is_finished)
    }

    /// Whether an operator waits for the coordinator.
    pub fn has_requests(&self) -> bool {
        !self.deletions.is_empty() || self.unfinished_loads().next().is_some()
    }

    /// The summary, unless the backup is being deleted.
    pub fn restorable(&self) -> Option<&BackupSummary> {
        let mut deletions = self.deletions.iter();
        let is_deleted = deletions.any(|(_, it)| *it == BackupDeletion::Everything);
        self.summary.as_ref().filter(|_| !is_deleted)
    }
}
