//! The batches of one log that lie in the journal's buffers and have not been copied to the log's tail yet.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use wire::{BATCH_HEADER_BYTES, BatchHeader};

use crate::io::{Io, Slice, prefetch};
use crate::log::memory::slice_lists::SliceLists;
use crate::log::segments::active::ActiveSegment;
use crate::log::segments::segment::Segment;
use crate::log::types::Offset;

/// A log that has been written back keeps room for this many batches.
const CAPACITY_KEPT: usize = 64;

/// More slices than this are copied into one. Each keeps a journal buffer from being reused, for as long as a slow client holds it.
const SLICES_MAX: usize = 8;

const NEWEST_SCANNED: usize = 4;

/// A write-back prefetches this much of the batch that it copies after the next. The CPU prefetches longer ones by itself.
const PREFETCHED_BYTES_MAX: usize = 1536;

pub(crate) struct StagedBatch<I: Io> {
    pub(crate) segment: Rc<ActiveSegment<I>>,
    pub(crate) position: u64,
    pub(crate) bytes: Slice,
    pub(crate) next_offset: Offset,
}

/// Whole batches, in order.
pub(crate) struct StagedRead {
    pub(crate) slices: Vec<Slice>,
    pub(crate) bytes: usize,
    pub(crate) next_offset: Offset,
}

/// The newest batches of the log, in order and without a gap.
pub(crate) struct Staged<I: Io> {
    batches: VecDeque<StagedBatch<I>>,
    bytes: usize,
}

impl<I: Io> Staged<I> {
    pub(crate) fn new() -> Staged<I> {
        Staged {
            batches: VecDeque::new(),
            bytes: 0,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    pub(crate) fn count(&self) -> usize {
        self.batches.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn push(&mut self, batch: StagedBatch<I>) {
        self.bytes += batch.bytes.len();
        self.batches.push_back(batch);
    }

    pub(crate) fn oldest(&self) -> Option<&StagedBatch<I>> {
        self.batches.front()
    }

    pub(crate) fn pop(&mut self) -> Option<StagedBatch<I>> {
        let batch = self.batches.pop_front()?;
        self.bytes -= batch.bytes.len();
        if let Some(later) = self.batches.get(1) {
            prefetch::value(&later.bytes[..later.bytes.len().min(PREFETCHED_BYTES_MAX)]);
        }
        if self.batches.is_empty() {
            self.batches.shrink_to(CAPACITY_KEPT);
        }
        Some(batch)
    }

    /// Prefetches where the next batch most likely goes.
    #[inline]
    pub(crate) fn prefetch_end(&self) {
        if let Some(newest) = self.batches.back() {
            let next = std::ptr::from_ref(newest).wrapping_add(1);
            prefetch::range(next.cast(), size_of::<StagedBatch<I>>());
        }
    }

    /// Prefetches the entries that a search for the newest batch reads.
    #[inline]
    pub(crate) fn prefetch_newest(&self) {
        self.batches.iter().rev().take(2).for_each(prefetch::value);
    }

    #[inline]
    pub(crate) fn prefetch_newest_header(&self) {
        if let Some(newest) = self.batches.back() {
            prefetch::range(newest.bytes.as_ptr(), BATCH_HEADER_BYTES);
        }
    }

    /// The batches that overlap `offsets`, as far as they fit into `bytes_max`. It uses neither the index nor the segment.
    ///
    /// `None` if the first one is not staged or does not fit, or if one has no records, since consumers must not get all of those.
    pub(crate) fn read(
        &self,
        offsets: Range<Offset>,
        bytes_max: usize,
        lists: &SliceLists,
    ) -> Option<StagedRead> {
        let first = self.count_before(|batch| batch.next_offset <= offsets.start);
        let batches = self.batches.range(first..);
        if batches.len() == 0 {
            return None;
        }
        let mut read = StagedRead {
            slices: lists.take(),
            bytes: 0,
            next_offset: offsets.start,
        };
        for batch in batches {
            if read.next_offset >= offsets.end || read.bytes + batch.bytes.len() > bytes_max {
                break;
            }
            let header = BatchHeader::parse(batch.bytes.first_chunk()?);
            if header.base_offset > read.next_offset.0 || header.records_count == 0 {
                return None;
            }
            read.slices.push(batch.bytes.clone());
            read.bytes += batch.bytes.len();
            read.next_offset = batch.next_offset;
        }
        join_if_many(&mut read.slices, 0);
        (read.bytes > 0).then_some(read)
    }

    /// Where the staged part of a segment begins.
    pub(crate) fn start_in(&self, segment: &Rc<Segment<I>>) -> Option<u64> {
        self.batches_from(segment, 0)
            .next()
            .map(|batch| batch.position)
    }

    /// Adds the bytes of a range of the segment, if its start is staged.
    pub(crate) fn slices(
        &self,
        segment: &Rc<Segment<I>>,
        range: Range<u64>,
        slices: &mut Vec<Slice>,
    ) {
        let (mut position, before) = (range.start, slices.len());
        for batch in self.batches_from(segment, position) {
            if position < batch.position || position >= range.end {
                break;
            }
            let end = range.end.min(batch.position + batch.bytes.len() as u64);
            let within = |position: u64| (position - batch.position) as usize;
            slices.push(batch.bytes.slice(within(position)..within(end)));
            position = end;
        }
        join_if_many(slices, before);
    }

    /// The segment's batches that end after a position.
    fn batches_from(
        &self,
        segment: &Rc<Segment<I>>,
        position: u64,
    ) -> impl Iterator<Item = &StagedBatch<I>> {
        let ends_before = |batch: &StagedBatch<I>| {
            let end = batch.position + batch.bytes.len() as u64;
            (batch.segment.segment.base, end) <= (segment.base, position)
        };
        let later = self.batches.range(self.count_before(ends_before)..);
        later.take_while(move |batch| batch.segment.is(segment))
    }

    /// How many batches at the front match.
    fn count_before(&self, is_before: impl Fn(&StagedBatch<I>) -> bool) -> usize {
        // Most readers want the newest batches, and a binary search misses the cache at every step.
        let mut newest = self.batches.iter().rev().take(NEWEST_SCANNED);
        match newest.position(&is_before) {
            Some(later) => self.batches.len() - later,
            None => self.batches.partition_point(is_before),
        }
    }
}

/// Applies [`SLICES_MAX`] to the slices from `first` on.
fn join_if_many(slices: &mut Vec<Slice>, first: usize) {
    if slices.len() - first > SLICES_MAX
        && let Some(copy) = Slice::concat(&slices[first..])
    {
        slices.truncate(first);
        slices.push(copy);
    }
}
