//! Stores a log's checkpoints and the index of its active segment, which bound what the loader has to read.
//!
//! A durable checkpoint replaces its file and costs several flushes. An interim one is a single unsynced write (`format/interim.rs`), and
//! serves as long as the log start and the active segment are those of the durable one.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;

use crate::io::{BLOCK_BYTES, Buffer, FilePosition, Io, OpenMode, WriteDurability};
use crate::log::format::checkpoint::{CHECKPOINT_FILE, Checkpoint, RecoveryPoint};
use crate::log::format::interim::{INTERIM_FILE, InterimCheckpoint};
use crate::log::format::start_marker;
use crate::log::limits::{
    INTERIM_BYTES_FACTOR, INTERIM_SPAN_BYTES_MAX, READ_AT_OPEN_BYTES_MAX, SEGMENTS_MAX,
    UNINDEXED_BYTES_MIN, UNINDEXED_PARTS,
};
use crate::log::producers::Producers;
use crate::log::recovery::checkpoints::remove_interim;
use crate::log::recovery::recovered::Checkpointed;
use crate::log::segments::segment::Segment;
use crate::log::state::LogState;
use crate::log::types::{LogError, Offset};
use crate::log::write::writer::Writer;

/// The capacity of the buffer that a shard reuses for interim checkpoints.
const INTERIM_BUFFER_BYTES: usize = 64 * 1024;

#[repr(C)]
pub(crate) struct Checkpointer<I: Io> {
    /// Bytes appended after the newest recovery point.
    uncovered_bytes: Cell<u64>,
    /// The producer state may be wrong from this offset on, so it must not be stored (`recovery/skipped.rs`).
    pub(super) unreliable_from: Cell<Option<Offset>>,

    // An append uses none of the following.
    state: Rc<LogState<I>>,
    writer: Rc<Writer<I>>,
    stored: Cell<Checkpointed>,
    /// The length of the last interim checkpoint.
    interim_length: Cell<u64>,
    /// The log start of the last checkpoint that this process has copied into the start marker.
    copied_start: Cell<Offset>,
}

impl<I: Io> Checkpointer<I> {
    pub(super) const HOT_BYTES: usize = std::mem::offset_of!(Self, state);

    pub(super) fn new(state: Rc<LogState<I>>, writer: Rc<Writer<I>>) -> Checkpointer<I> {
        Checkpointer {
            uncovered_bytes: Cell::new(0),
            state,
            writer,
            stored: Cell::new(Checkpointed::NONE),
            interim_length: Cell::new(0),
            copied_start: Cell::new(Offset(0)),
            unreliable_from: Cell::new(None),
        }
    }

    /// Takes what the loader found.
    pub(super) fn reset(&self, stored: Checkpointed, uncovered_bytes: u64) {
        self.stored.set(stored);
        self.uncovered_bytes.set(uncovered_bytes);
    }

    #[inline]
    pub(super) fn is_held(&self) -> bool {
        self.unreliable_from.get().is_some()
    }

    /// The log start in the durable checkpoint.
    pub(super) fn stored_start(&self) -> Offset {
        self.stored.get().log_start
    }

    pub(super) fn stored_end(&self) -> Offset {
        self.stored.get().log_end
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
        (self.stored_start(), self.stored_end()) == (progress.log_start(), progress.log_end())
    }

    /// Whether a new checkpoint is worth its flushes if the loader would otherwise read this much.
    pub(super) fn is_wanted(&self, read_at_open: u64) -> bool {
        // The loader takes a first segment that starts later than it expects for a loss.
        read_at_open > READ_AT_OPEN_BYTES_MAX || !self.is_start_stored()
    }

    fn is_start_stored(&self) -> bool {
        self.stored_start().max(Offset(0)) == self.state.progress.log_start()
    }

    /// Bytes after the durable checkpoint, if an interim one can cover them.
    fn interim_span(&self) -> Option<u64> {
        self.state.shared.uncheckpointed_bytes_max.get()?;
        let (base, active) = (self.stored.get().base?, self.state.segments.active());
        (base.segment == active.segment.base && self.is_start_stored() && !self.is_held())
            .then(|| active.bytes() - base.position)
    }

    /// Whether the next periodic checkpoint may be an interim one.
    pub(super) fn suffices_interim(&self) -> bool {
        (self.interim_span()).is_some_and(|bytes| bytes < INTERIM_SPAN_BYTES_MAX)
    }

    /// Whether a durable checkpoint is due however recent the interim one is.
    pub(super) fn has_outgrown_durable(&self) -> bool {
        self.stored.get().interim_bytes >= INTERIM_SPAN_BYTES_MAX
    }

    /// Whether the log has used up its share of what the shard's recovery may have to read.
    pub(super) fn is_interim_due(&self) -> bool {
        let shared = &self.state.shared;
        let Some(bytes_max) = shared.uncheckpointed_bytes_max.get() else {
            return false;
        };
        let share = bytes_max / shared.journal.waiting_logs().max(1) as u64;
        let cheap = READ_AT_OPEN_BYTES_MAX.max(INTERIM_BYTES_FACTOR * self.interim_length.get());
        self.uncovered_bytes() > share.max(cheap) && self.interim_span().is_some()
    }

    /// Syncs the segments and stores an interim checkpoint, unless the log has changed so that it needs a durable one.
    pub(super) async fn store_interim(
        &self,
        producers: &RefCell<Producers>,
    ) -> Result<(), LogError> {
        let state = &*self.state;
        let _guard = state.file_lock.lock().await;
        // A truncation may have failed halfway.
        state.check_not_poisoned()?;
        let covered_bytes = self.uncovered_bytes();
        // Another log may use the directory of a closed one.
        let span = (self.interim_span()).filter(|_| !state.is_closed() && covered_bytes > 0);
        let Some(interim_bytes) = span else {
            return Ok(());
        };
        let active = Rc::clone(&state.segments.active().segment);
        let suffix_start = active.index_stored_bytes.get();
        let index_suffix = (active.index.borrow().as_ref()).map(|it| it.suffix(suffix_start));
        let interim = InterimCheckpoint {
            checkpoint: self.snapshot(&active, self.storable(producers), false),
            suffix_start,
            index_suffix: index_suffix.expect("the active segment's index is loaded"),
        };
        self.writer
            .sync_until(interim.checkpoint.recovery.offset)
            .await?;
        let bytes = interim.encode();
        self.interim_length.set(bytes.len() as u64);
        let mut stored = self.stored.get();
        if let Err(error) = self.overwrite_interim(&bytes).await {
            stored.base = None;
            self.stored.set(stored);
            self.forget_interim();
            return Err(error.into());
        }
        stored.interim_bytes = interim_bytes;
        self.reset(stored, self.uncovered_bytes() - covered_bytes);
        Ok(())
    }

    async fn overwrite_interim(&self, bytes: &[u8]) -> io::Result<()> {
        let (io, reused) = (&self.state.io, &self.state.shared.interim_buffer);
        let path = self.state.directory.join(INTERIM_FILE);
        // An open that may create the file always needs a worker thread.
        let file = match io.open(&path, OpenMode::Direct).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                io.open(&path, OpenMode::DirectCreate).await?
            }
            file => file?,
        };
        let length = bytes.len().next_multiple_of(BLOCK_BYTES);
        let buffer = reused.take().filter(|it| it.capacity() >= length);
        let buffer = buffer.or_else(|| Buffer::allocate(length.max(INTERIM_BUFFER_BYTES)));
        let mut buffer = buffer.ok_or(io::ErrorKind::OutOfMemory)?;
        buffer.extend_from_slice(bytes);
        buffer.append(length - bytes.len(), |padding| padding.fill(0));
        let lease = buffer.write_lease(0..length);
        io.write(&file, FilePosition(0), lease, WriteDurability::Written)
            .await?;
        if buffer.capacity() == INTERIM_BUFFER_BYTES && buffer.clear() {
            reused.set(Some(buffer));
        }
        Ok(())
    }

    /// Must precede the removal of any batch from the log's end. The caller holds the file lock, and has listed the directory.
    pub(super) async fn remove_interim(&self, names: &[String]) -> io::Result<()> {
        if names.iter().any(|name| name == INTERIM_FILE) {
            remove_interim(&self.state.io, &self.state.directory).await?;
        }
        self.forget_interim();
        Ok(())
    }

    fn forget_interim(&self) {
        let mut stored = self.stored.get();
        let uncovered_bytes = self.uncovered_bytes() + std::mem::take(&mut stored.interim_bytes);
        self.reset(stored, uncovered_bytes);
    }

    /// Syncs the segments and stores their state. `clean`: nothing more will be appended.
    pub(super) async fn store(
        &self,
        producers: &RefCell<Producers>,
        clean: bool,
    ) -> Result<(), LogError> {
        let (state, io) = (&*self.state, &self.state.io);
        let _guard = state.file_lock.lock().await;
        if state.is_deleted() {
            return Ok(());
        }
        if self.is_held() && self.is_start_stored() {
            return self.writer.sync_until(state.progress.log_end()).await;
        }
        let active = Rc::clone(&state.segments.active().segment);
        let covered_bytes = self.uncovered_bytes();
        // State and index are taken together, before the flush that makes them true on disk.
        let (checkpoint, index) = match self.is_held() {
            true => (self.of_start(&producers.borrow()), None),
            false => (
                self.snapshot(&active, self.storable(producers), clean),
                self.index_to_store(&active, clean),
            ),
        };
        self.writer.sync_until(state.progress.log_end()).await?;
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
        let stored = Checkpointed {
            log_start: checkpoint.log_start,
            log_end: checkpoint.recovery.offset,
            base: Some(checkpoint.recovery),
            interim_bytes: 0,
        };
        self.reset(stored, self.uncovered_bytes() - covered_bytes);
        Ok(())
    }

    /// A checkpoint that says only where the log starts, and what was known of transactions before its first segment.
    pub(super) fn of_start(&self, producers: &Producers) -> Checkpoint {
        let log_start = self.state.progress.log_start();
        let segments = self.state.segments.snapshot();
        let first = segments
            .iter()
            .map(|it| it.base)
            .filter(|base| *base <= log_start)
            .max();
        let first = first.unwrap_or(log_start);
        Checkpoint {
            producers: producers.before(first, self.state.config.get().is_tiered),
            // Recovery takes no history from these, but needs the epoch of a range that it skips.
            epochs: match self.is_held() {
                true => self.state.epochs.borrow().clone(),
                false => Default::default(),
            },
            ..Checkpoint::of_start(log_start, first)
        }
    }

    /// Only replaces the files. The caller holds the file lock.
    pub(super) async fn replace(&self, checkpoint: &Checkpoint) -> io::Result<()> {
        let path = self.state.directory.join(CHECKPOINT_FILE);
        self.state
            .io
            .replace_file(&path, checkpoint.encode())
            .await?;
        self.copy_into_start_marker(checkpoint).await;
        Ok(())
    }

    /// Keeps a second copy of what deleted segments said about transactions. The next checkpoint retries a failure.
    async fn copy_into_start_marker(&self, checkpoint: &Checkpoint) {
        let (state, start) = (&*self.state, checkpoint.log_start);
        let is_allowed = state.shared.uncheckpointed_bytes_max.get().is_some();
        let is_new = start > Offset(0) && start != self.copied_start.get();
        if !is_allowed || !is_new || checkpoint.producers.transactions.is_empty() {
            return;
        }
        let path = state.directory.join(start_marker::name(start));
        match state.io.replace_file(&path, checkpoint.encode()).await {
            Ok(()) => self.copied_start.set(start),
            Err(error) => {
                tracing::warn!(file = %path.display(), %error, "cannot store the second copy of the transaction state");
            }
        }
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

    /// A copy of the producer state, as far as the feature level allows it in a checkpoint.
    pub(super) fn storable(&self, producers: &RefCell<Producers>) -> Producers {
        let mut producers = producers.borrow().clone();
        if !self.state.shared.stores_evictions.get() {
            producers.evicted = Default::default();
        }
        producers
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
            arrivals: state.arrivals.borrow().clone(),
        }
    }
}
