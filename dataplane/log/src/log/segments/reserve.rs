//! A shard's reserve file, `DATA/reserve-<shard>`: blocks that are allocated and never written, so that no other program can take them.
//!
//! The file has no content and no format. It begins with a hole, which makes `cp` and `tar --sparse` skip all of it.

use std::cell::Cell;
use std::io;
use std::path::{Path, PathBuf};

use crate::io::{FilePosition, Io, OpenMode};
use crate::log::types::{block_floor, is_shortage};

pub const PREFIX: &str = "reserve-";
pub const HOLE_BYTES: u64 = 64 * 1024;

/// One task at a time may use it.
pub(super) struct ReserveFile {
    path: PathBuf,
    bytes: Cell<u64>,
    is_usable: Cell<bool>,
}

impl ReserveFile {
    pub(super) fn new(data: &Path, shard: usize) -> ReserveFile {
        ReserveFile {
            path: data.join(format!("{PREFIX}{shard}")),
            bytes: Cell::new(0),
            is_usable: Cell::new(true),
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes.get()
    }

    /// False once the file has failed for another reason than a shortage, as it does without `fallocate`.
    pub(super) fn is_usable(&self) -> bool {
        self.is_usable.get()
    }

    /// Reads the size of the file, which an earlier process or an operator may have changed.
    pub(super) async fn load<I: Io>(&self, io: &I) {
        let length = async {
            let file = io.open(&self.path, OpenMode::ReadCached).await?;
            io.file_bytes(&file).await
        };
        match length.await {
            Ok(length) => self
                .bytes
                .set(block_floor(length.saturating_sub(HOLE_BYTES))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => self.bytes.set(0),
            Err(error) => self.note_error(&error),
        }
    }

    /// The size stays as it is if this fails.
    pub(super) async fn resize<I: Io>(&self, io: &I, bytes: u64) {
        let bytes = block_floor(bytes);
        if self.is_usable()
            && bytes != self.bytes()
            && let Err(error) = self.try_resize(io, bytes).await
        {
            self.note_error(&error);
        }
    }

    async fn try_resize<I: Io>(&self, io: &I, bytes: u64) -> io::Result<()> {
        let file = io.open(&self.path, OpenMode::DirectCreate).await?;
        let (length, wanted) = (io.file_bytes(&file).await?, HOLE_BYTES + bytes);
        let end = length.max(HOLE_BYTES);
        if bytes < self.bytes() || wanted <= end {
            io.truncate(&file, wanted.min(length)).await?;
            self.bytes.set(block_floor(wanted.min(end) - HOLE_BYTES));
            // A journaling file system reuses freed blocks only after a commit.
            return io.sync(&file).await;
        }
        if let Err(error) = io.allocate(&file, FilePosition(end), wanted - end).await {
            // A failed allocation may keep every block that it found.
            io.truncate(&file, length).await?;
            return Err(error);
        }
        self.bytes.set(bytes);
        Ok(())
    }

    fn note_error(&self, error: &io::Error) {
        if !is_shortage(error) && self.is_usable.replace(false) {
            tracing::warn!(
                file = %self.path.display(), %error,
                "cannot allocate the disk reserve; the broker leaves that much space free instead, which other programs can take"
            );
        }
    }
}
