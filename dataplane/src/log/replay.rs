//! Writes to the segments what a killed process had taken and not written yet, before any log is opened.
//!
//! The bytes go where that process would have put them, so recovery then finds the log as if they had always been there, and checks them like
//! any others. To do it twice does no harm.
//!
//! The memory also shows what each log's files held at the very end. A log that lacks that has lost records since the kill, or was
//! restored from a copy that is too recent for the broker's replica checkpoint to notice.

use std::io;
use std::path::Path;
use std::sync::atomic::AtomicU64;

use super::limits::TERMINATOR_BYTES;
use super::loss::Loss;
use super::notes::{Unwritten, fully_written, unwritten, words_of};
use super::recovery::read_checkpoint;
use super::scan::Scanner;
use super::segment::{base_of, segment_path};
use super::types::{Offset, block_ceil, block_floor};
use crate::io::{Buffer, FilePosition, Io, OpenMode, WriteDurability};

/// So much of a log's last written bytes is compared with its file.
const COMPARED_BYTES_MAX: usize = 16 << 10;

const WORD_BYTES: usize = size_of::<AtomicU64>();

/// The memory of a shard of another process: its buffers one behind the other, then their notes.
pub struct Remains<R> {
    pub buffer_bytes: usize,
    pub buffers: usize,
    /// Reads bytes at a position.
    pub read: R,
}

impl<R: Fn(u64, &mut [u8]) -> io::Result<()>> Remains<R> {
    /// What each buffer has that may be missing in its file, and where the buffer begins. In the order in which it is to be written: a run
    /// that begins in the block that another ends in has a newer copy of it.
    pub(super) fn unwritten(&self) -> io::Result<Vec<(Unwritten, u64)>> {
        self.runs(unwritten)
    }

    fn runs(
        &self,
        select: fn(&[AtomicU64], usize) -> Vec<Unwritten>,
    ) -> io::Result<Vec<(Unwritten, u64)>> {
        let mut found = Vec::new();
        let words = words_of(self.buffer_bytes);
        let mut bytes = vec![0; words * WORD_BYTES];
        for buffer in 0..self.buffers {
            let notes = self.buffers * self.buffer_bytes + buffer * bytes.len();
            (self.read)(notes as u64, &mut bytes)?;
            let words = bytes.as_chunks::<WORD_BYTES>().0.iter();
            let notes: Vec<AtomicU64> = words
                .map(|word| AtomicU64::new(u64::from_ne_bytes(*word)))
                .collect();
            let runs = select(&notes, self.buffer_bytes).into_iter();
            found.extend(runs.map(|run| (run, (buffer * self.buffer_bytes) as u64)));
        }
        found.sort_unstable();
        Ok(found)
    }

    /// Blocks for the run's file, and their position there.
    pub(super) fn blocks(&self, run: &Unwritten, buffer: u64) -> io::Result<(u64, Vec<u8>)> {
        let from = block_floor(run.written as u64);
        // Zeros follow, as they do behind any newest batch, unless another run does.
        let until = block_ceil((run.bytes + TERMINATOR_BYTES) as u64);
        let mut blocks = vec![0; (until - from) as usize];
        let source = buffer + run.start as u64 + from;
        (self.read)(source, &mut blocks[..run.bytes - from as usize])?;
        Ok((run.position + from, blocks))
    }
}

/// Returns how many bytes were missing, or may have been. An error leaves the rest for the next try.
pub async fn replay<I: Io, R: Fn(u64, &mut [u8]) -> io::Result<()>>(
    io: &I,
    data: &Path,
    remains: &Remains<R>,
) -> io::Result<u64> {
    let found = remains.unwritten()?;
    let mut bytes = 0;
    let of_segment = |(one, _): &(Unwritten, u64), (other, _): &(Unwritten, u64)| {
        (&one.directory, one.segment) == (&other.directory, other.segment)
    };
    for runs in found.chunk_by(of_segment) {
        let first = &runs[0].0;
        let directory = data.join(&first.directory);
        let path = segment_path(&directory, first.segment);
        let written = first.position + first.written as u64;
        let file = match io.open(&path, OpenMode::Direct).await {
            // Its first write never began, or its log is gone.
            Err(error) if error.kind() == io::ErrorKind::NotFound && written == 0 => {
                match io.open(&path, OpenMode::DirectCreate).await {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    file => file?,
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let end = first.position + first.bytes as u64;
                if let Ok(true) = is_segment_lost(io, &directory, first.segment, end).await {
                    Loss::Suffix.mark(io, &directory).await?;
                }
                continue;
            }
            file => file?,
        };
        for (run, buffer) in runs {
            let (position, content) = remains.blocks(run, *buffer)?;
            let blocks = Buffer::allocate(content.len());
            let mut blocks = blocks.ok_or(io::ErrorKind::OutOfMemory)?;
            blocks.extend_from_slice(&content);
            let lease = blocks.write_lease(0..content.len());
            let at = FilePosition(position);
            io.write(&file, at, lease, WriteDurability::Written).await?;
            bytes += (run.bytes - run.written) as u64;
        }
        io.sync(&file).await?;
        io.sync_directory(&directory).await?;
    }
    mark_incomplete_logs(io, data, remains).await?;
    Ok(bytes)
}

async fn mark_incomplete_logs<I: Io, R: Fn(u64, &mut [u8]) -> io::Result<()>>(
    io: &I,
    data: &Path,
    remains: &Remains<R>,
) -> io::Result<()> {
    let written = remains.runs(fully_written)?;
    for runs in written.chunk_by(|(one, _), (other, _)| one.directory == other.directory) {
        let (run, buffer) = &runs[runs.len() - 1];
        let skipped = run.bytes.saturating_sub(COMPARED_BYTES_MAX);
        let mut expected = vec![0; run.bytes - skipped];
        (remains.read)(buffer + (run.start + skipped) as u64, &mut expected)?;
        let directory = data.join(&run.directory);
        let position = run.position + skipped as u64;
        // A log that cannot be read fails when it is opened, and one without a directory has left this broker or is reported anyway.
        if let Ok(true) = lacks(io, &directory, run.segment, position, &expected).await {
            Loss::Suffix.mark(io, &directory).await?;
        }
    }
    Ok(())
}

/// Whether a log neither has these bytes nor has deleted their segment.
async fn lacks<I: Io>(
    io: &I,
    directory: &Path,
    segment: Offset,
    position: u64,
    expected: &[u8],
) -> io::Result<bool> {
    let mut scanner = match Scanner::open(io, &segment_path(directory, segment)).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let end = position + expected.len() as u64;
            return is_segment_lost(io, directory, segment, end).await;
        }
        scanner => scanner?,
    };
    scanner.stop_reading_ahead();
    let found = scanner.bytes(position, expected.len()).await?;
    Ok(found.is_none_or(|found| *found != *expected))
}

/// Whether a missing segment, which held bytes up to `end`, was the log's last and was not deleted by the log itself.
async fn is_segment_lost<I: Io>(
    io: &I,
    directory: &Path,
    segment: Offset,
    end: u64,
) -> io::Result<bool> {
    let names = io.list(directory).await?;
    // The log start can lie inside the segment, so the checkpoint must also cover the bytes.
    let is_deleted = read_checkpoint(io, directory).await?.is_some_and(|it| {
        it.log_start > segment && (it.recovery.segment, it.recovery.position) >= (segment, end)
    });
    Ok(!is_deleted && names.iter().all(|name| base_of(name) < Some(segment)))
}
