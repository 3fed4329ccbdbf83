//! Rolls the active segment, and seals closed ones off the append path: each is truncated to its batches, synced and indexed.

use std::io;
use std::rc::Rc;

use crate::io::{Instant, Io};
use crate::log::segments::active::ActiveSegment;
use crate::log::types::{is_shortage, never_passes};
use crate::log::write::writer::Writer;

impl<I: Io> Writer<I> {
    /// Begins a new segment at the log's end. Its file is created before its first write.
    pub(super) fn roll(&self) -> Rc<ActiveSegment<I>> {
        let (state, config) = (&*self.state, self.state.config.get());
        let next = Rc::new(ActiveSegment::new(
            &state.directory,
            state.progress.log_end(),
        ));
        next.segment.start_clock(&state.io, &config);
        let closed = state.segments.roll(Rc::clone(&next));
        if closed.bytes() >= config.segment_bytes / 2 {
            self.allocator.note_filled();
        }
        self.seals.waiting.borrow_mut().push_back(closed);
        next
    }

    /// Closes the active segment without an append, and starts what it takes to seal it.
    pub(crate) fn roll_and_seal(self: &Rc<Self>) {
        self.roll();
        self.write_back();
        self.seal_complete_segments();
    }

    /// The closed segment is sealed only after a write-back. No append waits for that, so it may
    /// come later.
    pub(super) fn write_back_after_roll(self: &Rc<Self>) {
        let Some(due) = self.write_back_time_after_roll() else {
            return self.write_back();
        };
        let io = self.state.io.clone();
        let writer = Rc::downgrade(self);
        self.state.io.spawn(async move {
            io.sleep_until(due).await;
            if let Some(writer) = writer.upgrade()
                && !writer.seals.waiting.borrow().is_empty()
            {
                writer.write_back();
            }
        });
    }

    /// `None` means at once.
    fn write_back_time_after_roll(&self) -> Option<Instant> {
        let waiting = self.seals.waiting.borrow();
        if waiting.len() != 1 || self.journaled.staged.borrow().is_empty() {
            return None;
        }
        let io = &self.state.io;
        let now = io.now();
        let active_ms = waiting[0].segment.active_ms(io.wall_clock_ms());
        let due = (self.state.shared.rolls).reserve(now, active_ms, io.random_u64());
        (due > now).then_some(due)
    }

    pub(super) fn seal_complete_segments(self: &Rc<Self>) {
        loop {
            let Some(segment) = self.seals.waiting.borrow().front().cloned() else {
                return;
            };
            let is_staged = segment.buffered.get() < segment.bytes();
            if self.state.progress.is_poisoned()
                || is_staged
                || self.tail.borrow().has_unwritten(&segment)
            {
                return;
            }
            self.seals.waiting.borrow_mut().pop_front();
            self.seals.running.set(self.seals.running.get() + 1);
            let writer = Rc::clone(self);
            self.state.io.spawn(async move {
                while let Err(error) = writer.seal(&segment).await {
                    if !is_shortage(&error) {
                        writer.poison("close the segment", &error);
                        break;
                    }
                    if writer.state.is_closed() {
                        // Recovery finds the segment longer than its batches, and truncates it.
                        break;
                    }
                    writer.state.pause_for_shortage().await;
                }
                writer.end_seal();
            });
        }
    }

    /// Runs a change to a sealed segment that [`Writer::quiesce`] must wait for. The future must not be dropped.
    pub(crate) async fn rewrite_sealed<T>(&self, change: impl Future<Output = T>) -> T {
        self.seals.running.set(self.seals.running.get() + 1);
        let result = change.await;
        self.end_seal();
        result
    }

    fn end_seal(&self) {
        self.seals.running.set(self.seals.running.get() - 1);
        self.state.changed.notify();
    }

    async fn seal(&self, segment: &Rc<ActiveSegment<I>>) -> io::Result<()> {
        let (state, io) = (&*self.state, &self.state.io);
        let file = segment.open(io).await?;
        io.truncate(&file, segment.bytes()).await?;
        io.sync(&file).await.map_err(never_passes)?;
        let _guard = state.file_lock.lock().await;
        match segment.segment.store_index(io).await {
            // On a full disk a segment must be sealed all the same, or it could not be deleted. A reader rebuilds the index.
            Err(error) if is_shortage(&error) => {}
            result => result?,
        }
        segment.seal();
        Ok(())
    }
}
