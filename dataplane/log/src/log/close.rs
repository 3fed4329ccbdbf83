//! Closes a log, or deletes it.

use crate::io::Io;
use crate::log::handle::Log;
use crate::log::limits::KEPT_ZEROS_MAX;
use crate::log::recovery::loss::Loss;
use crate::log::segments::segment::ignore_missing;
use crate::log::state::Lifecycle;
use crate::log::types::LogError;

impl<I: Io> Log<I> {
    /// Takes no more, flushes, and stores what the next opening would otherwise have to read, unless that is little.
    pub async fn close(&self) -> Result<(), LogError> {
        let (state, writer) = (&*self.0.state, &self.0.writer);
        state.close();
        self.truncation().cut_has_ended().await;
        self.cleaner().cleaner_has_stopped().await;
        let flushed = self.flush().await;
        writer.quiesce().await;
        writer.leave_journal().await;
        // An interim checkpoint may be on its way, and must not arrive after the next log has opened the directory.
        drop(state.file_lock.lock().await);
        flushed?;
        state.check_not_poisoned()?;
        let active = state.segments.active();
        let unindexed = active.bytes() - active.segment.index_stored_bytes.get();
        let read_at_open = self.checkpoints().bytes_since_checkpoint().max(unindexed);
        let needs_checkpoint = self.0.checkpointer.is_wanted(read_at_open);
        // Recovery truncates a longer file too, so this need not be durable.
        if active.allocated.get() > active.bytes() + KEPT_ZEROS_MAX {
            let file = active.open(&state.io).await?;
            state.io.truncate(&file, active.bytes()).await?;
            if needs_checkpoint {
                state.io.sync(&file).await?;
            }
        }
        active.file.replace(None);
        match needs_checkpoint {
            true => self.checkpoints().store_checkpoint_with_reserve(true).await,
            false => Ok(()),
        }
    }

    /// Closes a log that is synced to its end, and makes sure that it never touches its files again.
    /// After an error only this shard may open them, because its journal may still name them.
    pub async fn release(&self) -> Result<(), LogError> {
        assert_eq!(self.synced(), self.log_end(), "memory holds no only copy");
        let state = &*self.0.state;
        let closed = self.close().await;
        let _guard = state.file_lock.lock().await;
        state.lifecycle.set(Lifecycle::Deleted);
        self.0.writer.forget_tail();
        self.0.writer.forget_segments();
        closed?;
        Ok(state.shared.journal.check_open(&state.directory)?)
    }

    /// For a closed log whose directory is about to be moved, where no replay will find it: records if its segments lack flushed batches.
    pub async fn mark_if_incomplete(&self) -> Result<(), LogError> {
        if self.synced() < self.flushed() {
            let state = &self.0.state;
            Loss::Suffix.mark(&state.io, &state.directory).await?;
        }
        Ok(())
    }

    /// Takes no more and removes every file of the partition.
    pub async fn delete(&self) -> Result<(), LogError> {
        let (state, writer, allocator) = (&*self.0.state, &self.0.writer, &self.0.allocator);
        state.close();
        self.truncation().cut_has_ended().await;
        self.cleaner().cleaner_has_stopped().await;
        let _permit = state.shared.deletions.acquire(1).await;
        writer.quiesce().await;
        let _guard = state.file_lock.lock().await;
        state.lifecycle.set(Lifecycle::Deleted);
        writer.forget_segments();
        writer.leave_journal().await;
        for segment in state.segments.take_expired() {
            allocator.free(&segment, 1).await?;
        }
        let active = state.segments.active();
        active.file.replace(None);
        // The log keeps its own references, for whoever still asks it something.
        for segment in state.segments.snapshot() {
            let handles = 2 + usize::from(active.is(&segment));
            allocator.free(&segment, handles).await?;
        }
        let (io, directory) = (&state.io, &state.directory);
        for name in io.list(directory).await? {
            ignore_missing(io.remove_file(&directory.join(name)).await)?;
        }
        Ok(ignore_missing(io.remove_directory(directory).await)?)
    }
}
