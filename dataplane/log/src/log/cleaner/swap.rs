//! Replaces segments by the cleaner's output.
//!
//! ```text
//! once per job:  a checkpoint beyond the inputs, and the planned end
//! for each swap: the index | rename: the commit point | sync the directory | switch readers | delete the inputs | sync the directory
//! ```
//! After a crash the loader removes a temporary file, or the inputs of a renamed one. A read that fails because its file has gone is
//! repeated on the new one.

use std::io;
use std::rc::Rc;

use crate::io::{Io, OpenMode};
use crate::log::cleaner::job::Job;
use crate::log::cleaner::output::Written;
use crate::log::cleaner::types::CleanError;
use crate::log::format::checkpoint::SegmentSummary;
use crate::log::limits::{
    CLEANER_FREED_BYTES_AT_ONCE, CLEANER_REPLACED_FILES_MAX, CLEANER_REPLACED_SPACE_FACTOR,
    FREED_BYTES_AT_ONCE,
};
use crate::log::segments::cleaned::CleanedName;
use crate::log::segments::segment::{Segment, ignore_missing};
use crate::log::types::{Offset, block_floor};

impl<I: Io> Job<I> {
    /// Must precede the swaps of segments that end by `end`, or that lose records in favour of records below it.
    pub(super) async fn prepare_swaps(&self, end: Offset) -> Result<(), CleanError> {
        // The recovery point is a position in a segment, so that segment must not be rewritten.
        self.log.checkpoints().store_checkpoint(false).await?;
        let log = &self.log;
        let stored = log
            .cleaner()
            .store_cleaner_state(|state| state.planned_end = state.planned_end.max(end));
        Ok(stored.await?)
    }

    pub(super) async fn swap(&self, written: Written<I>) -> Result<(), CleanError> {
        let (state, io) = (self.state(), &self.state().io);
        let Written {
            path,
            inputs,
            index,
        } = written;
        let name = CleanedName {
            base: index.base(),
            next: index.next_offset(),
            generation: 1 + inputs.iter().map(|it| it.generation).max().unwrap_or(0),
        };
        if inputs.last().map(|last| last.next.get()) != Some(name.next) {
            return Err(io::Error::other("a segment ends before its last offset").into());
        }
        let segment = Segment::cleaned(&state.directory, name, &SegmentSummary::of(&index));
        let lock = state.file_lock.lock().await;
        self.check()?;
        io.replace_file(&segment.index_path(), index.encode())
            .await?;
        io.rename(&path, segment.path()).await?;
        self.temporary.take();

        let error = match self.complete_swap(inputs, segment).await {
            Ok(unlinked) => {
                drop(lock);
                self.replaced.borrow_mut().extend(unlinked);
                if !self.may_keep_replaced().await {
                    self.free_replaced().await;
                }
                return Ok(());
            }
            Err(error) => error,
        };
        // The files no longer match the segment list. Only the loader can sort that out.
        if state.is_closed() {
            return Err(CleanError::Cancelled);
        }
        self.log.0.writer.poison("replace a segment", &error);
        Err(error.into())
    }

    /// Returns the large inputs, which have lost their names but still have their blocks.
    async fn complete_swap(
        &self,
        inputs: Vec<Rc<Segment<I>>>,
        segment: Segment<I>,
    ) -> io::Result<Vec<(I::File, u64)>> {
        let (state, io) = (self.state(), &self.state().io);
        let sync_directory = async || io.sync_directory(&state.directory).await;
        state.despite_shortage(sync_directory).await?;
        let offsets = segment.base..segment.next.get();
        state.segments.replace(Rc::new(segment));
        self.log.0.reader.forget_replaced(offsets);
        let mut unlinked = Vec::new();
        for input in &inputs {
            if input.bytes.get() > CLEANER_FREED_BYTES_AT_ONCE
                && let Ok(file) = io.open(input.path(), OpenMode::Direct).await
            {
                unlinked.push((file, input.bytes.get()));
            }
            let remove = async || {
                input.remove_index(io).await?;
                ignore_missing(io.remove_file(input.path()).await)
            };
            state.despite_shortage(remove).await?;
        }
        // The inputs must not come back after retention or a truncation has removed their replacement.
        state.despite_shortage(sync_directory).await?;
        Ok(unlinked)
    }

    /// Freeing blocks keeps a disk as busy as reading them, so it waits for the end of the job while there is plenty of space.
    async fn may_keep_replaced(&self) -> bool {
        let files = self.replaced.borrow().len();
        if !(1..=CLEANER_REPLACED_FILES_MAX).contains(&files) {
            return false;
        }
        let bytes: u64 = self.replaced.borrow().iter().map(|(_, bytes)| bytes).sum();
        let volume = self.state().io.volume_bytes(&self.state().directory).await;
        volume.is_some_and(|it| it.usable / CLEANER_REPLACED_SPACE_FACTOR >= bytes)
    }

    pub(super) async fn free_replaced(&self) {
        for (file, bytes) in self.replaced.take() {
            // Closing the file frees what is left of it.
            let _ = self.free_gradually(&file, bytes).await;
        }
    }

    async fn free_gradually(&self, file: &I::File, bytes: u64) -> Result<(), CleanError> {
        let io = &self.state().io;
        // A backup has a hard link to it.
        if io.links(file).await? > 0 {
            return Ok(());
        }
        let mut left = bytes;
        while left > 0 {
            self.check()?;
            left = left.saturating_sub(match self.shares_disk() {
                true => CLEANER_FREED_BYTES_AT_ONCE,
                false => FREED_BYTES_AT_ONCE,
            });
            let began = io.now();
            io.truncate(file, block_floor(left)).await?;
            self.rest(began).await;
        }
        Ok(())
    }
}
