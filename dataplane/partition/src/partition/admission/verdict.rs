//! What every check of a batch returns when the batch does not pass.

use wire::ErrorCode;

/// A check that never waits returns only the error code.
pub enum Verdict<W> {
    /// The producer gets this error.
    Refuse(ErrorCode),
    /// Nothing was changed. The writer waits for this, and runs the checks again.
    Wait(W),
}

impl<W> From<ErrorCode> for Verdict<W> {
    fn from(error: ErrorCode) -> Self {
        Verdict::Refuse(error)
    }
}

pub enum LeaderChange {
    /// The partition is moving to another shard.
    Move,
    /// This broker was just elected, and has not begun its leader epoch.
    Election,
}

/// The log has no memory for the batch. `Partition::room` waits for some.
pub struct TailBuffer;
