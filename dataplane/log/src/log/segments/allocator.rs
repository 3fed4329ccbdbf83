//! Supplies the files of one log's segments, and disposes of them. A new segment gets a recycled file of the same log, else a spare file of
//! the shard (`spare.rs`), else an empty one.
//!
//! A log that fills segments quickly recycles the files that retention frees. The file system then need not allocate blocks, nor the device
//! discard them, and every byte is still written once, because the file is not zeroed.
//!
//! ```text
//!   <base>.log --renamed for good--> <n>.recycled.tmp --a few blocks zeroed, flushed--> ready --take: renamed--> <later base>.log
//! ```
//! Recovery needs to know nothing of this. It takes a batch whose offset is due, and the file stays in its own log, where all of its
//! offsets are past. Only a torn write could give an old batch a new offset, and those that it could are zeroed (`split_headers.rs`). Files
//! that wait are removed when the log is opened or cut, like any `.tmp`, so none is there should its offsets come again.

use std::cell::{Cell, RefCell};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use crate::io::{BLOCK_BYTES, FilePosition, Instant, Io, WriteDurability};
use crate::log::limits::{
    RECYCLED_BYTES_MAX, RECYCLED_FILES_MAX, RECYCLING_FREE_PARTS, RECYCLING_FREE_SEGMENTS,
    RECYCLING_TWO_SEGMENTS_MS,
};
use crate::log::segments::active::ActiveSegment;
use crate::log::segments::segment::{Segment, ignore_missing, remove_segment_file};
use crate::log::state::LogState;
use crate::log::types::block_floor;

pub(crate) struct SegmentAllocator<I: Io> {
    state: Rc<LogState<I>>,
    /// When the last two segments were full, the earlier one first.
    filled: Cell<[Option<Instant>; 2]>,
    /// Files that are being made ready.
    clearing: Cell<usize>,
    ready: RefCell<Vec<FreedFile>>,
}

struct FreedFile {
    path: PathBuf,
    /// In whole blocks.
    bytes: u64,
}

impl<I: Io> SegmentAllocator<I> {
    pub(crate) fn new(state: Rc<LogState<I>>) -> Rc<SegmentAllocator<I>> {
        Rc::new(SegmentAllocator {
            state,
            filled: Cell::default(),
            clearing: Cell::new(0),
            ready: RefCell::default(),
        })
    }

    /// Creates the file of a new segment that may grow to `bytes_max`.
    pub(crate) async fn create(
        &self,
        segment: &ActiveSegment<I>,
        bytes_max: u64,
    ) -> io::Result<()> {
        let (io, watch) = (&self.state.io, &self.state.io_watch);
        // Any file of this name is left over from before a truncation.
        let index = segment.segment.index_path();
        ignore_missing(watch.allocating(io.remove_file(&index)).await)?;
        let prepared = match watch.allocating(self.take_recycled(segment.path())).await {
            None => {
                let spares = &self.state.shared.spares;
                watch
                    .allocating(spares.take(io, segment.path(), bytes_max))
                    .await?
            }
            recycled => recycled,
        };
        let file = watch.allocating(segment.create(io)).await?;
        if prepared.is_none() {
            watch.allocating(io.truncate(&file, 0)).await?;
        }
        // No write may count as flushed before the file's name is durable.
        watch
            .allocating(io.sync_directory(&self.state.directory))
            .await?;
        if let Some(bytes) = prepared {
            segment.allocated.set(bytes);
        }
        Ok(())
    }

    /// Removes the files of a segment of which the caller has `handles` references, or makes a spare of it if one is wanted.
    pub(crate) async fn free(&self, segment: &Rc<Segment<I>>, handles: usize) -> io::Result<()> {
        let (io, spares) = (&self.state.io, &self.state.shared.spares);
        segment.remove_index(io).await?;
        let may_offer = spares.wants_more()
            && !self.state.shared.disk.is_full()
            && segment.open_if_alone(io, handles).await.is_some();
        if may_offer && spares.offer(io, segment.path()).await {
            return Ok(());
        }
        remove_segment_file(io, segment.path(), segment.bytes.get()).await
    }

    /// The log has rolled a segment that was at least half full.
    pub(crate) fn note_filled(&self) {
        let [_, last] = self.filled.get();
        self.filled.set([last, Some(self.state.io.now())]);
    }

    fn files(&self) -> usize {
        self.clearing.get() + self.ready.borrow().len()
    }

    fn pop(&self) -> Option<FreedFile> {
        self.ready.borrow_mut().pop()
    }

    /// Whether segments have followed each other so quickly that the next one is expected soon. Retention should not let such a log wait.
    pub(crate) fn fills_segments(&self) -> bool {
        let [earlier, _] = self.filled.get();
        earlier.is_some_and(|at| self.state.io.now() < at.after_ms(RECYCLING_TWO_SEGMENTS_MS))
    }

    /// Takes over the file of a segment that recovery knows to be deleted, and that the caller has so many `handles` of. False if it is of no
    /// use, or cannot be had.
    pub(crate) async fn recycle(self: &Rc<Self>, segment: &Rc<Segment<I>>, handles: usize) -> bool {
        let io = &self.state.io;
        let segment_bytes = self.state.config.get().segment_bytes;
        let files_max = (RECYCLED_BYTES_MAX / segment_bytes.max(1)).clamp(1, RECYCLED_FILES_MAX);
        let bytes = block_floor(segment.bytes.get());
        let is_of_use = (1..=segment_bytes).contains(&bytes) && (self.files() as u64) < files_max;
        let Some(blocks) = segment.split_headers.borrow().blocks() else {
            return false;
        };
        if !is_of_use || !self.may_keep_files().await {
            return false;
        }
        let Some(file) = segment.open_if_alone(io, handles).await else {
            return false;
        };
        let name = format!("{:016x}.recycled.tmp", io.random_u64());
        let path = self.state.directory.join(name);
        if segment.remove_index(io).await.is_err()
            || io.rename(segment.path(), &path).await.is_err()
        {
            return false;
        }
        self.clearing.set(self.clearing.get() + 1);
        let allocator = Rc::clone(self);
        io.spawn(async move {
            allocator
                .make_ready(file, FreedFile { path, bytes }, blocks)
                .await
        });
        true
    }

    /// Gives a recycled file the name `path` and returns how many bytes it has; `None` if there is none. The caller makes its new name last
    /// before anything is written.
    async fn take_recycled(&self, path: &Path) -> Option<u64> {
        while let Some(freed) = self.pop() {
            if self.state.io.rename(&freed.path, path).await.is_ok() {
                self.state.shared.note_recycled();
                return Some(freed.bytes);
            }
            self.give_back(freed).await;
        }
        None
    }

    /// Before a truncation, after which the offsets in the waiting files may come again. Recovery removes the files.
    pub(crate) async fn forget_recycled(&self) {
        while self.clearing.get() > 0 {
            self.state.pause_for_shortage().await;
        }
        self.ready.take();
    }

    /// Removes the files that wait, once the log has slowed down or the disk is getting full.
    pub(crate) async fn give_back_unwanted(&self) {
        if self.files() == 0 || self.may_keep_files().await {
            return;
        }
        while let Some(freed) = self.pop() {
            self.give_back(freed).await;
        }
    }

    async fn may_keep_files(&self) -> bool {
        if !self.fills_segments() || self.state.progress.is_poisoned() || self.state.is_closed() {
            return false;
        }
        let volume = self.state.io.volume_bytes(&self.state.directory).await;
        let segment_bytes = self.state.config.get().segment_bytes;
        let enough = segment_bytes.saturating_mul(RECYCLING_FREE_SEGMENTS);
        volume.is_none_or(|volume| volume.usable >= enough.min(volume.total / RECYCLING_FREE_PARTS))
    }

    async fn make_ready(&self, file: I::File, freed: FreedFile, blocks: Vec<u64>) {
        match self.zero_blocks(file, blocks).await {
            Ok(()) => self.ready.borrow_mut().push(freed),
            Err(error) => {
                tracing::debug!(file = %freed.path.display(), %error, "cannot recycle the segment file");
                self.give_back(freed).await;
            }
        }
        self.clearing.set(self.clearing.get() - 1);
    }

    /// The first one too, so that a segment whose first write never came looks as empty as any other.
    async fn zero_blocks(&self, file: I::File, blocks: Vec<u64>) -> io::Result<()> {
        let io = &self.state.io;
        // Its old name must be gone for good before its old bytes are.
        io.sync_directory(&self.state.directory).await?;
        for block in std::iter::once(0).chain(blocks) {
            let zeros = self.state.shared.tails.some_zeros(io, BLOCK_BYTES)?;
            io.write(&file, FilePosition(block), zeros, WriteDurability::Written)
                .await?;
        }
        io.sync(&file).await
    }

    /// What cannot be removed now goes when the log is opened next.
    async fn give_back(&self, freed: FreedFile) {
        let _ = remove_segment_file(&self.state.io, &freed.path, freed.bytes).await;
    }
}
