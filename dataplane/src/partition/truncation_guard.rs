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

/// What the guard knows, and in which leader epoch.
#[derive(Default)]
pub(super) struct TruncationGuard(pub(super) Cell<Option<(LeaderEpoch, GuardState)>>);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum GuardState {
    Asking,
    Granted,
    Denied { since: Instant },
}
