//! The state of the guard that keeps a follower from truncating committed records. `follower_log.rs` drives it.

use std::cell::Cell;

use control_api::ids::LeaderEpoch;
use control_api::replica_health::LogPosition;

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
    pub(super) cap: Cell<Option<WatermarkCap>>,
}

/// What the broker's checkpoint lists for a replica that is about to truncate below its high watermark.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct WatermarkCap {
    pub(super) leader_epoch: LeaderEpoch,
    pub(crate) committed: LogPosition,
    pub(crate) is_stored: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum GuardState {
    Asking,
    Granted,
    Denied { since: Instant },
}
