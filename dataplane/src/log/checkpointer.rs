//! Stores a log's checkpoint and the index of its active segment, which bound what the loader has to read.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;

use crate::io::Io;
use crate::log::format::checkpoint::{CHECKPOINT_FILE, Checkpoint, RecoveryPoint};
use crate::log::format::start_marker;
use crate::log::limits::{
    READ_AT_OPEN_BYTES_MAX, SEGMENTS_MAX, UNINDEXED_BYTES_MIN, UNINDEXED_PARTS,
};
use crate::log::producers::Producers;
use crate::log::segments::segment::Segment;
use crate::log::state::LogState;
use crate::log::types::{LogError, Offset};
use crate::log::write::writer::Writer;

pub(super) struct Checkpointer<I: Io> {
    state: Rc<LogState<I>>,
    writer: Rc<Writer<I>>,
    /// The log start and the log end in the stored checkpoint.
    stored: Cell<(Offset, Offset)>,
    /// Bytes appended after it.
    uncovered_bytes: Cell<u64>,
}

impl<I: Io> Checkpointer<I> {
    pub(super) fn new(state: Rc<LogState<I>>, writer: Rc<Writer<I>>) -> Checkpointer<I> {
        Checkpointer {
            state,
            writer,
            stored: Cell::default(),
            uncovered_bytes: Cell::new(0),
        }
    }

    /// Takes what the loader found.
    pub(super) fn reset(&self, stored: (Offset, Offset), uncovered_bytes: u64) {
        self.stored.set(stored);
        self.uncovered_bytes.set(uncovered_bytes);
    }

    pub(super) fn stored_start(&self) -> Offset {
        self.stored.get().0
    }

    pub(super) fn stored_end(&self) -> Offset {
        self.stored.get().1
    }

    pub(super) fn uncovered_bytes(&self) -> u64 {
        self.uncovered_bytes.get()
    }

    #[inline]
    pub(super) fn note_appended(&self, bytes: usize) {
        self.uncovered_bytes
            .set(self.uncovered_bytes() + bytes as u64);
    }

    pub(super) fn is_current(&self) -> bool {
        let progress = &self.state.progress;
        self.stored.get() == (progress.log_start(), progress.log_end())
    }

    /// Whether a new checkpoint is worth its flushes if the loader would otherwise read this much.
    pub(super) fn is_wanted(&self, read_at_open: u64) -> bool {
        // The loader takes a first segment that starts later than it expects for a loss.
        let start_is_stored = self.stored_start().max(Offset(0)) == self.state.progress.log_start();
        read_at_open > READ_AT_OPEN_BYTES_MAX || !start_is_stored
    }

    /// Syncs the segments and stores their state. `clean`: nothing more will be appended.
    pub(super) async fn store(
        &self,
        producers: &RefCell<Producers>,
        clean: bool,
    ) -> Result<(), LogError> {
        let (state, io) = (&*self.state, &self.state.io);
        let _pass = state.file_lock.enter().await;
        if state.is_deleted() {
            return Ok(());
        }
        let active = Rc::clone(&state.segments.active().segment);
        let covered_bytes = self.uncovered_bytes();
        // State and index are taken together, before the flush that makes them true on disk.
        let checkpoint = self.snapshot(&active, producers.borrow().clone(), clean);
        let index = self.index_to_store(&active, clean);
        self.writer.sync_until(checkpoint.recovery.offset).await?;
        if let Some((bytes, covered)) = index {
            io.replace_file(&active.index_path(), bytes).await?;
            active.index_stored_bytes.set(covered);
        }
        start_marker::advance(
            io,
            &state.directory,
            self.stored_start(),
            checkpoint.log_start,
        )
        .await?;
        self.replace(&checkpoint).await?;
        let stored = (checkpoint.log_start, checkpoint.recovery.offset);
        self.reset(stored, self.uncovered_bytes() - covered_bytes);
        Ok(())
    }

    /// Only replaces the file. The caller holds the file lock.
    pub(super) async fn replace(&self, checkpoint: &Checkpoint) -> io::Result<()> {
        let path = self.state.directory.join(CHECKPOINT_FILE);
        self.state.io.replace_file(&path, checkpoint.encode()).await
    }

    /// The encoded index and the bytes that it covers, if the stored one lacks enough.
    fn index_to_store(&self, active: &Segment<I>, clean: bool) -> Option<(Vec<u8>, u64)> {
        let grown = active.bytes.get() - active.index_stored_bytes.get();
        let worth_storing = UNINDEXED_BYTES_MIN.max(active.bytes.get() / UNINDEXED_PARTS);
        let worth_storing = worth_storing.min(self.state.config.get().segment_bytes / 2);
        let index = active.index.borrow();
        let index = index
            .as_ref()
            .filter(|_| clean && grown > 0 || grown >= worth_storing)?;
        Some((index.encode(), index.covered_bytes()))
    }

    fn snapshot(&self, active: &Segment<I>, producers: Producers, clean: bool) -> Checkpoint {
        let (state, progress) = (&*self.state, &self.state.progress);
        Checkpoint {
            clean,
            log_start: progress.log_start(),
            high_watermark: progress.high_watermark(),
            recovery: RecoveryPoint {
                offset: progress.log_end(),
                segment: active.base,
                position: active.bytes.get(),
            },
            epochs: state.epochs.borrow().clone(),
            segments: state.segments.with_live(|live| {
                let closed = live.iter().take((live.len() - 1).min(SEGMENTS_MAX));
                closed.map(|segment| segment.summary()).collect()
            }),
            producers,
        }
    }
}
