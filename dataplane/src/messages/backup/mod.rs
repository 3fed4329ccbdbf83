//! What the backup's coordinator asks of every shard.

pub(crate) mod catalog;
pub(crate) mod history;

use control_api::share::PartitionId;
use rkyv::{Archive, Deserialize, Serialize};

use super::backup::catalog::Entry;

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub enum BackupRequest {
    /// Shows that the shard responds, and tells it how far the backup is.
    Announce {
        coordinator: i32,
        recovery_point_ms: i64,
        is_in_round: bool,
    },
    /// Closes the shard's cut gate, for at most this long.
    Close {
        token: u64,
        hold_ms: u64,
    },
    /// Lists the logs that the shard leads. It fails unless `token` has closed the gate.
    Sample {
        token: u64,
    },
    Open {
        token: u64,
    },
    Copy(CopyRequest),
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct CopyRequest {
    /// That of the claim that the objects are written for.
    pub(crate) sequence: u64,
    pub(crate) interval_ms: u64,
    /// A shard ignores the partitions that it does not lead.
    pub(crate) tasks: Vec<CopyTask>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub(crate) struct CopyTask {
    pub(crate) entry: Entry,
    pub(crate) sample: Sample,
    /// Whether a copy may be given up although the log lacks some of its records.
    pub(crate) accepts_loss: bool,
}

impl CopyTask {
    pub(crate) fn unchanged(&self, obstacle: Option<Obstacle>) -> Copied {
        Copied {
            partition: self.sample.partition,
            entry: self.entry.clone(),
            garbage: Vec::new(),
            obstacle,
        }
    }
}

/// A leader's log at the cut.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub(crate) struct Sample {
    pub(crate) partition: PartitionId,
    pub(crate) leader_epoch: i32,
    pub(crate) start: i64,
    pub(crate) end: i64,
    /// The leader epoch of the last record, unless the log is empty.
    pub(crate) last_epoch: Option<i32>,
    /// The first offset of the oldest open transaction, or `end`.
    pub(crate) stable_end: i64,
    pub(crate) open: Vec<OpenProducer>,
    /// For a compacted log, how far it is cleaned.
    pub(crate) cleaned: Option<i64>,
    pub(crate) bytes: u64,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq)]
pub(crate) struct OpenProducer {
    pub(crate) id: i64,
    /// The transaction number of its last marker in the log.
    pub(crate) last_number: Option<i32>,
}

/// The responses of a broker's shards are joined.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
pub struct BackupResponse {
    pub(crate) refusal: Option<String>,
    pub(crate) samples: Vec<Sample>,
    pub(crate) copied: Vec<Copied>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub(crate) struct Copied {
    pub(crate) partition: PartitionId,
    /// Every object that it names is stored.
    pub(crate) entry: Entry,
    /// Objects that the entry named before.
    pub(crate) garbage: Vec<String>,
    pub(crate) obstacle: Option<Obstacle>,
}

/// Why a copy has not come further.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error("its log has changed since the cut")]
    Outdated,
    #[error("its records are not committed")]
    Uncommitted,
    #[error("its log has lost records that the backup has")]
    Loss,
    #[error("{0}")]
    Read(String),
    /// Other partitions would fail alike, so the last consistent cut stays.
    #[error("{0}")]
    Store(String),
}

impl BackupResponse {
    pub(crate) fn refused(reason: &str) -> Self {
        BackupResponse {
            refusal: Some(reason.to_owned()),
            ..BackupResponse::default()
        }
    }

    pub(crate) fn join(mut self, other: BackupResponse) -> Self {
        self.refusal = self.refusal.or(other.refusal);
        self.samples.extend(other.samples);
        self.copied.extend(other.copied);
        self
    }
}
