//! The cleaner's part of one log.

use std::cell::{Cell, RefCell};

use crate::io::Instant;
use crate::log::cleaner::types::CleanError;
use crate::log::format::cleaner_state::CleanerState;
use crate::log::types::Offset;

#[derive(Default)]
pub(crate) struct CleanerStatus {
    /// The stored state, except that the floors may be higher.
    pub(crate) state: RefCell<CleanerState>,
    /// A job has the closed segments. Retention skips the log; truncation and closing cancel the job and wait for it.
    pub(crate) is_running: Cell<bool>,
    pub(super) bytes_per_second: Cell<u64>,
    /// `None` before the first pass, and after one whose map was too small.
    pub(super) last_mapping: Cell<Option<Mapping>>,
    /// How far the leader has cleaned. A follower catches up with it, whatever its dirty ratio.
    pub(super) leader_cleaned: Cell<Offset>,
    /// As a leader: how far all assigned replicas have cleaned. Unlike the floor, it falls when a replica is added.
    pub(super) replicas_cleaned: Cell<Option<Offset>>,
    /// The first commit marker that the last pass kept although its records are gone.
    pub(super) first_obsolete_marker: Cell<Option<Offset>>,
    /// While there are holds, the tombstones and markers from `held_from` on stay.
    pub(super) holds: Cell<usize>,
    pub(super) held_from: Cell<Offset>,
    pub(super) repair: RepairExchange,
    pub(super) future_pass: Cell<Option<FuturePass>>,
}

/// A pass whose stored time was in the future, and when that was first seen.
#[derive(Clone, Copy)]
pub(super) struct FuturePass {
    pub(super) pass: (Offset, i64),
    pub(super) seen: Instant,
}

/// How many keys a pass found in how many offsets.
#[derive(Clone, Copy)]
pub(super) struct Mapping {
    pub(super) keys: u64,
    pub(super) records: u64,
}

/// Keeps the tombstones whose values the log still had when it was taken, until it is dropped.
#[must_use]
pub struct TombstoneHold<'a> {
    status: &'a CleanerStatus,
}

impl Drop for TombstoneHold<'_> {
    fn drop(&mut self) {
        self.status.holds.update(|it| it - 1);
    }
}

/// Between a rebuild and the stream from the leader.
#[derive(Default)]
pub(super) struct RepairExchange {
    /// The offset that the leader is to be asked for next.
    pub(super) request: Cell<Option<Offset>>,
    pub(super) is_waiting: Cell<bool>,
    pub(super) response: RefCell<Option<Vec<u8>>>,
    /// Why the last rebuild failed, until that is reported.
    pub(super) error: Cell<Option<CleanError>>,
}

impl CleanerStatus {
    pub(crate) fn new(state: CleanerState) -> CleanerStatus {
        CleanerStatus {
            state: RefCell::new(state),
            ..CleanerStatus::default()
        }
    }

    /// As a follower: the transactional batches below this offset have survived a pass, here or before they were copied, so they are
    /// committed.
    pub(crate) fn decided_end(&self) -> Offset {
        let state = self.state.borrow();
        self.leader_cleaned
            .get()
            .min(state.floor)
            .min(state.accepted_floor)
    }

    pub(super) fn hold_tombstones(&self) -> TombstoneHold<'_> {
        let cleaned = self.state.borrow().cleaned;
        self.held_from.set(self.removable_end(cleaned));
        self.holds.update(|it| it + 1);
        TombstoneHold { status: self }
    }

    /// Lowers `end` to where a hold begins.
    pub(super) fn removable_end(&self, end: Offset) -> Offset {
        match self.holds.get() {
            0 => end,
            _ => end.min(self.held_from.get()),
        }
    }

    pub(crate) fn planned_end(&self) -> Offset {
        self.state.borrow().planned_end
    }
}
