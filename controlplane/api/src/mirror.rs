//! Mirrors: copies of another cluster's topics at the same offsets. `docs/internals/mirror.md` has the design.

use crate::groups::{Authority, PartitionOffset};
use crate::handover::Rewind;
use crate::ids::{LeaderEpoch, TopicId};
use crate::map::Map;
use crate::message::{NewPartitions, NewTopic};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

pub const MIRRORS_MAX: usize = 16;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MirrorImage {
    pub by_name: Map<String, Mirror>,
    /// A record lasts as long as its topic, because the log keeps its fillers after the promotion.
    pub topics: Map<TopicId, MirroredTopic>,
}

impl MirrorImage {
    pub fn topics_of<'a>(
        &'a self,
        name: &'a str,
    ) -> impl Iterator<Item = (TopicId, &'a MirroredTopic)> {
        let own = self.topics.iter().filter(move |(_, it)| it.mirror == name);
        own.map(|(id, topic)| (*id, topic))
    }

    /// Whether clients may not change the topic's records and partitions.
    pub fn is_read_only(&self, topic: TopicId) -> bool {
        self.topics.get(&topic).is_some_and(|it| !it.is_writable())
    }

    pub fn ptr_eq(&self, other: &MirrorImage) -> bool {
        self.by_name.ptr_eq(&other.by_name) && self.topics.ptr_eq(&other.topics)
    }
}

/// What never changes about a mirror.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct MirrorDefinition {
    pub bootstrap: Vec<String>,
    /// The path of a client properties file on every broker.
    pub client_config: Option<String>,
    pub filter: MirrorFilter,
    /// `None`: the source's, or the number of brokers if that is lower.
    pub replication_factor: Option<i16>,
    pub copies_acls: bool,
    pub copies_quotas: bool,
}

/// Regular expressions for whole names. Without any, all topics or groups are included.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct MirrorFilter {
    pub topics: Vec<String>,
    pub excluded_topics: Vec<String>,
    pub groups: Vec<String>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Mirror {
    pub definition: MirrorDefinition,
    /// Empty until a broker has reached the source.
    pub source_cluster_id: String,
    pub is_paused: bool,
    /// For the whole cluster. 0 is no limit.
    pub bytes_per_second: u64,
    /// Whether a partition continues at the source's log start if records were deleted there before they were copied.
    pub skips_expired: bool,
    /// These names are never copied again, even if the topic is deleted here.
    pub promoted: BTreeSet<String>,
    /// Hashes of the ACLs that the mirror has created, and so may delete.
    pub copied_acls: BTreeSet<u64>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct MirroredTopic {
    /// Empty once the mirror is deleted.
    pub mirror: String,
    pub source_id: TopicId,
    pub state: MirrorState,
    /// The source's log starts when the copy began, where they were not 0. Nothing from there on may be skipped unnoticed.
    pub first_offsets: BTreeMap<u32, i64>,
    pub stopped: BTreeMap<u32, StopReason>,
    /// For a compacted topic: the copy has what the source had at this time, or began then.
    pub current_as_of_ms: i64,
    /// For partitions whose last batch was deleted at some time.
    pub last_epochs: BTreeMap<u32, LastEpoch>,
    /// The partitions whose cut is not reported yet, each with the leader epoch that starts there.
    pub awaited_cuts: BTreeMap<u32, LeaderEpoch>,
    /// The copy's end at the promotion, with the source's epoch there. The partition's leader
    /// reports it just after the promotion.
    pub cuts: BTreeMap<u32, LastEpoch>,
    pub rewinds: BTreeMap<u32, Rewind>,
    /// Whether a reversal has made the topic read-only, and has not rewound it yet.
    pub is_frozen: bool,
}

/// What a deleted batch said about its source.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastEpoch {
    /// The offset after the batch.
    pub end: i64,
    /// Encoded as in the batch.
    pub source_epoch: i32,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct EmptiedPartition {
    pub topic: TopicId,
    pub partition: u32,
    /// Only the current leader is heard, so every later leader has the entry in its metadata.
    pub leader_epoch: LeaderEpoch,
    pub last: LastEpoch,
}

impl MirroredTopic {
    /// Whether the mirror has stopped copying it for good.
    pub fn is_promoted(&self) -> bool {
        self.is_writable() || self.is_rolled_back()
    }

    pub fn is_writable(&self) -> bool {
        matches!(self.state, MirrorState::Promoted { .. })
    }

    pub fn is_rolled_back(&self) -> bool {
        matches!(self.state, MirrorState::RolledBack { .. })
    }
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum MirrorState {
    Mirroring,
    Draining(Drain),
    /// With the sum of the source's end offsets, unless the promotion was forced.
    Promoted {
        end_sum: Option<i64>,
    },
    /// It was promoted, and a rollback has made it read-only again. From feature level 12 on.
    RolledBack {
        end_sum: Option<i64>,
    },
}

/// A request to promote. The topics that share one are promoted together.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Drain {
    /// Of the log entry that made the request.
    pub index: u64,
    pub ignores_groups: bool,
    /// Topics that are added meanwhile join it, and it waits for those that cannot be added.
    pub includes_all: bool,
}

/// Why a partition is no longer copied. Archives hold a variant's position, so new variants go last.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StopReason {
    Truncated,
    Recreated,
    Deleted,
    Expired,
    TombstonesMissed,
    Denied,
    BatchTooLarge,
    OldFormat,
    InvalidBatch,
}

impl StopReason {
    pub const VALUES: [StopReason; 9] = [
        StopReason::Truncated,
        StopReason::Recreated,
        StopReason::Deleted,
        StopReason::Expired,
        StopReason::TombstonesMissed,
        StopReason::Denied,
        StopReason::BatchTooLarge,
        StopReason::OldFormat,
        StopReason::InvalidBatch,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            StopReason::Truncated => "truncated",
            StopReason::Recreated => "recreated",
            StopReason::Deleted => "deleted",
            StopReason::Expired => "expired",
            StopReason::TombstonesMissed => "tombstones_missed",
            StopReason::Denied => "denied",
            StopReason::BatchTooLarge => "batch_too_large",
            StopReason::OldFormat => "old_format",
            StopReason::InvalidBatch => "invalid_batch",
        }
    }

    /// The cause and the remedy.
    pub const fn explanation(self) -> &'static str {
        match self {
            StopReason::Truncated => {
                "the source has lost records that were copied; delete the topic here to copy it again"
            }
            StopReason::Recreated => {
                "the source has another topic of this name now; delete the topic here to copy that one"
            }
            StopReason::Deleted => {
                "the source no longer has the topic; delete it here, or keep it with `promote --force`"
            }
            StopReason::Expired => {
                "the source deleted records before they were copied; `resume --skip-expired` continues after them"
            }
            StopReason::TombstonesMissed => {
                "the copy fell behind by more than delete.retention.ms and may lack tombstones; raise that config at the source if it is short, and delete the topic here to copy it again"
            }
            StopReason::Denied => {
                "the source denies Read or Describe on the topic; grant both, and resume"
            }
            StopReason::BatchTooLarge => {
                "the next batch is larger than 16 MiB; delete it at the source, and use `resume --skip-expired`"
            }
            StopReason::OldFormat => {
                "the next batch has a message format before version 2; delete it at the source, and use `resume --skip-expired`"
            }
            StopReason::InvalidBatch => {
                "the next batch is corrupt or has an impossible offset; resume when another source replica leads"
            }
        }
    }
}

/// Archives hold a variant's position, so new variants go last.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub enum MirrorChange {
    Create {
        definition: MirrorDefinition,
        bytes_per_second: u64,
        skips_expired: bool,
    },
    Pause,
    /// Also restarts the stopped partitions, and cancels promotions that wait.
    Resume {
        bytes_per_second: Option<u64>,
        skips_expired: Option<bool>,
    },
    Delete {
        deletes_topics: bool,
    },
    /// `None`: all topics.
    Drain {
        topics: Option<Vec<TopicId>>,
        ignores_groups: bool,
    },
    CancelDrain(Option<Vec<TopicId>>),
    ForcePromote(Vec<TopicId>),

    // Brokers propose the rest.
    SetSourceCluster(String),
    AddPartitions(NewPartitions),
    Stop(Vec<(TopicId, u32, StopReason)>),
    /// All topics or none. Each comes with the sum of its end offsets.
    Promote {
        drain: Drain,
        topics: Vec<(TopicId, i64)>,
    },
    NoteCurrent(Vec<(TopicId, i64)>),
    NoteAcls {
        added: Vec<u64>,
        removed: Vec<u64>,
    },
    /// Sorted by topic.
    NoteEmptied(Vec<EmptiedPartition>),
    /// Makes a promoted topic read-only, or writable again. Its mirror may have been deleted, so the
    /// mirror's name is ignored. From feature level 12 on.
    SetRolledBack {
        topic: TopicId,
        is_rolled_back: bool,
    },
    /// Replaces the definition of an existing mirror. From feature level 11 on.
    Alter(MirrorDefinition),
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct NewMirroredTopic {
    pub topic: NewTopic,
    pub source_id: TopicId,
    pub first_offsets: BTreeMap<u32, i64>,
    pub created_ms: i64,
}

/// A group's offsets at the source.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct ImportedOffsets {
    pub group: String,
    /// Orders the imports, so that a delayed one changes nothing.
    pub sequence: u64,
    pub offsets: Vec<PartitionOffset>,
    /// The source no longer has these. Only imported offsets are removed.
    pub removed: Vec<(TopicId, u32)>,
    pub kind: ImportKind,
}

/// All but the first need feature level 11. New variants go last.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImportKind {
    Commits,
    /// The offsets are the start offsets of a share group.
    ShareStarts,
    /// Also removes offsets that were committed here, and the share state of their topics.
    Clearing,
}

impl ImportedOffsets {
    /// Below every coordinator's, whose epochs start at 1.
    pub fn authority(&self) -> Authority {
        Authority {
            epoch: 0,
            number: self.sequence,
        }
    }
}

/// What the broker that coordinates a mirror has found. It is not stored.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct MirrorReport {
    /// `None` if the source did not respond.
    pub progress: Option<Progress>,
    pub problems: Vec<String>,
    /// What the promotions wait for.
    pub waiting: Vec<String>,
    /// What the operator should know, although it blocks nothing.
    pub notes: Vec<String>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// For each topic, how many of the source's offsets are missing here. After a promotion those are late writes.
    pub lags: Vec<(TopicId, u64)>,
    /// `None` unless the lag is falling.
    pub seconds_left: Option<u64>,
    /// An upper bound of the age of the oldest record that is not copied.
    pub lag_seconds: Option<u64>,
    /// An estimate from the sizes of the source's logs.
    pub lag_bytes: Option<u64>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct MirrorStatus {
    pub name: String,
    /// Without its ACLs.
    pub mirror: Mirror,
    pub topics: Vec<MirroredTopicStatus>,
    /// The latest one, with the latest progress that any had.
    pub report: Option<MirrorReport>,
    pub report_age_ms: u64,
    pub progress_age_ms: u64,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct MirroredTopicStatus {
    pub id: TopicId,
    pub name: String,
    pub partitions: u32,
    pub record: MirroredTopic,
}
