//! The state of one log's write path: its unwritten bytes, and the writes, flushes and seals in progress.

use std::cell::{Cell, OnceCell, Ref, RefCell};
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::{Rc, Weak};

use crate::io::{Buffer, Instant, Io, Slice, prefetch};
use crate::log::io_watch::Operation;
use crate::log::journal::pins::Pin;
use crate::log::journal::policy::LogActivity;
use crate::log::memory::backlog::Backlog;
use crate::log::memory::staged::{Staged, StagedRead};
use crate::log::memory::tail::Tail;
use crate::log::segments::active::ActiveSegment;
use crate::log::segments::allocator::SegmentAllocator;
use crate::log::segments::segment::Segment;
use crate::log::state::LogState;
use crate::log::types::Offset;
use crate::log::write::load::LogLoad;

#[repr(C)]
pub(crate) struct Writer<I: Io> {
    pub(super) state: Rc<LogState<I>>,
    /// Whether the log's buffers survive the process.
    is_noted: bool,
    /// Buffers for the next copy into the tail.
    pub(super) reserved: RefCell<Vec<Buffer>>,
    pub(super) journaled: Journaled<I>,

    // An append to the journal uses none of the following.
    pub(super) allocator: Rc<SegmentAllocator<I>>,
    pub(super) tail: RefCell<Tail<I>>,
    pub(super) schedule: Schedule,
    pub(super) flush: Flush<I>,
    pub(super) seals: Seals<I>,
    pub(super) shortage: Shortage,
    pub(super) observer: OnceCell<Weak<dyn WriteBackObserver>>,
}

pub(crate) trait WriteBackObserver {
    /// All batches of the log have left the journal's buffers for the segment. It may be called in the middle of an append.
    fn write_back_began(self: Rc<Self>);
}

/// What the log has in the shard's journal.
pub(super) struct Journaled<I: Io> {
    /// The log's directory below the data directory. `None` if the log cannot use the journal.
    pub(super) name: Option<Box<str>>,
    pub(super) staged: RefCell<Staged<I>>,
    /// Oldest first. Only the last one may still be open.
    pub(super) pins: RefCell<VecDeque<Rc<Pin>>>,
    /// Where the batches of the open pin end, if there is one. An append then does not touch the pin.
    pub(super) open_pin_end: Cell<Option<Offset>>,
    /// The number of its newest entry, unless that has been voided.
    pub(super) last_entry: Cell<Option<u64>>,
    /// The end of its last batch that went straight to the segment.
    pub(super) bypassed_end: Cell<Offset>,
    pub(super) activity: LogActivity,
    /// A task waits for buffers to write the staged batches back.
    pub(super) awaits_buffers: Cell<bool>,
}

pub(super) struct Schedule {
    /// A task is about to look for the next write.
    pub(super) is_scheduled: Cell<bool>,
    pub(super) waits_for_turn: Cell<bool>,
    /// Until then a small write waits for more bytes.
    pub(super) gathers_until: Cell<Option<Instant>>,
    /// A task is allocating space.
    pub(super) is_extending: Cell<bool>,
    pub(super) load: LogLoad,
}

pub(super) struct Flush<I: Io> {
    /// Segments with completed writes that no flush has covered.
    pub(super) dirty: RefCell<Vec<Rc<ActiveSegment<I>>>>,
    pub(super) phase: Cell<FlushPhase>,
    pub(super) has_timer: Cell<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FlushPhase {
    Idle,
    /// The flush task is to start another round.
    Requested,
    Running,
}

pub(super) struct Seals<I: Io> {
    /// Closed segments that still have unwritten bytes, oldest first.
    pub(super) waiting: RefCell<VecDeque<Rc<ActiveSegment<I>>>>,
    /// Seals and repairs in progress.
    pub(super) running: Cell<usize>,
}

#[derive(Default)]
pub(super) struct Shortage {
    /// The first refusal since the last success.
    pub(super) since: Cell<Option<Instant>>,
    pub(super) is_retry_due: Cell<bool>,
}

impl<I: Io> Writer<I> {
    pub(crate) const HOT_BYTES: usize = std::mem::offset_of!(Self, allocator);

    /// `partial` is what the file holds of the block in which the log ends.
    pub(crate) fn new(
        state: Rc<LogState<I>>,
        allocator: Rc<SegmentAllocator<I>>,
        partial: Vec<u8>,
    ) -> Rc<Writer<I>> {
        let shared = &state.shared;
        let name = shared.name_of(&state.directory);
        let writer = Rc::new(Writer {
            allocator,
            is_noted: name.is_some(),
            tail: RefCell::new(Tail::new(partial, name)),
            reserved: RefCell::default(),
            journaled: Journaled {
                name: shared.journal.name_of(&state.directory),
                staged: RefCell::new(Staged::new()),
                pins: RefCell::default(),
                open_pin_end: Cell::new(None),
                bypassed_end: Cell::default(),
                last_entry: Cell::new(None),
                activity: LogActivity::default(),
                awaits_buffers: Cell::new(false),
            },
            schedule: Schedule {
                is_scheduled: Cell::new(false),
                waits_for_turn: Cell::new(false),
                gathers_until: Cell::new(None),
                is_extending: Cell::new(false),
                load: shared.load.of_log(),
            },
            flush: Flush {
                dirty: RefCell::default(),
                phase: Cell::new(FlushPhase::Idle),
                has_timer: Cell::new(false),
            },
            seals: Seals {
                waiting: RefCell::default(),
                running: Cell::new(0),
            },
            shortage: Shortage::default(),
            observer: OnceCell::new(),
            state,
        });
        writer.join_journal();
        writer
    }

    pub(crate) fn observe_write_backs(&self, observer: Weak<dyn WriteBackObserver>) {
        let is_first = self.observer.set(observer).is_ok();
        assert!(is_first, "the writer already has an observer");
    }

    /// Starts over after a truncation, before which everything was synced.
    pub(crate) fn reset(&self, partial: Vec<u8>) {
        let name = self.state.shared.name_of(&self.state.directory);
        self.tail.replace(Tail::new(partial, name));
        self.reserved.borrow_mut().clear();
        self.forget_segments();
    }

    /// No pending flush or seal may touch the files any more.
    pub(crate) fn forget_segments(&self) {
        self.flush.dirty.take();
        self.seals.waiting.take();
    }

    /// Adds the bytes of a range of the segment, as far as memory has them from its start on. If it has none, returns where the bytes in
    /// memory begin.
    pub(crate) fn slices(
        &self,
        segment: &Rc<Segment<I>>,
        range: Range<u64>,
        slices: &mut Vec<Slice>,
    ) -> Option<u64> {
        let (tail, staged) = (self.tail.borrow(), self.journaled.staged.borrow());
        let before = slices.len();
        tail.slices(segment, range.clone(), slices);
        let found: usize = slices[before..].iter().map(|slice| slice.len()).sum();
        staged.slices(segment, range.start + found as u64..range.end, slices);
        if slices.len() > before {
            return None;
        }
        tail.start_in(segment).or_else(|| staged.start_in(segment))
    }

    /// See [`Staged::read`].
    #[inline]
    pub(crate) fn read_staged(
        &self,
        offsets: Range<Offset>,
        bytes_max: usize,
    ) -> Option<StagedRead> {
        self.staged()
            .read(offsets, bytes_max, &self.state.shared.slice_lists)
    }

    #[inline]
    pub(crate) fn staged(&self) -> Ref<'_, Staged<I>> {
        self.journaled.staged.borrow()
    }

    #[inline]
    pub(crate) fn prefetch_queues(&self) {
        let journaled = &self.journaled;
        journaled.name.as_deref().inspect(|it| prefetch::value(*it));
        journaled.staged.borrow().prefetch_end();
    }

    /// Waits until nothing of this log is on its way to its files.
    pub(crate) async fn quiesce(self: &Rc<Self>) {
        let state = &self.state;
        let is_quiet = || {
            self.write_now();
            (self.journaled.staged.borrow().is_empty() || state.progress.is_poisoned())
                && !self.tail.borrow().is_unwritten()
                && !self.schedule.is_extending.get()
                && self.flush.phase.get() == FlushPhase::Idle
                && self.seals.running.get() == 0
        };
        state.until(is_quiet).await;
    }

    pub(crate) fn awaits_io(&self) -> bool {
        self.schedule.waits_for_turn.get() || self.state.io_watch.is_pending()
    }

    /// Whether a file operation that the log depends on makes no progress. Must be called at least once a second.
    pub(crate) fn is_io_hung(&self, now: Instant) -> bool {
        let shared = &self.state.shared;
        let completions = |kind| match kind {
            Operation::Read => shared.chunks.changed().generation(),
            Operation::Write | Operation::Flush | Operation::Allocate => shared.load.writes_ended(),
        };
        let is_queued = self.schedule.waits_for_turn.get();
        let is_hung = self.state.io_watch.is_hung(now, is_queued, completions);
        // Also without pins: its next append may have to wait for space.
        let uses_journal = self.journaled.name.is_some();
        shared.journal.is_hung(now) && uses_journal || is_hung
    }

    /// `None` where the log's buffers do not survive the process.
    pub(super) fn backlog(&self) -> Option<&Backlog> {
        self.state.shared.backlog().filter(|_| self.is_noted)
    }
}
