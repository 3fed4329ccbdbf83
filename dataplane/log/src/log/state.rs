//! The state that the parts of one log share: its offsets, lifecycle, leader epochs and segments.

use std::cell::{Cell, RefCell};
use std::io;
use std::path::PathBuf;
use std::rc::Rc;

use crate::io::Io;
use crate::log::arrivals::Arrivals;
use crate::log::epochs::Epochs;
use crate::log::io_watch::IoWatch;
use crate::log::limits::SHORTAGE_RETRY_MS;
use crate::log::progress::{LogOffsets, LogOwner, Progress, Supply};
use crate::log::segments::segment::Segment;
use crate::log::segments::set::SegmentSet;
use crate::log::shared::LogShared;
use crate::log::types::{AppendError, LogConfig, LogError, WaitError, is_shortage};
use crate::task::event::Event;
use crate::task::lock::Lock;

/// A failed log is poisoned in any of these states: see [`Progress`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lifecycle {
    Open,
    Truncating,
    /// It was closed during a truncation, which runs to its end first.
    TruncatingClosed,
    Closed,
    /// Its files are removed, or belong to another log.
    Deleted,
}

#[repr(C)]
pub(crate) struct LogState<I: Io> {
    pub(crate) io: I,
    pub(crate) shared: Rc<LogShared>,
    pub(crate) owner: Rc<dyn LogOwner>,
    pub(crate) lifecycle: Cell<Lifecycle>,
    /// Notified whenever an operation completes or the lifecycle changes.
    pub(crate) changed: Event,
    pub(crate) progress: Progress,
    pub(crate) config: Cell<LogConfig>,
    pub(crate) epochs: RefCell<Epochs>,
    pub(crate) segments: SegmentSet<I>,

    // An append to the journal uses none of the following.
    pub(crate) directory: PathBuf,
    pub(crate) arrivals: RefCell<Arrivals>,
    pub(crate) io_watch: IoWatch,
    /// Held by the one task that replaces a small file of the partition, or removes files.
    pub(crate) file_lock: Lock,
}

impl<I: Io> LogState<I> {
    pub(crate) const HOT_BYTES: usize =
        std::mem::offset_of!(Self, segments) + SegmentSet::<I>::HOT_BYTES;

    pub(crate) fn is_closed(&self) -> bool {
        !matches!(
            self.lifecycle.get(),
            Lifecycle::Open | Lifecycle::Truncating
        )
    }

    pub(crate) fn is_truncating(&self) -> bool {
        matches!(
            self.lifecycle.get(),
            Lifecycle::Truncating | Lifecycle::TruncatingClosed
        )
    }

    /// Checks that offsets, epochs and segments agree. It walks them all, so only builds with debug
    /// assertions do it.
    pub(crate) fn assert_invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }
        let progress = &self.progress;
        let end = progress.log_end();
        let visible = [progress.log_start(), progress.high_watermark(), end];
        assert!(
            visible.is_sorted(),
            "start, high watermark, end: {visible:?}"
        );
        let stored = [progress.synced(), progress.flushed(), progress.kept(), end];
        assert!(stored.is_sorted(), "synced, flushed, kept, end: {stored:?}");
        let epochs = self.epochs.borrow();
        let epochs = epochs.entries();
        assert!(
            epochs.is_sorted_by(|a, b| a.epoch < b.epoch && a.start <= b.start),
            "leader epochs are out of order: {epochs:?}"
        );
        assert!(
            epochs.last().is_none_or(|last| last.start <= end),
            "a leader epoch starts after the log end offset {end}: {epochs:?}"
        );
        let is_ordered = self
            .segments
            .with_live(|live| live.iter().is_sorted_by_key(|it| it.base));
        assert!(is_ordered, "segments must be in offset order");
    }

    /// When the segment's retention starts: at its newest record, or at a later arrival.
    pub(crate) fn retained_since_ms(&self, segment: &Segment<I>) -> Option<i64> {
        let arrivals = self.arrivals.borrow();
        (segment.newest_ms()).max(arrivals.latest(segment.base..segment.next.get()))
    }

    pub(crate) async fn truncation_ended(&self) {
        self.until(|| !self.is_truncating()).await;
    }

    pub(crate) fn is_stalled(&self) -> bool {
        self.progress.supply() == Supply::Stalled
    }

    pub(crate) fn is_deleted(&self) -> bool {
        self.lifecycle.get() == Lifecycle::Deleted
    }

    /// Appends fail from now on, and parked fetches look again.
    pub(crate) fn close(&self) {
        self.lifecycle.set(match self.lifecycle.get() {
            Lifecycle::Open => Lifecycle::Closed,
            Lifecycle::Truncating => Lifecycle::TruncatingClosed,
            closed => closed,
        });
        // A shortage poisons a closed log, so that nobody waits for it.
        self.progress.go_on();
        self.changed.notify();
        self.owner.hindered();
    }

    pub(crate) fn end_truncation(&self) {
        self.lifecycle.set(match self.lifecycle.get() {
            Lifecycle::Truncating => Lifecycle::Open,
            Lifecycle::TruncatingClosed => Lifecycle::Closed,
            other => other,
        });
    }

    pub(crate) fn may_append(&self) -> Result<(), AppendError> {
        if self.progress.is_poisoned() {
            return Err(AppendError::Poisoned);
        }
        if self.lifecycle.get() != Lifecycle::Open {
            return Err(AppendError::Closed);
        }
        if self.progress.supply() == Supply::Stalled || self.shared.refuses_appends() {
            return Err(AppendError::Stalled);
        }
        Ok(())
    }

    pub(crate) fn check_not_poisoned(&self) -> Result<(), LogError> {
        match self.progress.is_poisoned() {
            true => Err(LogError::Poisoned),
            false => Ok(()),
        }
    }

    /// An error if the log is poisoned, or its supply is as bad as `given_up_at`.
    pub(crate) fn may_be_reached(&self, given_up_at: Supply) -> Result<(), WaitError> {
        if self.progress.is_poisoned() {
            return Err(WaitError::Poisoned);
        }
        if self.progress.supply() >= given_up_at {
            return Err(WaitError::Stalled);
        }
        Ok(())
    }

    /// Lets the owner recompute the high watermark, except during a truncation.
    pub(crate) fn tell_owner(&self) {
        if self.is_truncating() {
            return;
        }
        let progress = &self.progress;
        let high_watermark = self.owner.advanced(LogOffsets {
            kept: progress.kept(),
            flushed: progress.flushed(),
            write_caching: self.config.get().write_caching,
            high_watermark: progress.high_watermark(),
        });
        progress.set_high_watermark(high_watermark);
    }

    /// Checks `is_done` again after every change.
    pub(crate) async fn until(&self, is_done: impl Fn() -> bool) {
        loop {
            let generation = self.changed.generation();
            if is_done() {
                return;
            }
            self.changed.changed_since(generation).await;
        }
    }

    /// As [`LogState::until`], but fails if the log is poisoned or stalled first.
    pub(crate) async fn wait_until(&self, is_done: impl Fn() -> bool) -> Result<(), WaitError> {
        loop {
            let generation = self.changed.generation();
            if is_done() {
                return Ok(());
            }
            self.may_be_reached(Supply::Stalled)?;
            self.changed.changed_since(generation).await;
        }
    }

    /// Repeats an idempotent step while it fails for a shortage, until the log is closed.
    pub(crate) async fn despite_shortage<T>(
        &self,
        step: impl AsyncFn() -> io::Result<T>,
    ) -> io::Result<T> {
        loop {
            match step().await {
                Err(error) if is_shortage(&error) && !self.is_closed() => {
                    self.pause_for_shortage().await;
                }
                result => return result,
            }
        }
    }

    pub(crate) async fn pause_for_shortage(&self) {
        let retry = self.io.now().after_ms(SHORTAGE_RETRY_MS);
        self.io.sleep_until(retry).await;
    }
}
