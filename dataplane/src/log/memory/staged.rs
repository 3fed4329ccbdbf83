//! The batches of one log that lie in the journal's buffers and have not been copied to the log's tail yet.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use crate::io::{Io, Slice};
use crate::log::segments::active::ActiveSegment;
use crate::log::segments::segment::Segment;
use crate::log::types::Offset;

/// A log that has been written back keeps room for this many batches.
const CAPACITY_KEPT: usize = 64;

/// More slices than this are copied into one. Each keeps a journal buffer from being reused, for as long as a slow client holds it.
const SLICES_MAX: usize = 8;

const NEWEST_SCANNED: usize = 4;

pub(crate) struct StagedBatch<I: Io> {
    pub(crate) segment: Rc<ActiveSegment<I>>,
    pub(crate) position: u64,
    pub(crate) bytes: Slice,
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
        if self.batches.is_empty() {
            self.batches.shrink_to(CAPACITY_KEPT);
        }
        Some(batch)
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
        if slices.len() - before > SLICES_MAX
            && let Some(copy) = Slice::concat(&slices[before..])
        {
            slices.truncate(before);
            slices.push(copy);
        }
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
        // Most readers want the newest batches, and a binary search misses the cache at every step.
        let mut newest = self.batches.iter().rev().take(NEWEST_SCANNED);
        let first = match newest.position(ends_before) {
            Some(later) => self.batches.len() - later,
            None => self.batches.partition_point(ends_before),
        };
        let later = self.batches.range(first..);
        later.take_while(move |batch| batch.segment.is(segment))
    }
}
