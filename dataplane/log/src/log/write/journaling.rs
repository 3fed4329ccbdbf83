//! One log's use of the shard's journal: staging batches in it, writing them back to the segment, and voiding them.
//!
//! A staged batch lies only in a journal buffer. Write-back copies all staged batches to the log's tail, from where they are written like any
//! others. A pin keeps their journal space from being reused until the segment is synced.

use std::io;
use std::iter;
use std::ops::Range;
use std::rc::{Rc, Weak};

use crate::io::{Instant, Io, prefetch};
use crate::log::journal::format::{Place, entry_bytes};
use crate::log::journal::pins::JournalUser;
use crate::log::journal::policy::Route;
use crate::log::limits::{
    FAST_STAGED_BYTES_MAX, GATHERED_BYTES, GATHERING_MS_MAX, GATHERING_PARTS_OF_FLUSH,
    LARGE_WRITE_BYTES, SHORTAGE_STALL_MS, STAGED_BATCHES_MAX, STAGED_BYTES_MAX,
};
use crate::log::memory::staged::StagedBatch;
use crate::log::progress::Supply;
use crate::log::segments::active::ActiveSegment;
use crate::log::state::{Lifecycle, LogState};
use crate::log::types::Offset;
use crate::log::write::writer::Writer;
use crate::task::select;

/// A void is written this many times, in separate writes, so that one corrupt block cannot bring the voided entries back.
const VOID_COPIES: usize = 2;

impl<I: Io> Writer<I> {
    pub(super) fn join_journal(self: &Rc<Self>) {
        if self.journaled.name.is_some() {
            let user: Weak<Self> = Rc::downgrade(self);
            self.state.shared.journal.join(user);
        }
    }

    #[inline]
    pub(super) fn route(&self, bytes: usize) -> Route {
        let state = &self.state;
        match &self.journaled.name {
            // A log that cannot write its segment must stall, not fill the journal.
            Some(name) if state.progress.supply() == Supply::Enough => {
                let (activity, entry) = (&self.journaled.activity, entry_bytes(name, bytes));
                state.shared.journal.route(activity, entry)
            }
            _ => Route::Segment,
        }
    }

    #[inline]
    pub(super) fn note_activity(&self, bytes: usize, offsets: &Range<Offset>) {
        let state = &self.state;
        if let Some(name) = &self.journaled.name {
            let activity = &self.journaled.activity;
            let entry = entry_bytes(name, bytes);
            let now = state.io.coarse_now();
            activity.note_append(entry, self.queued_bytes(bytes, offsets), now);
            state.shared.journal.note_append(activity, entry, now);
        }
    }

    /// Estimates the bytes that wait for the device, from the record size of the newest batch.
    #[inline]
    fn queued_bytes(&self, bytes: usize, offsets: &Range<Offset>) -> usize {
        let progress = &self.state.progress;
        let stored = progress.flushed().max(progress.written());
        if stored >= offsets.start {
            return bytes;
        }
        if self.journaled.activity.is_fast() && self.state.config.get().write_caching {
            // Its direct writes would wait for this much.
            return GATHERED_BYTES;
        }
        let batch_records = (offsets.end.0 - offsets.start.0).max(1) as usize;
        bytes.saturating_mul((offsets.end.0 - stored.0) as usize) / batch_records
    }

    pub(super) fn reserve_in_journal(&self, bytes: usize) -> bool {
        let (journal, entry) = (&self.state.shared.journal, entry_bytes(self.name(), bytes));
        self.reserve_buffers(|| usize::from(!journal.fits(entry)))
    }

    /// Adds a batch to the journal, which writes it by the deadline, or at once. Its memory must be reserved.
    pub(super) fn stage<'a>(
        self: &Rc<Self>,
        segment: &Rc<ActiveSegment<I>>,
        parts: impl Iterator<Item = &'a [u8]>,
        bytes: usize,
        offsets: Range<Offset>,
        deadline: Option<Instant>,
    ) {
        let (state, journal) = (&*self.state, &self.state.shared.journal);
        let (position, next_offset) = (segment.bytes(), offsets.end);
        let place = Place {
            log: self.name(),
            segment: segment.segment.base,
            position,
            follows_unflushed: state.progress.flushed() < self.journaled.bypassed_end.get()
                && journal.are_level_12_entries_allowed.get(),
        };
        let user: Weak<Self> = Rc::downgrade(self);
        let (number, slice) =
            journal.append(place, parts, bytes, &self.reserved, Some((user, offsets)));
        self.journaled.last_entry.set(Some(number));
        self.pin(number, next_offset);
        let mut staged = self.journaled.staged.borrow_mut();
        staged.push(StagedBatch {
            segment: Rc::clone(segment),
            position,
            bytes: slice,
            next_offset,
        });
        let bytes_max = if self.journaled.activity.is_fast() || bytes > LARGE_WRITE_BYTES {
            FAST_STAGED_BYTES_MAX
        } else {
            STAGED_BYTES_MAX
        };
        let is_large = staged.bytes() >= bytes_max || staged.count() >= STAGED_BATCHES_MAX;
        drop(staged);
        journal.write_by(deadline);
        if is_large {
            self.write_back();
        } else if state.config.get().write_caching {
            // The high watermark follows what is kept.
            self.schedule_write();
        }
    }

    /// `None`: somebody waits for the journal write.
    pub(super) fn journal_deadline(&self, end: Offset, is_kept: bool) -> Option<Instant> {
        let config = self.state.config.get();
        let unflushed = (end.0 - self.state.progress.flushed().0) as u64;
        let may_wait = config.write_caching && is_kept && unflushed < config.flush_messages;
        let wait_ms = (config.flush_ms / GATHERING_PARTS_OF_FLUSH).min(GATHERING_MS_MAX);
        may_wait.then(|| self.state.io.now().after_ms(wait_ms))
    }

    fn pin(self: &Rc<Self>, entry: u64, end: Offset) {
        if self.journaled.open_pin_end.replace(Some(end)).is_none() {
            let (journal, user): (_, Weak<Self>) =
                (&self.state.shared.journal, Rc::downgrade(self));
            let pin = journal.pin(user, entry, self.state.io.now());
            self.journaled.pins.borrow_mut().push_back(pin);
        }
    }

    /// Starts to write the staged batches to the segment, at once or when buffers are free.
    pub(super) fn write_back(self: &Rc<Self>) {
        let is_poisoned = self.state.progress.is_poisoned();
        if is_poisoned
            || self.journaled.staged.borrow().is_empty()
            || self.journaled.awaits_buffers.get()
        {
            return;
        }
        let is_drained = self.drain_staged();
        self.reserved.borrow_mut().clear();
        if is_drained {
            return self.announce_write_back();
        }
        self.journaled.awaits_buffers.set(true);
        let writer = Rc::clone(self);
        self.state.io.spawn(async move {
            let is_done = || writer.state.progress.is_poisoned() || writer.drain_staged();
            let (io, served) = (
                &writer.state.io,
                &writer.state.shared.tails.served_write_backs,
            );
            // Logs that cannot write may hold every buffer. Whoever waits for this one must then give up, as on a full disk.
            loop {
                let deadline = io.now().after_ms(SHORTAGE_STALL_MS);
                let served_before = served.get();
                let waiting = select::until(io, deadline, writer.await_buffers(&is_done));
                if waiting.await.is_some() || is_done() {
                    break;
                }
                writer.reserved.borrow_mut().clear();
                // A long queue that moves is no shortage.
                if served.get() == served_before {
                    let error = io::ErrorKind::OutOfMemory.into();
                    writer.retry_or_poison("get a write buffer", &error);
                }
            }
            served.set(served.get() + u64::from(!writer.state.progress.is_poisoned()));
            writer.reserved.borrow_mut().clear();
            writer.journaled.awaits_buffers.set(false);
            writer.announce_write_back();
        });
    }

    fn announce_write_back(&self) {
        if let Some(observer) = self.observer.get().and_then(Weak::upgrade) {
            observer.write_back_began();
        }
    }

    /// Copies staged batches to the tail while there are buffers. Returns whether none is left.
    #[inline]
    pub(super) fn drain_staged(self: &Rc<Self>) -> bool {
        let mut staged = self.journaled.staged.borrow_mut();
        if staged.is_empty() {
            return true;
        }
        let before = staged.bytes();
        while (staged.oldest())
            .is_some_and(|batch| self.reserve(batch.bytes.len(), Some(&batch.segment)))
            && let Some(batch) = staged.pop()
        {
            self.copy_to_tail(
                &batch.segment,
                iter::once(&batch.bytes[..]),
                batch.next_offset,
            );
        }
        if let Some(end) = self.journaled.open_pin_end.take() {
            let pins = self.journaled.pins.borrow();
            pins.back().expect("the open pin is the last").close(end);
        }
        let copied_bytes = (before - staged.bytes()) as u64;
        (self.state.shared).count(|counts| counts.copied_bytes += copied_bytes);
        if let Some(backlog) = self.backlog() {
            backlog.add_unwritten(copied_bytes);
        }
        if staged.bytes() < before {
            self.schedule_write();
        }
        staged.is_empty()
    }

    /// Whether journal space waits for the segment to be synced.
    pub(super) fn is_writing_back(&self) -> bool {
        let pins = self.journaled.pins.borrow();
        pins.front().is_some_and(|pin| pin.is_closed())
    }

    /// Frees the journal space of what is synced.
    pub(super) fn release_pins(&self, synced: Offset) {
        let mut pins = self.journaled.pins.borrow_mut();
        while let Some(pin) = pins.front().filter(|pin| pin.is_covered_by(synced)) {
            self.state.shared.journal.release(pin);
            pins.pop_front();
        }
        if pins.is_empty() {
            self.journaled.open_pin_end.set(None);
        }
    }

    /// The log has failed or is short of something, so the journal must not wait for its write-back.
    pub(super) fn mark_pins_stuck(&self) {
        for pin in self.journaled.pins.borrow().iter() {
            self.state.shared.journal.mark_stuck(pin);
        }
    }

    /// Makes sure that no replay writes to this log's directory. Everything that is to stay must be synced, and nothing may be appended
    /// meanwhile.
    pub(crate) async fn cancel_replay(&self) -> io::Result<()> {
        if self.state.lifecycle.get() != Lifecycle::Closed {
            self.tail.borrow().forget();
        }
        self.release_pins(Offset(i64::MAX));
        let journal = &self.state.shared.journal;
        if (self.journaled.last_entry.get()).is_some_and(|entry| journal.is_live(entry)) {
            self.write_voids().await?;
        }
        self.journaled.last_entry.set(None);
        Ok(())
    }

    /// Keeps the next process from finding this log's bytes in shared memory.
    pub(crate) fn forget_tail(&self) {
        self.tail.borrow().forget();
    }

    async fn write_voids(&self) -> io::Result<()> {
        let (journal, entry) = (&self.state.shared.journal, entry_bytes(self.name(), 0));
        let place = Place {
            log: self.name(),
            segment: Offset(0),
            position: 0,
            follows_unflushed: false,
        };
        for _ in 0..VOID_COPIES {
            while !(journal.has_space_for_void(entry)? && self.reserve_in_journal(0)) {
                self.reserved.borrow_mut().clear();
                journal
                    .until(|| !matches!(journal.has_space_for_void(entry), Ok(false)))
                    .await;
                self.await_buffers(|| self.reserve_in_journal(0)).await;
            }
            let (number, _) = journal.append(place, iter::empty(), 0, &self.reserved, None);
            self.reserved.borrow_mut().clear();
            journal.write_by(None);
            journal.durable(number).await?;
        }
        Ok(())
    }

    /// For a log that is closed or deleted. Its directory cannot be opened again while the journal has entries for it, and those of a failed
    /// log stay for the next process.
    pub(crate) async fn leave_journal(&self) {
        let (state, journal) = (&*self.state, &self.state.shared.journal);
        if !state.is_deleted() && !self.journaled.pins.borrow().is_empty() {
            return journal.block(self.name(), None);
        }
        let last_entry = self.journaled.last_entry.get();
        if (state.is_deleted() || last_entry.is_some() && !state.progress.is_poisoned())
            && self.cancel_replay().await.is_ok()
        {
            return;
        }
        if last_entry.is_some() {
            journal.block(self.name(), last_entry);
        }
    }

    fn name(&self) -> &str {
        self.journaled.name.as_deref().unwrap_or_default()
    }
}

impl<I: Io> JournalUser for Writer<I> {
    fn prefetch_state(&self) {
        prefetch::shared(&self.state, LogState::<I>::HOT_BYTES);
    }

    fn prefetch_owner(&self) {
        self.state.owner.prefetch();
    }

    fn entry_is_durable(&self, offsets: Range<Offset>) {
        let state = &self.state;
        state.progress.journaled(offsets);
        state.tell_owner();
        state.changed.notify();
    }

    fn start_write_back(self: Rc<Self>) {
        if self.state.may_be_reached(Supply::Short).is_err() {
            self.mark_pins_stuck();
        }
        self.write_now();
    }

    fn journal_failed(self: Rc<Self>, error: &io::Error) {
        if self.state.is_closed() && self.journaled.pins.borrow().is_empty() {
            return;
        }
        let (io, error) = (self.state.io.clone(), io::Error::other(error.to_string()));
        io.spawn(async move {
            // Memory may hold the only readable copy of acknowledged batches.
            let _ = self.sync_until(self.state.progress.log_end()).await;
            self.poison("write to the journal", &error);
        });
    }
}
