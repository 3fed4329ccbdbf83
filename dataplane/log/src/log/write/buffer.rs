//! Finds memory for a batch and copies it there: into the shard's journal, or into the log's tail.

use std::cell::RefCell;
use std::iter;
use std::ops::Range;
use std::rc::{Rc, Weak};

use wire::BATCH_HEADER_BYTES;

use crate::io::{BLOCK_BYTES, Buffer, BufferLoan, Io};
use crate::log::journal::policy::Route;
use crate::log::limits::{BATCH_BYTES_MAX, UNWRITTEN_BUFFERS_MAX};
use crate::log::memory::backlog::Keeper;
use crate::log::memory::cache::{Eviction, TailOwner};
use crate::log::segments::active::ActiveSegment;
use crate::log::types::{Acknowledgement, AppendError, Offset};
use crate::log::write::writer::Writer;
use crate::task::pace::give_way;
use crate::task::select;

impl<I: Io> Writer<I> {
    /// Copies a batch to the end of the log, into a new segment if it `rolls`, and schedules its write. Returns its segment.
    /// After [`AppendError::Busy`] the batch is not in the log.
    #[inline]
    pub(crate) fn append<'a>(
        self: &Rc<Self>,
        parts: impl Iterator<Item = &'a [u8]>,
        bytes: usize,
        next_offset: Offset,
        rolls: bool,
        acknowledgement: Acknowledgement,
    ) -> Result<Rc<ActiveSegment<I>>, AppendError> {
        let state = &*self.state;
        if self.awaits_allocation() {
            return Err(AppendError::Busy);
        }
        let rolls =
            rolls || state.segments.active().bytes() > state.shared.disk.segment_bytes_max();
        let is_from_memory = acknowledgement == Acknowledgement::FromMemory;
        let skips_flush = is_from_memory || state.config.get().write_caching;
        self.journaled.activity.set_skips_flush(skips_flush);
        let route = self.route(bytes);
        let has_memory = match route {
            Route::Segment => self.reserve_in_tail(bytes, rolls),
            Route::Journal => self.reserve_in_journal(bytes),
            Route::Wait => false,
        };
        if !has_memory {
            self.reserved.borrow_mut().clear();
            return Err(AppendError::Busy);
        }

        let segment = if rolls {
            self.roll()
        } else {
            state.segments.active()
        };
        let offsets = state.progress.log_end()..next_offset;
        state.progress.appended(next_offset);
        state.owner.appended();
        state.shared.count(|counts| {
            counts.appended_bytes += bytes as u64;
            counts.copied_bytes += bytes as u64;
        });
        self.note_activity(bytes, &offsets);
        self.count_unallocated(&segment, segment.bytes() + bytes as u64);
        if route == Route::Journal {
            let is_kept = self.keep(&offsets, bytes, acknowledgement);
            let deadline = match acknowledgement {
                Acknowledgement::Delayed(deadline) => Some(deadline),
                Acknowledgement::FromMemory | Acknowledgement::AfterFlush => {
                    self.journal_deadline(next_offset, is_kept)
                }
            };
            self.stage(&segment, parts, bytes, offsets, deadline);
            self.allocate_early(&segment);
        } else {
            self.copy_to_tail(&segment, parts, next_offset);
            self.journaled.bypassed_end.set(next_offset);
            self.keep(&offsets, bytes, acknowledgement);
            self.schedule_write();
        }
        self.reserved.borrow_mut().clear();
        if rolls {
            self.write_back_after_roll();
        }
        Ok(segment)
    }

    /// Waits until there may be memory for a batch of `bytes` bytes, or until the log takes no more batches.
    pub(crate) async fn room(self: &Rc<Self>, bytes: usize) {
        // Callers try again at once, and buffers come back only while other tasks run.
        give_way().await;
        let (state, bytes) = (&*self.state, bytes.min(BATCH_BYTES_MAX));
        let has_stopped = || state.may_append().is_err();
        if self.awaits_allocation() {
            let is_allocated = state.until(|| {
                self.write_now();
                has_stopped() || !self.awaits_allocation()
            });
            return self.unless_starved(is_allocated).await;
        }
        if self.route(bytes) == Route::Wait {
            state.shared.count(|counts| counts.journal_waits += 1);
            let has_space = state
                .shared
                .journal
                .until(|| self.route(bytes) != Route::Wait);
            return self
                .unless_starved(select::either(has_space, state.until(has_stopped)))
                .await;
        }
        if self.route(bytes) == Route::Journal {
            return self
                .unless_starved(
                    self.await_buffers(|| has_stopped() || self.reserve_in_journal(bytes)),
                )
                .await;
        }
        if !self.journaled.staged.borrow().is_empty() {
            self.unless_starved(self.await_buffers(|| has_stopped() || self.drain_staged()))
                .await;
        }
        state
            .until(|| has_stopped() || !self.is_backlogged(bytes))
            .await;
        // A roll may need one buffer more than the rest of the active one saves; without one, the log's last block may need it.
        let is_reserved =
            || self.reserve(bytes, None) && self.reserve(bytes, Some(&state.segments.active()));
        self.unless_starved(self.await_buffers(|| has_stopped() || is_reserved()))
            .await;
    }

    /// Waits for a resource that other logs hold, or until the shard refuses appends.
    async fn unless_starved(&self, wait: impl Future<Output = ()>) {
        let starvation = &self.state.shared.starvation;
        let has_stopped = || self.state.may_append().is_err();
        if select::first(wait, starvation.wait(has_stopped)).await && !has_stopped() {
            starvation.note_served();
        }
    }

    /// Whether the log must get disk space for the batches that it has before it accepts more.
    #[inline]
    fn awaits_allocation(&self) -> bool {
        let state = &*self.state;
        state.shared.disk.is_overcommitted() && state.segments.active().unallocated.bytes() > 0
    }

    /// Collects free buffers until `is_enough`, and returns them to the pool for a caller that takes them before any other task runs.
    pub(super) async fn await_buffers(&self, is_enough: impl Fn() -> bool) {
        let state = &*self.state;
        let _guard = state.shared.tails.gathering.lock().await;
        let _returned = ReturnOnDrop(&self.reserved);
        loop {
            let generation = state.changed.generation();
            if is_enough() {
                return;
            }
            let freed = async { Some(state.io.wait_buffer().await) };
            let changed = async {
                state.changed.changed_since(generation).await;
                None
            };
            let buffer = select::either(freed, changed).await;
            self.reserved.borrow_mut().extend(buffer);
        }
    }

    #[inline]
    fn reserve_in_tail(self: &Rc<Self>, bytes: usize, rolls: bool) -> bool {
        if !self.drain_staged() {
            return false;
        }
        let active = self.state.segments.active();
        let fits = !rolls && self.tail.borrow().has_room(&active, bytes);
        fits || !self.is_backlogged(bytes) && self.reserve(bytes, (!rolls).then_some(&active))
    }

    fn is_backlogged(&self, bytes: usize) -> bool {
        let unwritten = self.tail.borrow().unwritten_buffers();
        unwritten > 0
            && unwritten + bytes.div_ceil(self.state.io.buffer_bytes()) > UNWRITTEN_BUFFERS_MAX
    }

    /// Reserves the buffers for `bytes` more bytes of a segment, or of a new one. Keeps what it got if that is not enough.
    pub(super) fn reserve(&self, bytes: usize, segment: Option<&Rc<ActiveSegment<I>>>) -> bool {
        let buffer_bytes = self.state.io.buffer_bytes();
        // Eviction may take this log's own active buffer, so the need is counted again each time.
        self.reserve_buffers(|| {
            self.tail
                .borrow_mut()
                .buffers_needed(bytes, buffer_bytes, segment)
        })
    }

    /// Takes buffers from the pool, or evicts the oldest cached ones if it is empty.
    pub(super) fn reserve_buffers(&self, needed: impl Fn() -> usize) -> bool {
        while self.reserved.borrow().len() < needed() {
            match self.state.io.take_buffer() {
                Some(buffer) => self.reserved.borrow_mut().push(buffer),
                None if self.state.shared.tails.evict() => {}
                None => return false,
            }
        }
        true
    }

    /// Lends buffers for the rest of the batch that is expected next, from a block boundary on.
    pub(crate) fn lend_buffers(&self, bytes: usize, received_bytes: usize) -> Option<BufferLoan> {
        let state = &*self.state;
        let tails = &state.shared.tails;
        // Appends that wait for memory go first.
        if tails.gathering.is_locked() {
            return None;
        }
        let carried = (state.segments.active().bytes() % BLOCK_BYTES as u64) as usize;
        // An append rewrites the header, so that is always copied.
        let first_block_end = carried + received_bytes.max(BATCH_HEADER_BYTES);
        let copied_bytes = first_block_end.next_multiple_of(BLOCK_BYTES) - carried;
        let take_buffer = || loop {
            let buffer = state.io.take_buffer();
            if buffer.is_some() || !tails.evict() {
                return buffer;
            }
        };
        state.shared.in_place.lend(
            copied_bytes - received_bytes,
            bytes.checked_sub(copied_bytes)?,
            state.io.buffer_bytes(),
            take_buffer,
        )
    }

    /// The buffers must be reserved. Parts that were received in place are not copied.
    #[inline]
    pub(super) fn copy_to_tail<'a>(
        self: &Rc<Self>,
        segment: &Rc<ActiveSegment<I>>,
        parts: impl Iterator<Item = &'a [u8]>,
        next_offset: Offset,
    ) {
        let shared = &self.state.shared;
        let mut reserved = self.reserved.borrow_mut();
        let mut tail = self.tail.borrow_mut();
        let buffers_before = tail.buffer_count();
        if shared.in_place.has_filled() {
            for part in parts {
                let is_aligned = segment.buffered.get().is_multiple_of(BLOCK_BYTES as u64);
                if is_aligned && let Some(buffer) = shared.in_place.take(part) {
                    shared.count(|counts| counts.copied_bytes -= part.len() as u64);
                    tail.link(segment, buffer);
                } else {
                    tail.append(segment, iter::once(part), &mut reserved);
                }
            }
        } else {
            tail.append(segment, parts, &mut reserved);
        }
        tail.end_batch(next_offset);
        for _ in buffers_before..tail.buffer_count() {
            let owner: Weak<Self> = Rc::downgrade(self);
            shared.tails.note(owner);
        }
    }

    /// Counts a batch as kept if somebody waits for that, its memory survives the process, and not too much of it waits for the disk.
    /// Returns whether it did.
    #[inline]
    fn keep(
        self: &Rc<Self>,
        offsets: &Range<Offset>,
        bytes: usize,
        acknowledgement: Acknowledgement,
    ) -> bool {
        if acknowledgement != Acknowledgement::FromMemory && !self.state.config.get().write_caching
        {
            self.backlog().inspect(|it| it.add_unwritten(bytes as u64));
            return false;
        }
        let keeper = || -> Weak<dyn Keeper> { Rc::downgrade(self) as Weak<Self> };
        let now = || self.state.io.now();
        let is_kept = (self.backlog())
            .is_some_and(|backlog| backlog.appended(keeper, offsets.end, bytes, now));
        if is_kept {
            self.state.progress.advance_kept(offsets.end);
        }
        is_kept
    }
}

struct ReturnOnDrop<'a>(&'a RefCell<Vec<Buffer>>);

impl Drop for ReturnOnDrop<'_> {
    fn drop(&mut self) {
        self.0.borrow_mut().clear();
    }
}

impl<I: Io> TailOwner for Writer<I> {
    fn evict_oldest(&self) -> Eviction {
        match self.tail.borrow_mut().evict_oldest() {
            None => Eviction::Empty,
            Some(true) => Eviction::Evicted,
            Some(false) => Eviction::Unwritten,
        }
    }

    fn wipe(&self) {
        if self.state.is_closed() {
            while self.evict_oldest() == Eviction::Evicted {}
        } else {
            self.tail.borrow_mut().wipe_spare();
        }
    }
}

impl<I: Io> Keeper for Writer<I> {
    fn keep_until(self: Rc<Self>, end: Offset) {
        let state = &self.state;
        // The log may have been truncated since.
        state
            .progress
            .advance_kept(end.min(state.progress.log_end()));
        state.tell_owner();
        state.changed.notify();
    }
}
