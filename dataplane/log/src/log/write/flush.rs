//! Decides which segment writes are durable by themselves and when segments are flushed.

use std::io;
use std::rc::Rc;

use crate::io::{Io, WriteDurability};
use crate::log::io_watch::Operation;
use crate::log::segments::active::ActiveSegment;
use crate::log::types::{LogError, Offset};
use crate::log::write::writer::{FlushPhase, Writer};

impl<I: Io> Writer<I> {
    pub(super) fn write_durability(&self) -> WriteDurability {
        match self.may_defer_flush() {
            true => WriteDurability::Written,
            false => WriteDurability::Synced,
        }
    }

    fn may_defer_flush(&self) -> bool {
        self.state.config.get().write_caching && !self.is_writing_back()
    }

    /// After writes completed or settings changed: advances the synced offset, or arranges a flush that will.
    pub(crate) fn settle_durability(self: &Rc<Self>) {
        let (state, progress) = (&*self.state, &self.state.progress);
        if progress.is_poisoned() {
            return;
        }
        let (config, written) = (state.config.get(), progress.written());
        if self.flush.dirty.borrow().is_empty() && self.flush.phase.get() == FlushPhase::Idle {
            progress.advance_synced(written);
        }
        self.release_pins(progress.synced());
        state.tell_owner();
        let unsynced = written.0 - progress.synced().0;
        if unsynced == 0 {
            return;
        }
        if !self.may_defer_flush() || unsynced as u64 >= config.flush_messages {
            self.start_flush();
        } else if !self.flush.has_timer.replace(true) {
            let deadline = state.io.now().after_ms(config.flush_ms);
            let writer = Rc::clone(self);
            state.io.spawn(async move {
                writer.state.io.sleep_until(deadline).await;
                writer.flush.has_timer.set(false);
                if writer.state.progress.synced() < writer.state.progress.written() {
                    writer.start_flush();
                }
            });
        }
    }

    /// Waits until the segment files hold everything before `end` durably.
    pub(crate) async fn sync_until(self: &Rc<Self>, end: Offset) -> Result<(), LogError> {
        let state = &*self.state;
        let is_written = || {
            if state.progress.written() < end {
                self.write_now();
            }
            state.progress.written() >= end
        };
        state.wait_until(is_written).await?;
        while state.progress.synced() < end {
            state.check_not_poisoned()?;
            let generation = state.changed.generation();
            self.start_flush();
            state.changed.changed_since(generation).await;
        }
        Ok(())
    }

    /// One flush runs at a time. One that is requested meanwhile follows it, and covers what was written until then.
    fn start_flush(self: &Rc<Self>) {
        if self.flush.phase.replace(FlushPhase::Requested) != FlushPhase::Idle {
            return;
        }
        let writer = Rc::clone(self);
        self.state.io.spawn(async move {
            let (phase, progress) = (&writer.flush.phase, &writer.state.progress);
            while phase.replace(FlushPhase::Running) == FlushPhase::Requested
                && !progress.is_poisoned()
            {
                let written = progress.written();
                match writer.sync_dirty_segments().await {
                    Ok(()) => progress.advance_synced(written),
                    Err(error) => writer.poison("flush the log", &error),
                }
                writer.release_pins(progress.synced());
            }
            phase.set(FlushPhase::Idle);
            writer.settle_durability();
            writer.state.changed.notify();
        });
    }

    /// A write that is not durable by itself has completed.
    pub(super) fn note_dirty(&self, segment: &Rc<ActiveSegment<I>>) {
        let mut dirty = self.flush.dirty.borrow_mut();
        if !dirty.iter().any(|known| Rc::ptr_eq(known, segment)) {
            dirty.push(Rc::clone(segment));
        }
    }

    async fn sync_dirty_segments(&self) -> io::Result<()> {
        let (io, watch) = (&self.state.io, &self.state.io_watch);
        // Writes that complete from here on need the next flush.
        for segment in self.flush.dirty.take() {
            // Sealing has synced it after its last write.
            if segment.segment.sealed.get() {
                continue;
            }
            let file = segment.open(io).await?;
            watch.during(Operation::Flush, io.sync(&file)).await?;
        }
        Ok(())
    }
}
