//! Walks the batches of a segment file from the disk: for recovery.

use std::io;
use std::ops::RangeInclusive;
use std::path::Path;

use wire::marker::{self, TransactionMarker};
use wire::{BATCH_HEADER_BYTES, Batch, BatchHeader, Records};

use crate::io::{BLOCK_BYTES, Buffer, FilePosition, Io, OpenMode, Slice};
use crate::log::limits::{BATCH_BYTES_MAX, SCAN_BYTES};
use crate::log::types::{Offset, block_ceil, block_floor};

pub(crate) struct Scanner<I: Io> {
    io: I,
    file: I::File,
    file_bytes: u64,
    /// What is read at once, at least.
    read_bytes: usize,
    chunk_position: u64,
    chunk: Slice,
}

impl<I: Io> Scanner<I> {
    pub(crate) async fn open(io: &I, path: &Path) -> io::Result<Scanner<I>> {
        // What the page cache had of it would hinder the writes that follow.
        let file = io.open(path, OpenMode::ReadDirect).await?;
        let file_bytes = io.file_bytes(&file).await?;
        Ok(Scanner {
            io: io.clone(),
            file,
            file_bytes,
            read_bytes: SCAN_BYTES,
            chunk_position: 0,
            chunk: Slice::default(),
        })
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        self.file_bytes
    }

    /// The walk is over: what is asked for from here on lies here and there.
    pub(crate) fn stop_reading_ahead(&mut self) {
        self.read_bytes = 0;
    }

    /// The header at `position`, if one could stand there: a whole batch of format 2 that begins with an offset that is due and lies in the
    /// file.
    pub(crate) async fn header(
        &mut self,
        position: u64,
        due: RangeInclusive<Offset>,
    ) -> io::Result<Option<BatchHeader>> {
        let Some(bytes) = self.bytes(position, BATCH_HEADER_BYTES).await? else {
            return Ok(None);
        };
        let Some(bytes) = bytes.first_chunk() else {
            return Ok(None);
        };
        let header = BatchHeader::parse(bytes);
        let length = header.batch_bytes().unwrap_or(usize::MAX);
        let next = header
            .base_offset
            .checked_add(i64::from(header.last_offset_delta) + 1);
        let plausible = header.magic == 2
            && due.contains(&Offset(header.base_offset))
            && header.last_offset_delta >= 0
            && next.is_some()
            && length <= BATCH_BYTES_MAX
            && length as u64 <= self.file_bytes - position;
        Ok(plausible.then_some(header))
    }

    /// Whether the batch with this plausible header is as its CRC says.
    pub(crate) async fn is_whole(
        &mut self,
        position: u64,
        header: &BatchHeader,
    ) -> io::Result<bool> {
        let Ok(length) = header.batch_bytes() else {
            return Ok(false);
        };
        let Some(bytes) = self.bytes(position, length).await? else {
            return Ok(false);
        };
        Ok(Batch::first(&Records::from_slice(&bytes)).is_ok_and(|batch| batch.check_crc().is_ok()))
    }

    /// The content of the batch with this plausible header, if it is an intact transaction marker.
    pub(crate) async fn marker(
        &mut self,
        position: u64,
        header: &BatchHeader,
    ) -> io::Result<Option<TransactionMarker>> {
        if !header.attributes.is_control() || !self.is_whole(position, header).await? {
            return Ok(None);
        }
        let bytes = self.bytes(position, marker::BATCH_BYTES).await?;
        Ok(bytes.and_then(|bytes| marker::decode(&bytes[BATCH_HEADER_BYTES..])))
    }

    /// The position of a valid batch that follows the invalid one at `position`, where `offset` was due. A torn write rarely leaves that;
    /// corruption does.
    pub(crate) async fn batch_behind(
        &mut self,
        position: u64,
        offset: Offset,
    ) -> io::Result<Option<u64>> {
        let bytes = self
            .bytes(position, BATCH_HEADER_BYTES)
            .await?
            .unwrap_or_default();
        let invalid = bytes.first_chunk().map(BatchHeader::parse);
        let Some(length) = invalid.and_then(|header| header.batch_bytes().ok()) else {
            return Ok(None);
        };
        let next = position + length as u64;
        let later = Offset(offset.0.saturating_add(1))..=Offset(offset.0.saturating_add(1 << 31));
        match self.header(next, later).await? {
            Some(header) => Ok(self.is_whole(next, &header).await?.then_some(next)),
            None => Ok(None),
        }
    }

    /// Bytes of the file, or `None` if it ends before them.
    pub(crate) async fn bytes(&mut self, position: u64, bytes: usize) -> io::Result<Option<Slice>> {
        assert!(
            bytes <= BATCH_BYTES_MAX,
            "the read exceeds the maximum batch size"
        );
        if position
            .checked_add(bytes as u64)
            .is_none_or(|end| end > self.file_bytes)
        {
            return Ok(None);
        }
        let held = self.chunk_position..self.chunk_position + self.chunk.len() as u64;
        if position < held.start || position + bytes as u64 > held.end {
            let first = block_floor(position);
            let end = (first + self.read_bytes as u64).max(position + bytes as u64);
            let wanted = block_ceil(end.min(self.file_bytes)) - first;
            self.chunk = Slice::default();
            self.chunk = read_up_to(&self.io, &self.file, first, wanted as usize).await?;
            self.chunk_position = first;
        }
        let start = (position - self.chunk_position) as usize;
        match start + bytes <= self.chunk.len() {
            true => Ok(Some(self.chunk.slice(start..start + bytes))),
            false => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

pub(crate) async fn read_exactly<I: Io>(
    io: &I,
    file: &I::File,
    position: u64,
    bytes: usize,
) -> io::Result<Slice> {
    let read = read_up_to(io, file, position, bytes).await?;
    let is_whole = read.len() == bytes;
    is_whole
        .then_some(read)
        .ok_or(io::ErrorKind::UnexpectedEof.into())
}

/// Reads a direct file block by block, and returns the bytes before the first block that is unreadable or missing: at least one.
pub(crate) async fn read_until_error<I: Io>(
    io: &I,
    file: &I::File,
    position: u64,
    bytes: usize,
) -> io::Result<Slice> {
    let first = block_floor(position);
    let start = (position - first) as usize;
    let mut buffer = Buffer::allocate(start + bytes).ok_or(io::ErrorKind::OutOfMemory)?;
    let (mut held, mut result) = (0, Ok(BLOCK_BYTES));
    while held < start + bytes && matches!(result, Ok(BLOCK_BYTES)) {
        let at = FilePosition(first + held as u64);
        (result, buffer) = io.read(file, at, buffer, BLOCK_BYTES).await;
        held += result.as_ref().unwrap_or(&0);
    }
    match held > start {
        true => Ok(buffer.slice(start..held.min(start + bytes))),
        false => Err(result.err().unwrap_or(io::ErrorKind::UnexpectedEof.into())),
    }
}

/// Bytes of a file, in a pooled buffer if one is free and large enough; fewer at its end.
async fn read_up_to<I: Io>(
    io: &I,
    file: &I::File,
    position: u64,
    bytes: usize,
) -> io::Result<Slice> {
    let pooled = if bytes <= io.buffer_bytes() {
        io.take_buffer()
    } else {
        None
    };
    let buffer = pooled
        .or_else(|| Buffer::allocate(bytes))
        .ok_or(io::ErrorKind::OutOfMemory)?;
    let (result, buffer) = io.read(file, FilePosition(position), buffer, bytes).await;
    Ok(buffer.slice(0..result?))
}
