//! Writes to the segments what a killed process had taken and not written yet, before any log is opened.
//!
//! The bytes go where that process would have put them, so recovery then finds the log as if they had always been there, and checks them like
//! any others. To do it twice does no harm.
//!
//! The memory also shows what each log's files held at the very end, which `witness.rs` keeps for recovery.

use std::io;
use std::path::Path;
use std::sync::atomic::AtomicU64;

use super::limits::TERMINATOR_BYTES;
use super::loss::Loss;
use super::notes::{Unwritten, fully_written, unwritten, words_of};
use super::recovery::read_checkpoint;
use super::segment::segment_path;
use super::types::{block_ceil, block_floor};
use super::witness::{self, Witness, is_segment_lost};
use crate::io::{Buffer, FilePosition, Io, OpenMode, WriteDurability};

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
                if let Ok(names) = io.list(&directory).await
                    && let Ok(checkpoint) = read_checkpoint(io, &directory).await
                    && is_segment_lost(first.segment, end, &names, checkpoint.as_ref())
                {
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
    store_witnesses(io, data, remains).await?;
    Ok(bytes)
}

async fn store_witnesses<I: Io, R: Fn(u64, &mut [u8]) -> io::Result<()>>(
    io: &I,
    data: &Path,
    remains: &Remains<R>,
) -> io::Result<()> {
    let written = remains.runs(fully_written)?;
    for runs in written.chunk_by(|(one, _), (other, _)| one.directory == other.directory) {
        let (run, buffer) = &runs[runs.len() - 1];
        let skipped = run.bytes.saturating_sub(witness::BYTES_MAX);
        let mut expected = vec![0; run.bytes - skipped];
        (remains.read)(buffer + (run.start + skipped) as u64, &mut expected)?;
        let directory = data.join(&run.directory);
        let witness = Witness::of(run.segment, run.position + run.bytes as u64, &expected);
        // A log without a directory has left this broker or is reported anyway, and one that cannot be read fails when it is opened.
        if witness.store(io, &directory).await.is_err()
            && let Ok(names) = io.list(&directory).await
            && let Ok(checkpoint) = read_checkpoint(io, &directory).await
            && let Ok(true) = witness
                .is_lost(io, &directory, &names, checkpoint.as_ref())
                .await
        {
            Loss::Suffix.mark(io, &directory).await?;
        }
    }
    Ok(())
}
