//! The scrub of one log, in steps of bounded size. `partition/maintenance/scrub.rs` decides which log is next and how fast.

use std::io;
use std::ops::Range;
use std::rc::Rc;

use crate::io::Io;
use crate::log::read::corruption::ranges::Entry;
use crate::log::read::corruption::verifier::Verifier;
use crate::log::read::reader::Reader;
use crate::log::segments::segment::Segment;
use crate::log::types::{Boundary, Offset, ReadError};

/// The offsets of a log that are still to be scrubbed.
#[derive(Clone, Debug)]
pub struct ScrubCursor {
    offsets: Range<Offset>,
    /// The generation of the files, the segment's base offset and the place in it where the last step ended.
    resume: Option<(u64, Offset, Boundary)>,
}

impl ScrubCursor {
    pub fn new(offsets: Range<Offset>) -> ScrubCursor {
        ScrubCursor {
            offsets,
            resume: None,
        }
    }

    pub fn is_done(&self) -> bool {
        self.offsets.is_empty()
    }
}

impl<I: Io> Reader<I> {
    /// Verifies about `bytes_max` bytes of synced batches on disk, records what is corrupt, and advances the cursor. Returns the bytes that
    /// it covered. After an error the same step can be tried again.
    pub(crate) async fn scrub(
        &self,
        cursor: &mut ScrubCursor,
        bytes_max: u64,
    ) -> Result<u64, ReadError> {
        if self.state.is_truncating() {
            return Err(ReadError::NotKnownYet);
        }
        let offsets = &mut cursor.offsets;
        *offsets = offsets.start.max(self.state.progress.log_start())
            ..offsets.end.min(self.state.progress.synced());
        if offsets.is_empty() || self.state.is_closed() {
            offsets.start = offsets.end;
            return Ok(0);
        }
        let (generation, segment) = (
            self.corruption.generation(),
            self.state.segments.containing(offsets.start),
        );
        let start = match cursor.resume {
            Some((then, base, at)) if then == generation && base == segment.base => at,
            _ if offsets.start <= segment.base => segment.start(),
            _ => {
                self.load_index(&segment).await?;
                segment.boundary_before(offsets.start)
            }
        };
        let end = self.synced_end(&segment);
        let until = start.position.saturating_add(bytes_max);
        let reached = self.verify(&segment, generation, start..end, until).await?;
        cursor.resume = Some((generation, segment.base, reached));
        offsets.start = match reached.position >= end.position {
            // The rest of the segment is not synced, so neither is any later one.
            true if end != segment.end() => offsets.end,
            _ => offsets.start.max(reached.offset),
        };
        Ok(reached.position - start.position)
    }

    /// Reads up to about `bytes_max` bytes from the start of each corrupt range again, and clears what is intact: a read error may have
    /// passed, or an operator may have restored the file.
    pub(crate) async fn recheck_corrupt_ranges(&self, bytes_max: u64) -> io::Result<()> {
        let ranges = self.corruption.ranges.borrow().clone();
        for range in ranges {
            let Some(segment) = self.state.segments.with_base(range.segment) else {
                continue;
            };
            let (generation, Range { start, end }) = (self.corruption.generation(), range.span);
            let mut verifier = Verifier::new(self, &segment, end);
            let mut reached = start;
            while reached.position < end.position.min(start.position.saturating_add(bytes_max))
                && let Ok((_, next)) = verifier.batch(reached).await?
            {
                reached = next;
            }
            let known = self.corruption.containing(segment.base, start.position);
            if reached > start
                && known.is_some_and(|known| known.span.start == start)
                && self.is_unchanged(&segment, generation)
            {
                self.clear(&segment, start..reached, "are intact again");
            }
        }
        Ok(())
    }

    /// Verifies the batches of `span` that start before the position `until`, and records what is corrupt. Returns where it stopped.
    pub(crate) async fn verify(
        &self,
        segment: &Rc<Segment<I>>,
        generation: u64,
        span: Range<Boundary>,
        until: u64,
    ) -> io::Result<Boundary> {
        let mut verifier = Verifier::new(self, segment, span.end);
        let mut at = span.start;
        while at.position < span.end.position.min(until) {
            if let Some(known) = self.corruption.containing(segment.base, at.position) {
                at = known.span.end;
                continue;
            }
            at = match verifier.entry(at).await? {
                Entry::Batch { end, .. } => end,
                Entry::Corrupt { end, cause } => {
                    self.record(segment, generation, at..end, cause);
                    end
                }
            };
        }
        Ok(at)
    }

    /// The last known boundary of the segment before which everything is synced.
    fn synced_end(&self, segment: &Segment<I>) -> Boundary {
        match segment.next.get() <= self.state.progress.synced() {
            true => segment.end(),
            false => segment.boundary_before(self.state.progress.synced()),
        }
    }
}
