//! Consecutive bytes of a segment in memory, as slices of the tail and of cached chunks, and the checks of the batches in them.

use std::io;
use std::ops::Range;

use wire::{BATCH_HEADER_BYTES, BatchHeader};

use crate::io::{Buffer, Io, Slice};
use crate::log::limits::CHUNK_BYTES;
use crate::log::read::corruption::ranges::check_header;
use crate::log::segments::segment::Segment;
use crate::log::state::LogState;
use crate::log::types::{Boundary, Offset};

pub(crate) const CRC_START: u64 = wire::CRC_START as u64;

#[derive(Default)]
pub(crate) struct Window {
    pub(crate) position: u64,
    pub(crate) parts: Vec<Slice>,
    pub(crate) bytes: u64,
    /// Bytes before this position may have been read from disk. Later ones have been in memory since they were appended.
    pub(crate) disk_end: u64,
}

impl Window {
    pub(crate) fn end(&self) -> u64 {
        self.position + self.bytes
    }

    pub(crate) fn is_from_disk(&self, position: u64) -> bool {
        position < self.disk_end
    }

    /// The last boundary that the index knows after `start`, but not after `end` or the offset `upper`. It saves looking at each of very
    /// many small batches in the tail.
    pub(crate) fn known_end<I: Io>(
        &self,
        segment: &Segment<I>,
        start: u64,
        end: u64,
        upper: Offset,
    ) -> Option<Boundary> {
        let last = end.min(self.end()).checked_sub(BATCH_HEADER_BYTES as u64)?;
        let index = segment.index.borrow();
        let (position, offset) = index.as_ref()?.last_up_to(last, upper)?;
        let is_there = |header: BatchHeader| header.base_offset == offset.0;
        let found = position > start && self.header(position).is_some_and(is_there);
        found.then_some(Boundary { position, offset })
    }

    /// The header and the end of the batch at `at`, if the header is in the window and valid.
    pub(crate) fn checked_header<I: Io>(
        &self,
        state: &LogState<I>,
        segment: &Segment<I>,
        at: Boundary,
    ) -> Option<(BatchHeader, Boundary)> {
        let header = self.header(at.position)?;
        let bytes = match self.is_from_disk(at.position) {
            true => check_header(state, &header, at, segment.end()).ok()?,
            false => header.batch_bytes().ok()? as u64,
        };
        Some((header, at.after(&header, bytes)))
    }

    /// Whether the window holds the whole batch, and its CRC matches.
    pub(crate) fn has_crc(&self, header: &BatchHeader, batch: Range<u64>) -> bool {
        let covered = self.pieces(batch.start + CRC_START..batch.end);
        let append = |crc, (part, range): (&Slice, _)| crc32c::crc32c_append(crc, &part[range]);
        batch.end <= self.end() && covered.fold(0, append) == header.crc
    }

    /// The unchecked header at `position`, if it is in the window.
    pub(crate) fn header(&self, position: u64) -> Option<BatchHeader> {
        let (mut bytes, mut filled) = ([0; BATCH_HEADER_BYTES], 0);
        for (part, range) in self.pieces(position..position + BATCH_HEADER_BYTES as u64) {
            let piece = &part[range];
            bytes[filled..filled + piece.len()].copy_from_slice(piece);
            filled += piece.len();
        }
        (filled == BATCH_HEADER_BYTES).then(|| BatchHeader::parse(&bytes))
    }

    pub(crate) fn slices(&self, range: Range<u64>) -> Vec<Slice> {
        let mut slices = Vec::with_capacity(self.parts.len());
        slices.extend(self.pieces(range).map(|(part, range)| part.slice(range)));
        slices
    }

    /// Copies a range without the `omitted` parts of it, which are in order. A response is charged one chunk for each slice, so the copy
    /// is returned in slices of that size.
    pub(crate) fn copy_without(
        &self,
        range: Range<u64>,
        omitted: &[Range<u64>],
    ) -> io::Result<Vec<Slice>> {
        let omitted_bytes: u64 = omitted.iter().map(|it| it.end - it.start).sum();
        let bytes = (range.end - range.start - omitted_bytes) as usize;
        let mut copy = Buffer::allocate(bytes).ok_or(io::ErrorKind::OutOfMemory)?;
        let starts = std::iter::once(range.start).chain(omitted.iter().map(|it| it.end));
        let ends = omitted.iter().map(|it| it.start).chain([range.end]);
        for (part, piece) in starts
            .zip(ends)
            .flat_map(|(start, end)| self.pieces(start..end))
        {
            copy.extend_from_slice(&part[piece]);
        }
        let chunks = (0..bytes).step_by(CHUNK_BYTES);
        Ok(chunks
            .map(|at| copy.slice(at..bytes.min(at + CHUNK_BYTES)))
            .collect())
    }

    /// The parts that overlap a range of the segment, each with the overlap.
    fn pieces(&self, range: Range<u64>) -> impl Iterator<Item = (&Slice, Range<usize>)> {
        let starts = self.parts.iter().scan(self.position, |next, part| {
            Some((std::mem::replace(next, *next + part.len() as u64), part))
        });
        let relevant = starts.take_while(move |(at, _)| *at < range.end);
        relevant.filter_map(move |(at, part)| {
            let (from, to) = (range.start.max(at), range.end.min(at + part.len() as u64));
            (from < to).then(|| (part, (from - at) as usize..(to - at) as usize))
        })
    }
}
