//! The corrupt ranges of one log, and the checks that find a corrupt batch header.

use std::cell::{Cell, RefCell};
use std::io;
use std::ops::Range;

use wire::BatchHeader;

use crate::io::Io;
use crate::log::limits::{BATCH_BYTES_MAX, CORRUPT_RANGES_MAX};
use crate::log::state::LogState;
use crate::log::types::{Boundary, Offset, is_shortage};

/// What follows a boundary, up to the boundary `end`.
pub(crate) enum Entry {
    Batch { header: BatchHeader, end: Boundary },
    Corrupt { end: Boundary, cause: Cause },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Cause {
    #[error("invalid magic, length or offsets in a batch header")]
    Header,
    #[error("the leader epoch of a batch contradicts the epoch history")]
    Epoch,
    #[error("CRC mismatch")]
    Crc,
    #[error("the segment file is missing")]
    Missing,
    #[error("the segment file is too short")]
    Short,
    #[error("read error (OS error {0})")]
    Unreadable(i32),
}

#[derive(Clone, Debug)]
pub(super) struct CorruptRange {
    /// The base offset of its segment.
    pub(super) segment: Offset,
    pub(super) span: Range<Boundary>,
    pub(super) cause: Cause,
}

#[derive(Default)]
pub(crate) struct Corruption {
    /// Ordered by offset. Ranges of one segment neither overlap nor touch.
    pub(super) ranges: RefCell<Vec<CorruptRange>>,
    /// Incremented when truncation or repair has changed the files. What was read under an older value proves nothing.
    generation: Cell<u64>,
    /// Ranges found since [`Log::take_corruptions_found`].
    pub(super) found: Cell<u64>,
    /// The list is full, and that was logged.
    overflowed: Cell<bool>,
    /// The topic-partition, for log lines.
    pub(super) name: RefCell<Box<str>>,
}

impl Corruption {
    pub(crate) fn generation(&self) -> u64 {
        self.generation.get()
    }

    pub(super) fn files_changed(&self) {
        self.generation.set(self.generation.get() + 1);
    }

    pub(super) fn containing(&self, segment: Offset, position: u64) -> Option<CorruptRange> {
        let ranges = self.ranges.borrow();
        let mut of_segment = ranges.iter().filter(|range| range.segment == segment);
        let found = of_segment
            .find(|range| (range.span.start.position..range.span.end.position).contains(&position));
        found.cloned()
    }

    /// Merges a range into the list; false if it adds nothing or does not fit.
    pub(super) fn insert(&self, mut new: CorruptRange) -> bool {
        let mut ranges = self.ranges.borrow_mut();
        let touches = |known: &CorruptRange, new: &CorruptRange| {
            known.segment == new.segment
                && known.span.start.position <= new.span.end.position
                && new.span.start.position <= known.span.end.position
        };
        if let Some(known) = ranges.iter().find(|known| touches(known, &new)) {
            if known.span.start <= new.span.start && new.span.end <= known.span.end {
                return false;
            }
        } else if ranges.len() >= CORRUPT_RANGES_MAX {
            if !self.overflowed.replace(true) {
                let partition = self.name.borrow();
                tracing::error!(
                    %partition,
                    "more than {CORRUPT_RANGES_MAX} corrupt ranges; further ones are reported after these are repaired or deleted"
                );
            }
            return false;
        }
        while let Some(at) = ranges.iter().position(|known| touches(known, &new)) {
            let known = ranges.remove(at).span;
            new.span = new.span.start.min(known.start)..new.span.end.max(known.end);
        }
        let at = ranges.partition_point(|known| known.span.start.offset < new.span.start.offset);
        ranges.insert(at, new);
        true
    }

    /// Shrinks the range that ends at or after `valid.end` and overlaps `valid`, so that it starts there.
    pub(super) fn shrink(&self, segment: Offset, valid: Range<Boundary>) {
        let mut ranges = self.ranges.borrow_mut();
        for range in ranges.iter_mut().filter(|range| range.segment == segment) {
            if range.span.start < valid.end && valid.start < range.span.end {
                range.span.start = valid.end;
            }
        }
        ranges.retain(|range| range.span.start < range.span.end);
        self.overflowed
            .set(self.overflowed.get() && !ranges.is_empty());
    }
}

/// Checks the header fields that no CRC covers, for a batch that starts at `at` and ends by `limit`. Returns its length.
pub(crate) fn check_header<I: Io>(
    state: &LogState<I>,
    header: &BatchHeader,
    at: Boundary,
    limit: Boundary,
) -> Result<u64, Cause> {
    let bytes = header.batch_bytes().map_err(|_| Cause::Header)?;
    let end = at.after(header, bytes as u64);
    let is_valid = header.magic == 2
        && bytes <= BATCH_BYTES_MAX
        && header.base_offset == at.offset.0
        && header.last_offset_delta >= 0
        && end.position <= limit.position
        && end.offset <= limit.offset;
    if !is_valid {
        return Err(Cause::Header);
    }
    // The history starts at the log start, which may lie inside this batch or after it.
    match state.epochs.borrow().at(Offset(header.last_offset())) {
        Some(epoch) if epoch.0 != header.partition_leader_epoch => Err(Cause::Epoch),
        _ => Ok(bytes as u64),
    }
}

/// Whether a failed operation says nothing about the data: a shortage, or an operation that was interrupted or never started.
pub(crate) fn is_transient(error: &io::Error) -> bool {
    const ECANCELED: i32 = 125;
    is_shortage(error)
        || error.kind() == io::ErrorKind::Interrupted
        || error.raw_os_error() == Some(ECANCELED)
}
