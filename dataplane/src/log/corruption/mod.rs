//! The corrupt ranges of one log: how they are recorded, reported and cleared.
//!
//! ```text
//! read.rs, walk.rs: a batch from disk fails its checks --+
//!                                                        +--> verifier.rs reads the file again --> a range is recorded here
//! scrub.rs: walks all flushed data ----------------------+
//! repair.rs: overwrites a range with another replica's batches --> the range shrinks
//! ```
//! A range lies in one segment, and starts and ends at batch boundaries. Ranges are kept in memory only: after a restart, a read or the
//! scrub finds them again. Reads never consult them before a batch has failed, so an intact copy in memory is still served.

mod repair;
mod scrub;
mod verifier;

use std::cell::{Cell, RefCell};
use std::io;
use std::ops::Range;
use std::rc::Rc;

use wire::BatchHeader;

pub use self::repair::RepairError;
pub use self::scrub::ScrubCursor;
pub(super) use self::verifier::Verifier;
use super::limits::{BATCH_BYTES_MAX, CORRUPT_RANGES_MAX};
use super::segment::Segment;
use super::shortage::is_shortage;
use super::types::{Offset, ReadError};
use super::{Inner, Log};
use crate::io::Io;

/// The place between two batches of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Boundary {
    pub(super) position: u64,
    /// No batch before it has this offset, and no batch after it has a lower one.
    pub(super) offset: Offset,
}

impl Boundary {
    /// The end of a batch of `bytes` bytes that starts here.
    pub(super) fn after(self, header: &BatchHeader, bytes: u64) -> Boundary {
        Boundary {
            position: self.position + bytes,
            offset: Offset(header.last_offset().saturating_add(1)),
        }
    }
}

/// What follows a boundary, up to the boundary `end`.
pub(super) enum Entry {
    Batch { header: BatchHeader, end: Boundary },
    Corrupt { end: Boundary, cause: Cause },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Cause {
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
struct CorruptRange {
    /// The base offset of its segment.
    segment: Offset,
    span: Range<Boundary>,
    cause: Cause,
}

#[derive(Default)]
pub(super) struct Corruption {
    /// Ordered by offset. Ranges of one segment neither overlap nor touch.
    ranges: RefCell<Vec<CorruptRange>>,
    /// Incremented when truncation or repair has changed the files. What was read under an older value proves nothing.
    generation: Cell<u64>,
    /// Ranges found since [`Log::take_corruptions_found`].
    found: Cell<u64>,
    /// The list is full, and that was logged.
    overflowed: Cell<bool>,
    /// The topic-partition, for log lines.
    name: RefCell<Box<str>>,
}

impl Corruption {
    pub(super) fn generation(&self) -> u64 {
        self.generation.get()
    }

    fn files_changed(&self) {
        self.generation.set(self.generation.get() + 1);
    }

    fn containing(&self, segment: Offset, position: u64) -> Option<CorruptRange> {
        let ranges = self.ranges.borrow();
        let mut of_segment = ranges.iter().filter(|range| range.segment == segment);
        let found = of_segment
            .find(|range| (range.span.start.position..range.span.end.position).contains(&position));
        found.cloned()
    }

    /// Merges a range into the list; false if it adds nothing or does not fit.
    fn insert(&self, mut new: CorruptRange) -> bool {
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
    fn shrink(&self, segment: Offset, valid: Range<Boundary>) {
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

impl<I: Io> Log<I> {
    /// Sets the name under which corruption is logged.
    pub fn set_name(&self, name: String) {
        self.0.corruption.name.replace(name.into());
    }

    /// The offsets that need repair, in order. Each range starts and ends at a batch boundary; it may start below the log start.
    pub fn corrupt_ranges(&self) -> Vec<Range<Offset>> {
        let ranges = self.0.corruption.ranges.borrow();
        let offsets = ranges
            .iter()
            .map(|it| it.span.start.offset..it.span.end.offset);
        offsets.filter(|it| it.end > self.log_start()).collect()
    }

    /// How many corrupt ranges were found since the last call.
    pub fn take_corruptions_found(&self) -> u64 {
        self.0.corruption.found.take()
    }

    /// Drops the ranges that retention or DeleteRecords has deleted, and notifies the owner if there were any.
    pub fn forget_deleted_corruption(&self) {
        let mut ranges = self.0.corruption.ranges.borrow_mut();
        let before = ranges.len();
        ranges.retain(|range| range.span.end.offset > self.log_start());
        let changed = ranges.len() < before;
        drop(ranges);
        if changed {
            self.0.owner.hindered();
        }
    }

    /// Called at the end of a truncation, before the log accepts appends again.
    pub(super) fn forget_truncated_corruption(&self) {
        self.0.corruption.files_changed();
        let mut ranges = self.0.corruption.ranges.borrow_mut();
        ranges.retain_mut(|range| {
            let Some(segment) = self.0.segment_at(range.segment) else {
                return false;
            };
            range.span.end = range.span.end.min(segment.end());
            range.span.start < range.span.end
        });
    }

    /// Decides about a batch that failed its checks on the read path, by reading it from the file again. Records it if it is corrupt.
    pub(super) async fn diagnose(
        &self,
        segment: &Rc<Segment<I>>,
        at: Boundary,
    ) -> Result<Entry, ReadError> {
        if let Some(known) = self.0.corruption.containing(segment.base, at.position) {
            let (end, cause) = (known.span.end, known.cause);
            return Ok(Entry::Corrupt { end, cause });
        }
        let (generation, end) = (self.0.corruption.generation(), segment.end());
        // The end of the batch may exist only in memory so far.
        let is_written = |log: &Self| {
            log.write_gathered();
            log.0.progress.written() >= end.offset || log.0.corruption.generation() != generation
        };
        self.wait_until(is_written)
            .await
            .map_err(io::Error::other)?;
        let mut verifier = Verifier::new(self, segment, end);
        let entry = verifier.entry(at).await?;
        match entry {
            Entry::Corrupt { end, cause } => self.record(segment, generation, at..end, cause),
            // The cached bytes were bad or stale, or the read error was transient.
            Entry::Batch { .. } => segment.drop_cached_bytes(),
        }
        Ok(entry)
    }

    /// Records what a verifier found, unless the files may have changed since `generation`.
    pub(super) fn record(
        &self,
        segment: &Rc<Segment<I>>,
        generation: u64,
        mut span: Range<Boundary>,
        cause: Cause,
    ) {
        if !self.0.is_unchanged(segment, generation) || span.end.offset <= self.log_start() {
            return;
        }
        if cause == Cause::Missing {
            span.start = segment.start();
        }
        self.forget_deleted_corruption();
        let corruption = &self.0.corruption;
        let range = CorruptRange {
            segment: segment.base,
            span: span.clone(),
            cause,
        };
        if !corruption.insert(range) {
            return;
        }
        corruption.found.set(corruption.found.get() + 1);
        tracing::error!(
            partition = %corruption.name.borrow(),
            file = %segment.path().display(),
            bytes = ?span.start.position..span.end.position,
            "corrupt records at offsets {} to {}: {cause}",
            span.start.offset,
            span.end.offset.0 - 1,
        );
        self.0.owner.hindered();
    }

    /// The batches of `valid` are intact on disk. Whatever their range had before them lies below the log start.
    fn clear(&self, segment: &Segment<I>, valid: Range<Boundary>, how: &str) {
        let corruption = &self.0.corruption;
        corruption.files_changed();
        corruption.shrink(segment.base, valid.clone());
        segment.drop_cached_bytes();
        if !(corruption.ranges.borrow().iter()).any(|range| range.segment == segment.base) {
            // An index that was rebuilt around the corruption is replaced when it is next needed.
            segment.cool();
        }
        tracing::info!(
            partition = %corruption.name.borrow(),
            file = %segment.path().display(),
            "records at offsets {} to {} {how}",
            valid.start.offset,
            valid.end.offset.0 - 1,
        );
        self.0.owner.hindered();
    }
}

impl<I: Io> Inner<I> {
    /// Checks the header fields that no CRC covers, for a batch that starts at `at` and ends by `limit`. Returns its length.
    pub(super) fn check_header(
        &self,
        header: &BatchHeader,
        at: Boundary,
        limit: Boundary,
    ) -> Result<u64, Cause> {
        let bytes = header.batch_bytes().map_err(|_| Cause::Header)?;
        let end = at.after(header, bytes as u64);
        let due = self.config.get().offsets_due(at.offset);
        let is_valid = header.magic == 2
            && bytes <= BATCH_BYTES_MAX
            && due.contains(&Offset(header.base_offset))
            && header.last_offset_delta >= 0
            && end.position <= limit.position
            && end.offset <= limit.offset;
        if !is_valid {
            return Err(Cause::Header);
        }
        // The history starts at the log start, which may lie inside this batch or after it.
        match self.epochs.borrow().at(Offset(header.last_offset())) {
            Some(epoch) if epoch.0 != header.partition_leader_epoch => Err(Cause::Epoch),
            _ => Ok(bytes as u64),
        }
    }

    /// Whether the segment is still part of the log, and no truncation or repair has run since `generation`.
    fn is_unchanged(&self, segment: &Rc<Segment<I>>, generation: u64) -> bool {
        let current = self.segment_at(segment.base);
        self.corruption.generation() == generation
            && !self.truncating.get()
            && !self.closed.get()
            && current.is_some_and(|current| Rc::ptr_eq(&current, segment))
    }

    fn segment_at(&self, base: Offset) -> Option<Rc<Segment<I>>> {
        let segments = self.segments.borrow();
        let found = segments.binary_search_by_key(&base, |segment| segment.base);
        Some(Rc::clone(&segments[found.ok()?]))
    }
}

/// Whether a failed operation says nothing about the data: a shortage, or an operation that was interrupted or never started.
pub(super) fn is_transient(error: &io::Error) -> bool {
    const ECANCELED: i32 = 125;
    is_shortage(error)
        || error.kind() == io::ErrorKind::Interrupted
        || error.raw_os_error() == Some(ECANCELED)
}
