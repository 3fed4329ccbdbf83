//! Reads verified batches from the local log for an upload.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Range;

use wire::{BatchHeader, CRC_START};

use super::format::Block;
use super::reader::batches;
use crate::io::Io;
use crate::log::format::filler::{filler, filler_with_sequence, is_filler};
use crate::log::handle::Log;
use crate::log::types::{Bound, Offset, ReadError};
use crate::task::pace::give_way;

const SCAN_STEP_BYTES: usize = 1 << 20;
/// How far an upload may go on so that it does not end inside a transaction.
const SCAN_BYTES_MAX: usize = 256 << 20;

/// What an upload reads. The caller reads in the order of the offsets.
pub struct BatchSource<'a, I: Io> {
    log: &'a Log<I>,
    /// No other replica can repair a corrupt batch, so a filler takes its place.
    skips_corruption: bool,
    /// Objects end with the segments, so that they expire with them.
    follows_segments: bool,
    skipped_ranges: Cell<u64>,
    /// The offsets without records that were read from an uncompacted log.
    gaps: RefCell<Vec<Range<i64>>>,
    /// The producers whose last transactional batch so far is no marker.
    open_producers: RefCell<BTreeSet<i64>>,
}

impl<'a, I: Io> BatchSource<'a, I> {
    pub fn new(log: &'a Log<I>, is_sole_replica: bool) -> Self {
        BatchSource {
            log,
            skips_corruption: is_sole_replica,
            follows_segments: log.config().compaction.is_none(),
            skipped_ranges: Cell::new(0),
            gaps: RefCell::default(),
            open_producers: RefCell::default(),
        }
    }

    pub(super) fn log(&self) -> &'a Log<I> {
        self.log
    }

    /// How many corrupt ranges it has replaced since the last call.
    pub fn take_skipped_ranges(&self) -> u64 {
        self.skipped_ranges.take()
    }

    /// The gaps that it has read since the last call. Those of a compacted log do not count.
    pub fn take_gaps(&self) -> Vec<Range<i64>> {
        self.gaps.take()
    }

    /// Where an object that starts at this offset must end.
    pub(super) fn object_end(&self, from: Offset) -> Offset {
        let next_base = self.log.0.state.segments.with_live(|live| {
            let next = live.partition_point(|it| it.base <= from);
            live.get(next).map(|it| it.base)
        });
        let end = next_base.filter(|_| self.follows_segments);
        end.unwrap_or(Offset(i64::MAX))
    }

    /// Appends batches up to about `bytes_max`, and at least one. Returns the offset after them.
    pub async fn read_into(
        &self,
        offsets: Range<Offset>,
        bytes_max: usize,
        target: &mut Vec<u8>,
    ) -> Result<Offset, ReadError> {
        let block = self
            .read_block(offsets, usize::MAX, bytes_max, target)
            .await?;
        block.map(|it| it.end).ok_or(ReadError::NotKnownYet)
    }

    /// The first offset from `from` on that splits none of the transactions read so far. It is
    /// `from` if the stable part of the log has no such offset nearby.
    pub async fn transaction_boundary(&self, from: Offset) -> Result<Offset, ReadError> {
        let log = self.log;
        let stable = log
            .producer_table()
            .last_stable_offset(log.high_watermark());
        let mut open = self.open_producers.borrow().clone();
        let mut next = from;
        let mut scanned_bytes = 0;
        while !open.is_empty() && next < stable && scanned_bytes < SCAN_BYTES_MAX {
            let mut bytes = Vec::new();
            next = self
                .read(next..stable, SCAN_STEP_BYTES, true, &mut bytes)
                .await?;
            for (header, _) in batches(&bytes) {
                note_transaction(&mut open, &header);
                if open.is_empty() {
                    return Ok(Offset(header.last_offset() + 1));
                }
            }
            scanned_bytes += bytes.len().max(SCAN_STEP_BYTES / 256);
            give_way().await;
        }
        Ok(from)
    }

    /// Appends the next block to an object that has `room` bytes left. `None` if no batch fits.
    pub(super) async fn read_block(
        &self,
        offsets: Range<Offset>,
        room: usize,
        block_bytes: usize,
        object: &mut Vec<u8>,
    ) -> Result<Option<Block>, ReadError> {
        let start = object.len();
        let mut next = offsets.start;
        // A read ends at the end of a segment.
        while next < offsets.end {
            let length = object.len();
            let filled = length - start;
            let bytes_max = block_bytes.min(room).saturating_sub(filled);
            let end = self
                .read(next..offsets.end, bytes_max, filled == 0, object)
                .await?;
            if object.len() == length || object.len() - start > room && start > 0 {
                object.truncate(length);
                break;
            }
            next = end;
        }
        let bytes = &object[start..];
        let mut max_timestamp = -1;
        let mut checked = 0;
        let mut records_end = offsets.start.0;
        // Batches that came from memory were not verified by the read.
        for (header, batch) in batches(bytes) {
            if crc32c::crc32c(&bytes[batch.start + CRC_START..batch.end]) != header.crc {
                break;
            }
            note_transaction(&mut self.open_producers.borrow_mut(), &header);
            if !is_filler(&header) {
                self.note_gap(records_end..header.base_offset);
                records_end = header.last_offset() + 1;
            }
            max_timestamp = header.max_timestamp.max(max_timestamp);
            checked = batch.end;
        }
        if checked < bytes.len() {
            return Err(ReadError::Damaged(offsets.start));
        }
        self.note_gap(records_end..next.0);
        Ok((!bytes.is_empty()).then(|| Block {
            end: next,
            bytes: bytes.len() as u32,
            crc: crc32c::crc32c(bytes),
            max_timestamp,
        }))
    }

    fn note_gap(&self, offsets: Range<i64>) {
        if self.follows_segments && !offsets.is_empty() {
            self.gaps.borrow_mut().push(offsets);
        }
    }

    /// One read of the log. Returns the offset after what it has appended.
    async fn read(
        &self,
        offsets: Range<Offset>,
        bytes_max: usize,
        at_least_one: bool,
        target: &mut Vec<u8>,
    ) -> Result<Offset, ReadError> {
        if self.log.truncation().is_being_cut() {
            return Err(ReadError::NotKnownYet);
        }
        let _bulk = self.log.reader().begin_bulk_read();
        let bound = Bound::Below(offsets.end);
        match (self
            .log
            .reader()
            .read(offsets.start, bytes_max, at_least_one, bound))
        .await
        {
            Ok(read) => {
                let start = target.len();
                (read.slices.iter()).for_each(|slice| target.extend_from_slice(slice));
                let is_shortened = read.next_offset > offsets.end
                    && end_filler_at(offsets.end, &mut target[start..]);
                Ok(if is_shortened {
                    offsets.end
                } else {
                    read.next_offset
                })
            }
            Err(error @ ReadError::Damaged(_)) if self.skips_corruption => {
                self.skip_corrupt_range(offsets, target).ok_or(error)
            }
            Err(error) => Err(error),
        }
    }

    fn skip_corrupt_range(&self, offsets: Range<Offset>, target: &mut Vec<u8>) -> Option<Offset> {
        let from = offsets.start;
        let ranges = self.log.corruption().corrupt_ranges();
        let range = ranges.iter().find(|it| it.contains(&from))?;
        let end = range.end.min(offsets.end);
        let end = end.min(Offset(from.0 + i64::from(i32::MAX)));
        let epoch = self.log.epoch_at(from)?;
        target.extend_from_slice(&filler(from.0..end.0, epoch.0).to_bytes());
        self.skipped_ranges.update(|it| it + 1);
        tracing::error!(
            directory = %self.log.0.state.directory.display(), %from, to = %end,
            "the only replica of these records is corrupt; the object store gets a gap in their place"
        );
        Some(end)
    }
}

/// Since `end` was chosen, the cleaner may have joined the gaps on both sides of it. Returns
/// whether the last batch is a filler.
fn end_filler_at(end: Offset, bytes: &mut [u8]) -> bool {
    let Some((last, range)) = batches(bytes).last().filter(|it| is_filler(&it.0)) else {
        return false;
    };
    let offsets = last.base_offset..end.0;
    let shortened = filler_with_sequence(offsets, last.partition_leader_epoch, last.base_sequence);
    let shortened = shortened.to_bytes();
    let fits = range.len() == shortened.len();
    if fits {
        bytes[range].copy_from_slice(&shortened);
    }
    fits
}

fn note_transaction(open: &mut BTreeSet<i64>, header: &BatchHeader) {
    if header.attributes.is_control() {
        open.remove(&header.producer_id);
    } else if header.attributes.is_transactional() {
        open.insert(header.producer_id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filler_across_the_end_of_a_copy_ends_there() {
        let first = filler(0..4, 1).to_bytes();
        let mut bytes = [first, filler_with_sequence(4..20, 2, 7).to_bytes()].concat();
        assert!(end_filler_at(Offset(9), &mut bytes));
        let expected = [first, filler_with_sequence(4..9, 2, 7).to_bytes()].concat();
        assert_eq!(bytes, expected);
    }
}
