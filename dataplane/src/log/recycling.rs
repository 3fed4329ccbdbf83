//! A log that fills segment after segment writes its next one over the file that retention has freed.
//!
//! That spares the file system finding blocks and the device discarding them, and every byte is still written once: the file is not zeroed.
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

use super::Log;
use super::limits::{
    RECYCLED_BYTES_MAX, RECYCLED_FILES_MAX, RECYCLING_FREE_PARTS, RECYCLING_TWO_SEGMENTS_MS,
};
use super::segment::{Segment, remove_segment_file};
use super::types::block_floor;
use crate::io::{BLOCK_BYTES, FilePosition, Instant, Io, WriteDurability};

#[derive(Default)]
pub(super) struct Recycling {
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

impl Recycling {
    pub(super) fn note_filled(&self, now: Instant) {
        let [_, last] = self.filled.get();
        self.filled.set([last, Some(now)]);
    }

    fn files(&self) -> usize {
        self.clearing.get() + self.ready.borrow().len()
    }

    fn pop(&self) -> Option<FreedFile> {
        self.ready.borrow_mut().pop()
    }
}

impl<I: Io> Log<I> {
    /// Whether segments have followed each other so quickly that the next one is expected soon. Retention should not let such a log wait.
    pub fn fills_segments(&self) -> bool {
        let [earlier, _] = self.0.recycling.filled.get();
        earlier.is_some_and(|at| self.0.io.now() < at.after_ms(RECYCLING_TWO_SEGMENTS_MS))
    }

    /// Takes over the file of a segment that recovery knows to be deleted, and that the caller has so many `handles` of. False if it is of no
    /// use, or cannot be had.
    pub(super) async fn recycle(&self, segment: &Rc<Segment<I>>, handles: usize) -> bool {
        let (io, recycling) = (&self.0.io, &self.0.recycling);
        let segment_bytes = self.config().segment_bytes;
        let files_max = (RECYCLED_BYTES_MAX / segment_bytes.max(1)).clamp(1, RECYCLED_FILES_MAX);
        let bytes = block_floor(segment.bytes.get());
        let is_of_use =
            (1..=segment_bytes).contains(&bytes) && (recycling.files() as u64) < files_max;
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
        let path = self.0.directory.join(name);
        if segment.remove_index(io).await.is_err()
            || io.rename(segment.path(), &path).await.is_err()
        {
            return false;
        }
        recycling.clearing.set(recycling.clearing.get() + 1);
        let log = self.clone();
        io.spawn(async move {
            log.make_ready(file, FreedFile { path, bytes }, blocks)
                .await
        });
        true
    }

    /// Gives a recycled file the name `path` and returns how many bytes it has; `None` if there is none. The caller makes its new name last
    /// before anything is written.
    pub(super) async fn take_recycled(&self, path: &Path) -> Option<u64> {
        while let Some(freed) = self.0.recycling.pop() {
            if self.0.io.rename(&freed.path, path).await.is_ok() {
                self.0.shared.note_recycled();
                return Some(freed.bytes);
            }
            self.give_back(freed).await;
        }
        None
    }

    /// Before a truncation, after which the offsets in the waiting files may come again. Recovery removes the files.
    pub(super) async fn forget_recycled(&self) {
        while self.0.recycling.clearing.get() > 0 {
            self.pause_for_shortage().await;
        }
        self.0.recycling.ready.take();
    }

    /// Removes the files that wait, once the log has slowed down or the disk is getting full.
    pub(super) async fn give_back_unwanted(&self) {
        if self.0.recycling.files() == 0 || self.may_keep_files().await {
            return;
        }
        while let Some(freed) = self.0.recycling.pop() {
            self.give_back(freed).await;
        }
    }

    async fn may_keep_files(&self) -> bool {
        if !self.fills_segments() || self.is_poisoned() || self.0.closed.get() {
            return false;
        }
        let volume = self.0.io.volume_bytes(&self.0.directory).await;
        volume.is_none_or(|volume| volume.usable >= volume.total / RECYCLING_FREE_PARTS)
    }

    async fn make_ready(&self, file: I::File, freed: FreedFile, blocks: Vec<u64>) {
        let recycling = &self.0.recycling;
        match self.zero_blocks(file, blocks).await {
            Ok(()) => recycling.ready.borrow_mut().push(freed),
            Err(error) => {
                tracing::debug!(file = %freed.path.display(), %error, "cannot recycle the segment file");
                self.give_back(freed).await;
            }
        }
        recycling.clearing.set(recycling.clearing.get() - 1);
    }

    /// The first one too, so that a segment whose first write never came looks as empty as any other.
    async fn zero_blocks(&self, file: I::File, blocks: Vec<u64>) -> io::Result<()> {
        let io = &self.0.io;
        // Its old name must be gone for good before its old bytes are.
        io.sync_directory(&self.0.directory).await?;
        for block in std::iter::once(0).chain(blocks) {
            let zeros = self.0.shared.tails.some_zeros(io, BLOCK_BYTES)?;
            io.write(&file, FilePosition(block), zeros, WriteDurability::Written)
                .await?;
        }
        io.sync(&file).await
    }

    /// What cannot be removed now goes when the log is opened next.
    async fn give_back(&self, freed: FreedFile) {
        let _ = remove_segment_file(&self.0.io, &freed.path, freed.bytes).await;
    }
}
