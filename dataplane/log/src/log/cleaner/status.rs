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
    /// The floor before it was last lowered.
    pub(super) earlier_floor: Cell<Offset>,
    /// How far tombstones may have been removed when the stored state was last read again.
    pub(super) removed_before_reload: Cell<Offset>,
    pub(super) hold: Cell<Option<TombstoneHold>>,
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

/// The tombstones and commit markers from `from` on stay until this time.
#[derive(Clone, Copy)]
pub(super) struct TombstoneHold {
    pub(super) from: Offset,
    pub(super) until: Instant,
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

    /// No replica has removed a tombstone of this log from here on.
    pub(super) fn highest_floor(&self) -> Offset {
        self.state.borrow().floor.max(self.earlier_floor.get())
    }

    /// Lowers `end` to where a hold begins.
    pub(super) fn removable_end(&self, end: Offset, now: Instant) -> Offset {
        self.current_hold(now).map_or(end, |it| end.min(it.from))
    }

    pub(super) fn current_hold(&self, now: Instant) -> Option<TombstoneHold> {
        self.hold.get().filter(|it| now < it.until)
    }

    pub(crate) fn planned_end(&self) -> Offset {
        self.state.borrow().planned_end
    }
}
