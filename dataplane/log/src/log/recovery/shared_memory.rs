//! Reads the buffers that a killed process left in shared memory.

use std::io;
use std::path::Path;
use std::sync::atomic::AtomicU64;

use crate::io::{Buffer, Pool, Slice};
use crate::log::memory::notes::{self, Unwritten, words_of};
use crate::log::recovery::patch::Extent;

const WORD_BYTES: usize = size_of::<AtomicU64>();

/// The memory of a shard of another process: its buffers one behind the other, then their notes.
pub struct Remains<R> {
    pub buffer_bytes: usize,
    pub buffers: usize,
    /// Reads bytes at a position.
    pub read: R,
}

impl<R: Fn(u64, &mut [u8]) -> io::Result<()>> Remains<R> {
    /// The runs that may be missing in their files, each with the position of its buffer.
    pub(crate) fn unwritten(&self) -> io::Result<Vec<(Unwritten, u64)>> {
        self.runs(notes::unwritten)
    }

    /// The runs that their files have in full, ordered by log and position.
    pub(crate) fn fully_written(&self) -> io::Result<Vec<(Unwritten, u64)>> {
        self.runs(notes::fully_written)
    }

    /// The part of a run that may be missing.
    pub(crate) fn extent(&self, run: &Unwritten, buffer: u64) -> io::Result<Extent> {
        let source = buffer + (run.start + run.written) as u64;
        Ok(Extent {
            segment: run.segment,
            position: run.position + run.written as u64,
            bytes: self.copy(source, run.bytes - run.written)?,
            follows_unflushed: false,
        })
    }

    /// The buffers of the journal with this marker.
    pub(crate) fn journal_slots(&self, marker: &str) -> io::Result<Vec<Slice>> {
        let mut owned = Vec::new();
        for buffer in 0..self.buffers {
            if notes::owner(&self.notes(buffer)?).is_some_and(|name| name == Path::new(marker)) {
                owned.push((buffer * self.buffer_bytes) as u64);
            }
        }
        if owned.is_empty() {
            return Ok(Vec::new());
        }
        // A pool gets huge pages. With small ones, the page faults take longer than the copy.
        let pool = Pool::new(self.buffer_bytes, owned.len())?;
        let copy = |position| self.copy_into(pool.take(), position, self.buffer_bytes);
        owned.into_iter().map(copy).collect()
    }

    pub(crate) fn copy(&self, position: u64, bytes: usize) -> io::Result<Slice> {
        self.copy_into(Buffer::allocate(bytes), position, bytes)
    }

    fn copy_into(&self, buffer: Option<Buffer>, position: u64, bytes: usize) -> io::Result<Slice> {
        let mut copy = buffer.ok_or(io::ErrorKind::OutOfMemory)?;
        let mut result = Ok(());
        copy.append(bytes, |target| result = (self.read)(position, target));
        result.map(|()| copy.slice(0..bytes))
    }

    fn runs(
        &self,
        select: fn(&[AtomicU64], usize) -> Vec<Unwritten>,
    ) -> io::Result<Vec<(Unwritten, u64)>> {
        let mut found = Vec::new();
        for buffer in 0..self.buffers {
            let runs = select(&self.notes(buffer)?, self.buffer_bytes).into_iter();
            found.extend(runs.map(|run| (run, (buffer * self.buffer_bytes) as u64)));
        }
        found.sort_unstable();
        Ok(found)
    }

    fn notes(&self, buffer: usize) -> io::Result<Vec<AtomicU64>> {
        let mut bytes = vec![0; words_of(self.buffer_bytes) * WORD_BYTES];
        let position = self.buffers * self.buffer_bytes + buffer * bytes.len();
        (self.read)(position as u64, &mut bytes)?;
        let words = bytes.as_chunks::<WORD_BYTES>().0.iter();
        Ok(words
            .map(|word| AtomicU64::new(u64::from_ne_bytes(*word)))
            .collect())
    }
}
