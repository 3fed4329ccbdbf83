//! The log's vocabulary: offsets, settings, and what can go wrong.

use std::fmt;
use std::io::{self, ErrorKind};

use config_tables::topic_config::CompactionConfig;
use control_api::ids::LeaderEpoch;
use wire::BatchHeader;

use crate::io::Instant;

/// A word of a buffer's notes. The test of their ordering puts loom's in its place.
pub(crate) type Note = std::sync::atomic::AtomicU64;

/// A record's place in its partition, counted from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Offset(pub i64);

impl fmt::Display for Offset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A topic's settings as far as the log acts on them; the names are those of the topic's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogConfig {
    pub segment_bytes: u64,
    pub segment_ms: i64,
    pub segment_jitter_ms: i64,
    /// -1: no limit.
    pub retention_ms: i64,
    /// -1: no limit.
    pub retention_bytes: i64,
    pub index_interval_bytes: u32,
    /// Whether `acks=all` answers before the flush (`write.caching`).
    pub write_caching: bool,
    pub flush_ms: u64,
    pub flush_messages: u64,
    pub max_message_bytes: usize,
    /// `message.timestamp.type=LogAppendTime`.
    pub log_append_time: bool,
    /// `producer.id.expiration.ms`.
    pub producer_expiration_ms: i64,
    /// `None` unless `cleanup.policy` includes `compact`.
    pub compaction: Option<CompactionConfig>,
    /// The retention limits are the local ones, and apply only below [`super::Log::set_uploaded_end`].
    pub is_tiered: bool,
    /// It may have batches without records although it is not compacted: those of a mirror's source,
    /// or those for the offsets of another log of its name.
    pub has_fillers: bool,
    /// For opening only: an earlier process had flushed everything before this offset, so a bad batch there is corrupt, not torn.
    pub flushed_before: Offset,
    /// For opening only: an earlier process had this log, so a missing directory means lost records.
    pub existed_before: bool,
    /// For opening only: no other replica can supply lost records, so the log continues after a gap.
    pub is_sole_replica: bool,
    /// Recovery may leave a corrupt range in place, for another replica to repair.
    pub skips_corruption: bool,
}

impl LogConfig {
    /// The age at which an append rolls the active segment. Only closed segments are cleaned.
    pub(crate) fn roll_ms(&self) -> i64 {
        let max_lag_ms = self.compaction.and_then(|it| it.max_lag_ms.try_into().ok());
        self.segment_ms.min(max_lag_ms.unwrap_or(i64::MAX))
    }
}

impl Default for LogConfig {
    fn default() -> LogConfig {
        const WEEK_MS: i64 = 7 * 24 * 3_600_000;
        LogConfig {
            segment_bytes: 1 << 30,
            segment_ms: WEEK_MS,
            segment_jitter_ms: 0,
            retention_ms: WEEK_MS,
            retention_bytes: -1,
            index_interval_bytes: 4096,
            write_caching: false,
            flush_ms: 100,
            flush_messages: u64::MAX,
            max_message_bytes: 1_048_588,
            log_append_time: false,
            producer_expiration_ms: 24 * 3_600_000,
            compaction: None,
            is_tiered: false,
            has_fillers: false,
            flushed_before: Offset(0),
            existed_before: false,
            is_sole_replica: false,
            skips_corruption: false,
        }
    }
}

/// What the sender of a batch waits for, in a topic without `write.caching`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acknowledgement {
    /// The batch may reach [`Level::Kept`] before it is written. That takes a check that the memory survives the process.
    FromMemory,
    /// The batch reaches that level with its flush.
    AfterFlush,
    /// The same, and its replication and its journal write may wait until this time.
    Delayed(Instant),
}

/// How safe a record is on this broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// It survives the end of this process: its write has completed, or its memory survives too.
    Kept,
    /// Stable storage has it: it survives the loss of power.
    Flushed,
    /// The log's owner lets consumers see it: it is as safe as the owner asks, on other brokers too.
    Visible,
    /// Visible, and flushed on this broker (`flush.messages`).
    FlushedAndVisible,
}

impl Level {
    pub fn needs_followers(self) -> bool {
        matches!(self, Level::Visible | Level::FlushedAndVisible)
    }
}

/// How far a reader may see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bound {
    HighWatermark,
    /// Only the batches that start below this offset, and below the high watermark.
    Below(Offset),
    LogEnd,
}

/// Where an accepted batch stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    pub base_offset: Offset,
    /// One past the batch's last offset: what [`super::Log::wait`] takes.
    pub next_offset: Offset,
    /// In which it was appended: an offset alone may belong to another batch later.
    pub leader_epoch: LeaderEpoch,
    /// The broker's time when the topic says LogAppendTime, else -1.
    pub log_append_time_ms: i64,
    /// The batch had been appended before (KIP-98), and these are its offsets of then.
    pub duplicate: bool,
    /// So long ago that nobody knows them any more: it ends somewhere before `base_offset`, which is `next_offset` then.
    pub forgotten: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    #[error("the write buffer is full, or the log is looking for the batch; retry later")]
    Busy,
    #[error("the batch may be a retry, and the log cannot be read to find out")]
    Unreadable,
    #[error("the log is offline after an I/O error")]
    Poisoned,
    #[error("the log is stalled: out of disk space, memory or file descriptors")]
    Stalled,
    #[error("the log is closed, or this broker is not the leader")]
    Closed,
    #[error("the batch exceeds the maximum batch size")]
    TooLarge,
    #[error("the batch has no records or an invalid length")]
    Invalid,
    #[error("the batch's offset or leader epoch is out of order")]
    OutOfOrder,
    #[error("out-of-order sequence number {found}, expected {expected}")]
    OutOfOrderSequence { expected: i32, found: i32 },
    #[error("the batch has the sequence numbers of a batch from an ended transaction")]
    ReusedSequence,
    #[error("producer epoch {found} is older than {current}")]
    InvalidProducerEpoch { current: i16, found: i16 },
    #[error("the producer has an open transaction, and the batch is not transactional")]
    InsideTransaction,
    #[error("the partition has too many open transactions")]
    TooManyProducers,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WaitError {
    #[error("the log is offline after an I/O error")]
    Poisoned,
    #[error("the log is stalled: out of disk space, memory or file descriptors")]
    Stalled,
    #[error("the leader epoch changed")]
    LeaderEpochChanged,
    #[error("not enough in-sync replicas")]
    TooFewReplicas,
}

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("offset {from} is out of range ({log_start} to {log_end})")]
    OffsetOutOfRange {
        from: Offset,
        log_start: Offset,
        log_end: Offset,
    },
    /// A new leader does not know yet how far its followers have come (KIP-207), or its log is still being cut.
    #[error("the high watermark is not known yet")]
    NotKnownYet,
    #[error("the batch at offset {0} is corrupt")]
    Damaged(Offset),
    #[error("cannot read a segment: {0}")]
    Io(#[from] io::Error),
}

/// Opening, closing, flushing and deleting.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("the log is offline after an I/O error")]
    Poisoned,
    #[error("the log is stalled: out of disk space, memory or file descriptors")]
    Stalled,
    #[error("the log is closed")]
    Closed,
    #[error("{0}")]
    Io(#[from] io::Error),
}

impl From<WaitError> for LogError {
    fn from(error: WaitError) -> LogError {
        match error {
            WaitError::Poisoned => LogError::Poisoned,
            // Whoever leads, the log waits for itself alone.
            WaitError::Stalled | WaitError::LeaderEpochChanged | WaitError::TooFewReplicas => {
                LogError::Stalled
            }
        }
    }
}

/// Rounded down to whole blocks.
pub(crate) fn block_floor(position: u64) -> u64 {
    position - position % crate::io::BLOCK_BYTES as u64
}

/// Rounded up to whole blocks.
pub(crate) fn block_ceil(position: u64) -> u64 {
    position.next_multiple_of(crate::io::BLOCK_BYTES as u64)
}

/// The place between two batches of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Boundary {
    pub(crate) position: u64,
    /// No batch before it has this offset, and no batch after it has a lower one.
    pub(crate) offset: Offset,
}

impl Boundary {
    /// The end of a batch of `bytes` bytes that starts here.
    pub(crate) fn after(self, header: &BatchHeader, bytes: u64) -> Boundary {
        Boundary {
            position: self.position + bytes,
            offset: Offset(header.last_offset().saturating_add(1)),
        }
    }
}

/// ENFILE and EMFILE of Linux, which have no name in the standard library.
const DESCRIPTORS_USED_UP: [i32; 2] = [23, 24];

/// Whether an operation was refused because the system is short of something that may come back.
pub fn is_shortage(error: &io::Error) -> bool {
    let passes = matches!(
        error.kind(),
        ErrorKind::StorageFull
            | ErrorKind::QuotaExceeded
            | ErrorKind::OutOfMemory
            | ErrorKind::WouldBlock
    );
    let code = error.raw_os_error();
    passes || code.is_some_and(|code| DESCRIPTORS_USED_UP.contains(&code))
}

/// An error that no later attempt makes good, whatever its cause.
pub(crate) fn never_passes(error: io::Error) -> io::Error {
    io::Error::other(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_comes_back_is_told_from_what_is_broken() {
        // EAGAIN, ENOMEM, ENFILE, EMFILE, ENOSPC, EDQUOT.
        for code in [11, 12, 23, 24, 28, 122] {
            assert!(is_shortage(&io::Error::from_raw_os_error(code)), "{code}");
            let final_error = never_passes(io::Error::from_raw_os_error(code));
            assert!(!is_shortage(&final_error), "{code}");
        }
        // EIO, ENOENT, EBADF, EROFS, EFBIG.
        for code in [5, 2, 9, 30, 27] {
            assert!(!is_shortage(&io::Error::from_raw_os_error(code)), "{code}");
        }
        assert!(!is_shortage(&ErrorKind::WriteZero.into()));
    }
}
