//! Verifies the batches of a segment file straight from the disk, and finds where a corrupt range ends.
//!
//! It opens the file by its path, bypasses the tail and the chunk cache, and holds one buffer whatever the size of a batch. After a corrupt
//! batch it resynchronizes in the cheapest way that works:
//!
//! 1. The batch's own length leads to a header with the offset that follows its last one.
//! 2. A scan finds a valid batch whose successors lead to the next index entry. A batch that is only a record's value does not.
//! 3. The next index entry, or the end of the segment.

use std::io;
use std::ops::Range;

use wire::{BATCH_HEADER_BYTES, BatchHeader};

use crate::io::{BLOCK_BYTES, Buffer, FilePosition, Io, OpenMode};
use crate::log::format::index::Index;
use crate::log::io_watch::Operation;
use crate::log::limits::{
    CRC_BYTES_PER_STEP, RESYNC_BYTES_MAX, RESYNC_HEADERS_MAX, RESYNC_READ_ERRORS_MAX, SCAN_BYTES,
};
use crate::log::read::corruption::ranges::{Cause, Entry, check_header, is_transient};
use crate::log::read::reader::Reader;
use crate::log::read::window::CRC_START;
use crate::log::segments::segment::Segment;
use crate::log::types::{Boundary, Offset, block_ceil, block_floor};
use crate::task::pace::Pace;

/// Where the magic byte is in a batch.
const MAGIC_POSITION: usize = 16;

pub(crate) struct Verifier<'a, I: Io> {
    reader: &'a Reader<I>,
    segment: &'a Segment<I>,
    /// The file holds all batches before this.
    end: Boundary,
    file: Option<I::File>,
    /// Loaded at the first corrupt batch, unless the segment has its index in memory.
    stored_index: Option<Option<Index>>,
    buffer: Option<Buffer>,
    buffer_position: u64,
    /// A large read of this part failed, so it is read one block at a time.
    suspect: Range<u64>,
    read_errors: u32,
    pace: Pace,
}

enum Failure {
    Corrupt(Cause),
    Transient(io::Error),
}

impl From<Cause> for Failure {
    fn from(cause: Cause) -> Failure {
        Failure::Corrupt(cause)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        match error.kind() {
            _ if is_transient(&error) => Failure::Transient(error),
            io::ErrorKind::NotFound => Cause::Missing.into(),
            _ => Cause::Unreadable(error.raw_os_error().unwrap_or_default()).into(),
        }
    }
}

/// Separates what is known about the data from a failure that says nothing about it.
fn verdict<T>(result: Result<T, Failure>) -> io::Result<Result<T, Cause>> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(Failure::Corrupt(cause)) => Ok(Err(cause)),
        Err(Failure::Transient(error)) => Err(error),
    }
}

impl<'a, I: Io> Verifier<'a, I> {
    pub(crate) fn new(reader: &'a Reader<I>, segment: &'a Segment<I>, end: Boundary) -> Self {
        Verifier {
            reader,
            segment,
            end,
            file: None,
            stored_index: None,
            buffer: None,
            buffer_position: 0,
            suspect: 0..0,
            read_errors: 0,
            pace: Pace::default(),
        }
    }

    /// The batch or the corrupt range that starts at `at`. A very long range is returned in parts. Errors are transient.
    pub(crate) async fn entry(&mut self, at: Boundary) -> io::Result<Entry> {
        let cause = match self.batch(at).await? {
            Ok((header, end)) => return Ok(Entry::Batch { header, end }),
            Err(cause) => cause,
        };
        self.read_errors = 0;
        let (mut end, mut last_cause) = (at, cause);
        loop {
            end = match last_cause {
                Cause::Missing => self.end,
                // Unless a corrupt length points beyond the end of the file, nothing follows.
                Cause::Short => self.scan(end, self.end).await?.unwrap_or(self.end),
                _ => self.resynchronize(end).await?,
            };
            if end.position >= self.end.position
                || end.position - at.position >= RESYNC_BYTES_MAX
                || self.read_errors >= RESYNC_READ_ERRORS_MAX
            {
                break;
            }
            match self.batch(end).await? {
                Ok(_) => break,
                Err(cause) => last_cause = cause,
            }
        }
        Ok(Entry::Corrupt { end, cause })
    }

    /// The header and the end of the batch at `at`, if it is intact.
    pub(crate) async fn batch(
        &mut self,
        at: Boundary,
    ) -> io::Result<Result<(BatchHeader, Boundary), Cause>> {
        verdict(self.check_batch(at).await)
    }

    async fn check_batch(&mut self, at: Boundary) -> Result<(BatchHeader, Boundary), Failure> {
        let header = self.header(at.position).await?;
        let end = at.after(
            &header,
            check_header(&self.reader.state, &header, at, self.end)?,
        );
        let (mut position, mut crc) = (at.position + CRC_START, 0);
        while position < end.position {
            let bytes = self.bytes(position..end.position).await?;
            crc = crc32c::crc32c_append(crc, bytes);
            let length = bytes.len();
            position += length as u64;
            self.pace.steps(1 + length / CRC_BYTES_PER_STEP).await;
        }
        match crc == header.crc {
            true => Ok((header, end)),
            false => Err(Cause::Crc.into()),
        }
    }

    /// The next boundary after a corrupt batch at `at`.
    async fn resynchronize(&mut self, at: Boundary) -> io::Result<Boundary> {
        let limit = self.next_known_boundary(at).await;
        if let Ok(header) = verdict(self.header(at.position).await)?
            && let Ok(bytes) = header.batch_bytes()
        {
            let header = BatchHeader {
                base_offset: at.offset.0,
                ..header
            };
            let end = at.after(&header, bytes as u64);
            if end.offset > at.offset && self.leads_to(end, limit, 1).await? {
                return Ok(end);
            }
        }
        Ok(self.scan(at, limit).await?.unwrap_or(limit))
    }

    async fn next_known_boundary(&mut self, at: Boundary) -> Boundary {
        let is_loaded = self.segment.index.borrow().is_some();
        if !is_loaded && self.stored_index.is_none() {
            let stored = self
                .segment
                .load_index(&self.reader.state.io, self.end.position);
            self.stored_index = Some(stored.await.ok().flatten());
        }
        let loaded = self.segment.index.borrow();
        let index = (loaded.as_ref()).or(self.stored_index.as_ref().and_then(Option::as_ref));
        let next = index.and_then(|index| index.first_after(at.position));
        next.map_or(self.end, |next| next.min(self.end))
    }

    /// Looks for the first intact batch between the corrupt one at `at` and `limit`.
    async fn scan(&mut self, at: Boundary, limit: Boundary) -> io::Result<Option<Boundary>> {
        let has_index =
            self.segment.index.borrow().is_some() || matches!(self.stored_index, Some(Some(_)));
        // Without an index the limit is far away, and other corruption before it must not disqualify a candidate.
        let headers = if has_index { RESYNC_HEADERS_MAX } else { 1 };
        let mut magic = at.position + (BATCH_HEADER_BYTES + MAGIC_POSITION) as u64;
        while magic < limit.position && self.read_errors < RESYNC_READ_ERRORS_MAX {
            let until = limit.position.min(magic + CRC_BYTES_PER_STEP as u64);
            self.pace.step().await;
            let bytes = match verdict(self.bytes(magic..until).await)? {
                Ok(bytes) => bytes,
                Err(Cause::Short | Cause::Missing) => break,
                Err(_) => {
                    magic = block_floor(magic) + BLOCK_BYTES as u64;
                    continue;
                }
            };
            let Some(found) = bytes.iter().position(|byte| *byte == 2) else {
                magic += bytes.len() as u64;
                continue;
            };
            let position = magic + found as u64 - MAGIC_POSITION as u64;
            magic += found as u64 + 1;
            let Ok(header) = verdict(self.header(position).await)? else {
                continue;
            };
            let offset = Offset(header.base_offset);
            let candidate = Boundary { position, offset };
            if offset > at.offset
                && self.leads_to(candidate, limit, 1 + headers).await?
                && self.batch(candidate).await?.is_ok()
            {
                return Ok(Some(candidate));
            }
        }
        Ok(None)
    }

    /// Whether valid headers follow each other from `at` on, either exactly up to `limit` or `headers` times.
    async fn leads_to(
        &mut self,
        mut at: Boundary,
        limit: Boundary,
        headers: u32,
    ) -> io::Result<bool> {
        for _ in 0..headers {
            if at.position >= limit.position {
                break;
            }
            let Ok(header) = verdict(self.header(at.position).await)? else {
                return Ok(false);
            };
            let Ok(bytes) = check_header(&self.reader.state, &header, at, limit) else {
                return Ok(false);
            };
            at = at.after(&header, bytes);
        }
        Ok(at.position < limit.position || at == limit)
    }

    async fn header(&mut self, position: u64) -> Result<BatchHeader, Failure> {
        let end = position + BATCH_HEADER_BYTES as u64;
        if end > self.end.position {
            return Err(Cause::Header.into());
        }
        let (mut header, mut filled) = ([0; BATCH_HEADER_BYTES], 0);
        while filled < BATCH_HEADER_BYTES {
            let bytes = self.bytes(position + filled as u64..end).await?;
            header[filled..filled + bytes.len()].copy_from_slice(bytes);
            filled += bytes.len();
        }
        Ok(BatchHeader::parse(&header))
    }

    /// Bytes from the start of a range on, at least one.
    async fn bytes(&mut self, range: Range<u64>) -> Result<&[u8], Failure> {
        let held = self.buffer.as_ref().map_or(0, Buffer::len) as u64;
        if !(self.buffer_position..self.buffer_position + held).contains(&range.start) {
            self.fill(block_floor(range.start)).await?;
        }
        let held = self.buffer.as_ref().map_or(&[][..], Buffer::as_slice);
        let start = (range.start - self.buffer_position) as usize;
        let end = held.len().min((range.end - self.buffer_position) as usize);
        let bytes = held.get(start..end).filter(|bytes| !bytes.is_empty());
        bytes.ok_or(Cause::Short.into())
    }

    /// A block counts as unreadable only after two reads of it have failed.
    async fn fill(&mut self, position: u64) -> Result<(), Failure> {
        let end = block_ceil(self.end.position).min(position + SCAN_BYTES as u64);
        let block_end = position + BLOCK_BYTES as u64;
        let is_suspect = self.suspect.contains(&position);
        let first = position..if is_suspect { block_end } else { end };
        if verdict(self.read(first).await)?.is_ok() {
            return Ok(());
        }
        if !is_suspect {
            self.suspect = position..end;
        }
        let second = self.read(position..block_end).await;
        self.read_errors += u32::from(second.is_err());
        second
    }

    async fn read(&mut self, blocks: Range<u64>) -> Result<(), Failure> {
        let (state, io) = (&self.reader.state, &self.reader.state.io);
        let file = match &self.file {
            Some(file) => file,
            None => {
                let opening = io.open(self.segment.path(), OpenMode::ReadDirect);
                let file = state.io_watch.during(Operation::Read, opening).await?;
                self.file.insert(file)
            }
        };
        let reused = (self.buffer.take()).or_else(|| state.shared.verifier_buffer.take());
        let reused = reused.and_then(|mut it| it.clear().then_some(it));
        let buffer = reused.or_else(|| Buffer::allocate(SCAN_BYTES));
        let buffer = buffer.ok_or(io::Error::from(io::ErrorKind::OutOfMemory))?;
        let bytes = (blocks.end - blocks.start) as usize;
        let reading = io.read(file, FilePosition(blocks.start), buffer, bytes);
        let (result, mut buffer) = state.io_watch.during(Operation::Read, reading).await;
        if result.is_ok() || buffer.clear() {
            self.buffer = Some(buffer);
        }
        self.buffer_position = blocks.start;
        result?;
        Ok(())
    }
}

impl<I: Io> Drop for Verifier<'_, I> {
    fn drop(&mut self) {
        if let Some(buffer) = self.buffer.take() {
            self.reader.state.shared.verifier_buffer.set(Some(buffer));
        }
    }
}
