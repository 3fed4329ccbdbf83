//! The cleaner's settings, results and errors.

use std::io;
use std::ops::Range;

use crate::log::types::{LogError, Offset, ReadError};

#[derive(Clone, Copy, Debug)]
pub struct CleanerLimits {
    /// Memory for the key map. Keys that do not fit are left to the next pass.
    pub map_bytes: usize,
    /// For the reads and writes of all shards together. `u64::MAX` means no limit.
    pub bytes_per_second: u64,
}

/// The memory that the key map of the next pass can use.
#[derive(Clone, Copy, Debug, Default)]
pub struct MapNeed {
    /// If every dirty record has a key of its own.
    pub bytes_max: usize,
    /// If keys repeat about as often as in the last pass.
    pub likely_bytes: usize,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct CleaningNeed {
    /// Bytes that are cleanable and were not cleaned yet, and their share of all cleanable bytes.
    pub dirty_bytes: u64,
    pub dirty_ratio: f64,
    pub is_due: bool,
    /// A tombstone or a commit marker is past `delete.retention.ms`, and stays because a replica has not cleaned that far.
    pub waits_for_replicas: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct PassStats {
    pub read_bytes: u64,
    pub written_bytes: u64,
    pub removed_records: u64,
    /// Those of the removed records that were expired tombstones.
    pub removed_tombstones: u64,
    /// The share of the key map's limit that was used.
    pub map_utilization: f64,
}

#[derive(Debug, thiserror::Error)]
pub enum CleanError {
    #[error("the log was closed, truncated or reconfigured, or is being cleaned already")]
    Cancelled,
    #[error("the records at offsets {} to {} are corrupt", .0.start, .0.end.0 - 1)]
    Corrupt(Range<Offset>),
    #[error("cannot clean the batch at offset {0}: {1}")]
    Batch(Offset, io::Error),
    #[error("{0}")]
    Io(#[from] io::Error),
}

impl From<LogError> for CleanError {
    fn from(error: LogError) -> CleanError {
        match error {
            LogError::Closed | LogError::Poisoned => CleanError::Cancelled,
            LogError::Io(error) => CleanError::Io(error),
            LogError::Stalled => CleanError::Io(io::Error::other(error)),
        }
    }
}

impl From<ReadError> for CleanError {
    fn from(error: ReadError) -> CleanError {
        match error {
            ReadError::Damaged(offset) => CleanError::Corrupt(offset..Offset(offset.0 + 1)),
            ReadError::Io(error) => CleanError::Io(error),
            ReadError::NotKnownYet | ReadError::OffsetOutOfRange { .. } => CleanError::Cancelled,
        }
    }
}
