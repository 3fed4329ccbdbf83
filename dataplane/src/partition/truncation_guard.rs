//! The state of the guard that keeps a follower from truncating committed records. `follower_log.rs` drives it.

use std::cell::Cell;

use control_api::ids::LeaderEpoch;

use crate::io::Instant;

/// Whether a truncation may go ahead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    Granted,
    /// The controllers have not answered yet.
    Pending,
    Denied,
}

#[derive(Default)]
pub(super) struct TruncationGuard {
    /// What the guard knows, and in which leader epoch.
    pub(super) state: Cell<Option<(LeaderEpoch, GuardState)>>,
    /// The last unclean election that the controllers named.
    pub(super) unclean_epoch: Cell<Option<LeaderEpoch>>,
    pub(super) withdrawal: Cell<Option<(LeaderEpoch, Withdrawal)>>,
}

/// The removal of a replica's high watermark from the broker's checkpoint, before a truncation below it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Withdrawal {
    Requested,
    Done,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum GuardState {
    Asking,
    Granted,
    Denied { since: Instant },
}
