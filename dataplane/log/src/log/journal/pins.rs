//! Which journal entries the segments still need, and which log is written back next.
//!
//! Logs are written back oldest first, at a steady rate: all that wait get their turn while three quarters of the journal are filled. Their
//! writes are then as large as the journal allows, and they do not all fall due at once.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::rc::{Rc, Weak};

use crate::io::Instant;
use crate::log::limits::{WRITE_BACK_AGED_APART_MS, WRITE_BACKS_CALM_MAX, WRITE_BACKS_MAX};
use crate::log::types::Offset;

/// A log as the journal knows it.
pub(crate) trait JournalUser {
    /// Prefetches what [`JournalUser::entry_is_durable`] uses. The second step follows pointers that the first has loaded.
    fn prefetch_state(&self);
    fn prefetch_owner(&self);

    fn entry_is_durable(&self, offsets: Range<Offset>);

    /// The log must write its staged batches to the segment, and then release its pins or mark them as stuck.
    fn start_write_back(self: Rc<Self>);

    fn journal_failed(self: Rc<Self>, error: &io::Error);
}

/// Keeps the journal's space from one entry on, until a log has synced its segment up to an offset.
pub(crate) struct Pin {
    user: Weak<dyn JournalUser>,
    entry: u64,
    /// The journal's head when the pin was made.
    head: u64,
    /// When it is written back at the latest.
    due: Instant,
    /// `None` while it is open, and covers every further batch of its log.
    end: Cell<Option<Offset>>,
    phase: Cell<Phase>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Waiting,
    Writing,
    /// Its log has failed or is short of disk space.
    Stuck,
    Released,
}

impl Pin {
    /// Whether the segment, which is synced up to this offset, no longer needs it.
    pub(crate) fn is_covered_by(&self, synced: Offset) -> bool {
        self.end.get().unwrap_or(Offset(i64::MAX)) <= synced
    }

    /// Its batches, which end at this offset, are leaving the journal's buffers. Later ones need another pin.
    pub(crate) fn close(&self, end: Offset) {
        assert!(!self.is_closed(), "a pin is closed only once");
        self.end.set(Some(end));
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.end.get().is_some()
    }
}

#[derive(Default)]
pub(super) struct Pins {
    /// Oldest first. The first one is not released.
    all: VecDeque<Rc<Pin>>,
    /// Those whose write-back the journal has not asked for.
    waiting: VecDeque<Rc<Pin>>,
    writing: usize,
    /// Write-backs that are due.
    credit: f64,
    next_aged: Instant,
    /// The logs with an earlier entry do not wait for their turn.
    hurried_before: u64,
}

impl Pins {
    pub(super) fn add(
        &mut self,
        user: Weak<dyn JournalUser>,
        entry: u64,
        head: u64,
        due: Instant,
    ) -> Rc<Pin> {
        assert!(
            self.all.back().is_none_or(|last| last.entry < entry),
            "pins must be in the order of their entries"
        );
        let pin = Rc::new(Pin {
            user,
            entry,
            head,
            due,
            end: Cell::new(None),
            phase: Cell::new(Phase::Waiting),
        });
        self.all.push_back(Rc::clone(&pin));
        self.waiting.push_back(Rc::clone(&pin));
        pin
    }

    pub(super) fn release(&mut self, pin: &Pin) {
        self.set_phase(pin, Phase::Released);
        while (self.all.front()).is_some_and(|first| first.phase.get() == Phase::Released) {
            self.all.pop_front();
        }
        while (self.waiting.front()).is_some_and(|first| first.phase.get() == Phase::Released) {
            self.waiting.pop_front();
        }
    }

    pub(super) fn mark_stuck(&mut self, pin: &Pin) {
        self.set_phase(pin, Phase::Stuck);
    }

    fn set_phase(&mut self, pin: &Pin, phase: Phase) {
        assert!(
            pin.phase.get() != Phase::Released,
            "a released pin must not be used"
        );
        self.writing += usize::from(phase == Phase::Writing);
        self.writing -= usize::from(pin.phase.replace(phase) == Phase::Writing);
    }

    /// The oldest entry that a segment still needs.
    pub(super) fn first_entry(&self) -> Option<u64> {
        self.all.front().map(|pin| pin.entry)
    }

    /// Whether waiting for space is of no use for now.
    pub(super) fn is_stuck(&self) -> bool {
        self.all
            .front()
            .is_some_and(|pin| pin.phase.get() == Phase::Stuck)
    }

    /// About how many logs wait for their write-back.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// This fraction of the space for batches was filled.
    pub(super) fn note_filled(&mut self, fraction: f64) {
        let waiting = self.waiting.len() as f64;
        self.credit = waiting.min(self.credit + waiting * fraction / 0.75);
    }

    pub(super) fn hurry_before(&mut self, entry: u64) {
        self.hurried_before = entry;
    }

    /// Whether the steady rate lets another write-back begin.
    pub(super) fn has_turn(&self) -> bool {
        self.credit >= 1.0 && self.writing < WRITE_BACKS_CALM_MAX
    }

    /// The next log to write back. A pin that was made before the journal's head reached `urgent_before` cannot wait for its turn.
    pub(super) fn next_due(
        &mut self,
        urgent_before: u64,
        now: Instant,
    ) -> Option<Rc<dyn JournalUser>> {
        loop {
            let pin = self.waiting.front()?;
            if pin.phase.get() != Phase::Released {
                let is_urgent = pin.head < urgent_before && self.writing < WRITE_BACKS_MAX
                    || pin.entry < self.hurried_before && self.writing < WRITE_BACKS_CALM_MAX;
                if !is_urgent && !self.has_turn() && self.aged_at().is_none_or(|due| now < due) {
                    return None;
                }
                self.next_aged = now.after_ms(WRITE_BACK_AGED_APART_MS);
            }
            self.credit = (self.credit - 1.0).max(0.0);
            let pin = self.waiting.pop_front()?;
            match (pin.phase.get(), pin.user.upgrade()) {
                (Phase::Released, _) => {}
                (_, None) => self.mark_stuck(&pin),
                (_, Some(user)) => {
                    self.set_phase(&pin, Phase::Writing);
                    return Some(user);
                }
            }
        }
    }

    /// When the next write-back falls due by its age, unless one is in flight.
    pub(super) fn aged_at(&self) -> Option<Instant> {
        let oldest = self.waiting.front().filter(|_| self.writing == 0)?;
        Some(oldest.due.max(self.next_aged))
    }
}
