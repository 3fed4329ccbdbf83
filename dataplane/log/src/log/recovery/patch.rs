//! Works out which blocks of a segment file a replay has to change. It does no I/O.
//!
//! Only the replayed bytes are changed, because batches that bypassed the journal may lie between and after them. Zeros are put after the
//! last of them only if the file lacked it: then nothing after it was ever reported as written.

use std::ops::Range;

use wire::BatchHeader;

use crate::io::Slice;
use crate::log::limits::{REPLAY_WINDOW_BYTES, TERMINATOR_BYTES};
use crate::log::types::{Offset, block_ceil, block_floor};

/// Bytes that belong at a position of a segment.
pub(crate) struct Extent {
    pub(crate) segment: Offset,
    pub(crate) position: u64,
    pub(crate) bytes: Slice,
    /// Earlier bytes that the replay does not have may never have been durable.
    pub(crate) follows_unflushed: bool,
}

impl Extent {
    pub(crate) fn end(&self) -> u64 {
        self.position + self.bytes.len() as u64
    }

    /// The part of the extent that lies in a window, and where.
    fn within(&self, window: &Range<u64>) -> Option<(&[u8], Range<usize>)> {
        let (start, end) = (self.position.max(window.start), self.end().min(window.end));
        let from = |origin: u64| (start - origin) as usize..(end - origin) as usize;
        (start < end).then(|| (&self.bytes[from(self.position)], from(window.start)))
    }
}

pub(crate) struct Patch<'a> {
    /// Of one segment, by position. Where they overlap, they agree.
    extents: &'a [Extent],
    last: &'a Extent,
    lacks_last: bool,
    is_followed: bool,
}

impl<'a> Patch<'a> {
    pub(crate) fn new(extents: &'a [Extent]) -> Option<Patch<'a>> {
        let last = extents.iter().max_by_key(|extent| extent.end())?;
        Some(Patch {
            extents,
            last,
            lacks_last: false,
            is_followed: false,
        })
    }

    pub(crate) fn span(&self) -> Range<u64> {
        self.extents[0].position..self.last.end()
    }

    /// The blocks to pass to [`Patch::apply`], in this order.
    pub(crate) fn windows(&self) -> Vec<Range<u64>> {
        let mut merged: Vec<Range<u64>> = Vec::new();
        for extent in self.extents {
            let blocks =
                block_floor(extent.position)..block_ceil(extent.end() + TERMINATOR_BYTES as u64);
            match merged.last_mut() {
                Some(last) if blocks.start <= last.end => last.end = last.end.max(blocks.end),
                _ => merged.push(blocks),
            }
        }
        let split = |blocks: Range<u64>| {
            let starts = blocks.clone().step_by(REPLAY_WINDOW_BYTES);
            starts.map(move |start| start..blocks.end.min(start + REPLAY_WINDOW_BYTES as u64))
        };
        merged.into_iter().flat_map(split).collect()
    }

    /// Completes the file's `content` of a window. Returns how many bytes of extents were missing, or `None` if nothing changed.
    pub(crate) fn apply(&mut self, window: &Range<u64>, content: &mut [u8]) -> Option<u64> {
        self.lacks_last |=
            (self.last.within(window)).is_some_and(|(bytes, at)| content[at] != *bytes);
        let mut missing = None;
        for (bytes, at) in self
            .extents
            .iter()
            .filter_map(|extent| extent.within(window))
        {
            if content[at.clone()] != *bytes {
                content[at].copy_from_slice(bytes);
                *missing.get_or_insert(0) += bytes.len() as u64;
            }
        }
        self.is_followed |= self.has_next_batch(window, content).unwrap_or(false);
        if self.lacks_last && !self.is_followed && window.end > self.last.end() {
            content[self.last.end().saturating_sub(window.start) as usize..].fill(0);
            missing.get_or_insert(0);
        }
        missing
    }

    /// Whether the offset that is due follows the last extent, which was then corrupt rather than unwritten.
    fn has_next_batch(&self, window: &Range<u64>, content: &[u8]) -> Option<bool> {
        let header = BatchHeader::parse(self.last.bytes.first_chunk()?);
        let due = (header.base_offset).checked_add(i64::from(header.last_offset_delta) + 1)?;
        let at = self.last.end().checked_sub(window.start)? as usize;
        Some(i64::from_be_bytes(*content.get(at..)?.first_chunk()?) == due)
    }
}
