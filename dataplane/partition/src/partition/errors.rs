//! What clients are told when a log refuses or fails.

use crate::log::{AppendError, ReadError};
use wire::ErrorCode;

/// What a producer is told when the log refuses a batch.
pub(super) fn append_error_code(error: &AppendError) -> ErrorCode {
    match error {
        // The produce handler waits for room instead.
        AppendError::Busy => ErrorCode::RequestTimedOut,
        AppendError::Poisoned | AppendError::Stalled | AppendError::Unreadable => {
            ErrorCode::KafkaStorageError
        }
        AppendError::Closed => ErrorCode::NotLeaderOrFollower,
        AppendError::TooLarge => ErrorCode::MessageTooLarge,
        AppendError::Invalid | AppendError::OutOfOrder => ErrorCode::InvalidRecord,
        AppendError::OutOfOrderSequence { .. } => ErrorCode::OutOfOrderSequenceNumber,
        AppendError::InvalidProducerEpoch { .. } => ErrorCode::InvalidProducerEpoch,
        AppendError::InsideTransaction => ErrorCode::InvalidTxnState,
        // librdkafka then aborts and takes a new epoch. An out-of-order error would be fatal.
        AppendError::ReusedSequence => ErrorCode::InvalidTxnState,
        // Retriable: there is room again when a transaction ends.
        AppendError::TooManyProducers => ErrorCode::NotEnoughReplicas,
    }
}

/// What a consumer is told when a read fails.
pub(super) fn read_error_code(error: &ReadError) -> ErrorCode {
    match error {
        ReadError::OffsetOutOfRange { .. } => ErrorCode::OffsetOutOfRange,
        ReadError::NotKnownYet => ErrorCode::OffsetNotAvailable,
        ReadError::Damaged(_) => ErrorCode::CorruptMessage,
        ReadError::Io(_) => ErrorCode::KafkaStorageError,
    }
}

/// The epoch check of Fetch, ListOffsets and OffsetForLeaderEpoch (KIP-320): -1 asks for none.
pub(super) fn check_leader_epoch(asked: i32, current: i32) -> Result<(), ErrorCode> {
    if asked == -1 || asked == current {
        Ok(())
    } else if asked < current {
        Err(ErrorCode::FencedLeaderEpoch)
    } else {
        Err(ErrorCode::UnknownLeaderEpoch)
    }
}
