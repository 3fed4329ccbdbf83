//! Writes a Raft log's records over zeros that it has written ahead.
//!
//! The flush of an append waits for the device three times on ext4, because the file system must
//! commit the file's new length and blocks. The flush of an overwrite waits once. Writes go through
//! the page cache, so that a record which needs no flush never waits for the device.

use super::reserve::is_out_of_space;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// One flush in about a thousand small commits extends the file by this much.
const ZEROS_BYTES: u64 = 256 << 10;

/// Consecutive records of one file.
pub(super) struct Piece {
    pub(super) file: Arc<File>,
    pub(super) offset: u64,
    pub(super) bytes: Vec<u8>,
}

pub(super) struct Work {
    pub(super) pieces: Vec<Piece>,
    /// The log's position after the pieces.
    pub(super) end: u64,
    pub(super) flush: bool,
    /// Deleted after the flush.
    pub(super) deletions: Vec<PathBuf>,
}

/// Dropping it removes the zeros, unless a write has failed.
pub(super) struct LogWriter {
    directory: PathBuf,
    /// No file is closed below this size, so zeros up to it are always overwritten.
    file_bytes: u64,
    tail: Option<Tail>,
    /// After a failed flush the kernel may report success for pages that it has dropped.
    failure: Option<io::Error>,
}

/// The file that was written last.
struct Tail {
    file: Arc<File>,
    records_end: u64,
    zeros_end: u64,
    is_flushed: bool,
}

impl LogWriter {
    pub(super) fn new(directory: &Path, file_bytes: u64) -> Self {
        LogWriter {
            directory: directory.to_owned(),
            file_bytes,
            tail: None,
            failure: None,
        }
    }

    /// Blocks until the work is done. After one error, all work fails.
    pub(super) fn write(&mut self, work: Work) -> io::Result<()> {
        if self.failure.is_none() {
            self.failure = self.try_write(work).err();
        }
        self.failure.as_ref().map_or(Ok(()), |it| Err(copy_of(it)))
    }

    fn try_write(&mut self, work: Work) -> io::Result<()> {
        for piece in work.pieces {
            self.write_piece(piece)?;
        }
        if work.flush {
            self.flush()?;
        }
        if !work.deletions.is_empty() {
            work.deletions.iter().try_for_each(fs::remove_file)?;
            self.flush_directory()?;
        }
        Ok(())
    }

    fn write_piece(&mut self, piece: Piece) -> io::Result<()> {
        if piece.offset == 0 {
            // Only the last file with records may be torn, and none before it may be missing.
            self.flush()?;
            self.flush_directory()?;
            self.tail = None;
        }
        let tail = self.tail.get_or_insert(Tail {
            file: piece.file,
            records_end: piece.offset,
            zeros_end: piece.offset,
            is_flushed: true,
        });
        assert_eq!(tail.records_end, piece.offset, "pieces are consecutive");
        tail.is_flushed = false;
        tail.file.write_all_at(&piece.bytes, piece.offset)?;
        tail.records_end += piece.bytes.len() as u64;
        if tail.records_end < tail.zeros_end || tail.records_end >= self.file_bytes {
            return Ok(());
        }
        tail.zeros_end = self.file_bytes.min(tail.records_end + ZEROS_BYTES);
        let zeros = vec![0; (tail.zeros_end - tail.records_end) as usize];
        match tail.file.write_all_at(&zeros, tail.records_end) {
            // The records' own blocks are allocated beforehand, and they need no zeros.
            Err(error) if is_out_of_space(&error) => Ok(()),
            result => result,
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        if let Some(tail) = self.tail.as_mut().filter(|tail| !tail.is_flushed) {
            tail.file.sync_data()?;
            tail.is_flushed = true;
        }
        Ok(())
    }

    fn flush_directory(&self) -> io::Result<()> {
        File::open(&self.directory)?.sync_all()
    }
}

impl Drop for LogWriter {
    fn drop(&mut self) {
        if let (Some(tail), None) = (&self.tail, &self.failure)
            && let Err(error) = tail.file.set_len(tail.records_end)
        {
            tracing::warn!(%error, "cannot remove the zeros at the end of the Raft log");
        }
    }
}

pub(super) fn copy_of(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), error.to_string())
}
