//! Diagnoses batches that fail their checks, and records, reports and clears corrupt ranges.

use std::io;
use std::ops::Range;
use std::rc::Rc;

use crate::io::Io;
use crate::log::read::corruption::ranges::{Cause, CorruptRange, Entry};
use crate::log::read::corruption::verifier::Verifier;
use crate::log::read::reader::Reader;
use crate::log::recovery::recovered::SkippedRange;
use crate::log::segments::segment::Segment;
use crate::log::types::{Boundary, Offset, ReadError};

impl<I: Io> Reader<I> {
    /// Sets the name under which corruption is logged.
    pub(crate) fn set_name(&self, name: String) {
        self.corruption.name.replace(name.into());
    }

    /// The offsets that need repair, in order. Each range starts and ends at a batch boundary; it may start below the log start.
    pub(crate) fn corrupt_ranges(&self) -> Vec<Range<Offset>> {
        let ranges = self.corruption.ranges.borrow();
        let offsets = ranges
            .iter()
            .map(|it| it.span.start.offset..it.span.end.offset);
        offsets
            .filter(|it| it.end > self.state.progress.log_start())
            .collect()
    }

    /// How many corrupt ranges were found since the last call.
    pub(crate) fn take_corruptions_found(&self) -> u64 {
        self.corruption.found.take()
    }

    /// Drops the ranges that retention or DeleteRecords has deleted, and notifies the owner if there were any.
    pub(crate) fn forget_deleted_corruption(&self) {
        let mut ranges = self.corruption.ranges.borrow_mut();
        let before = ranges.len();
        ranges.retain(|range| range.span.end.offset > self.state.progress.log_start());
        let changed = ranges.len() < before;
        drop(ranges);
        if changed {
            self.state.owner.hindered();
        }
    }

    /// Called at the end of a truncation, before the log accepts appends again.
    pub(crate) fn forget_truncated_corruption(&self) {
        self.corruption.files_changed();
        let mut ranges = self.corruption.ranges.borrow_mut();
        ranges.retain_mut(|range| {
            let Some(segment) = self.state.segments.with_base(range.segment) else {
                return false;
            };
            range.span.end = range.span.end.min(segment.end());
            range.span.start < range.span.end
        });
    }

    /// The cleaner has replaced the segments with these offsets.
    pub(crate) fn forget_replaced(&self, offsets: Range<Offset>) {
        self.corruption.files_changed();
        self.forget_positions();
        let mut ranges = self.corruption.ranges.borrow_mut();
        let before = ranges.len();
        ranges.retain(|range| !offsets.contains(&range.segment));
        let changed = ranges.len() < before;
        drop(ranges);
        if changed {
            self.state.owner.hindered();
        }
    }

    /// Decides about a batch that failed its checks on the read path, by reading it from the file again. Records it if it is corrupt.
    pub(crate) async fn diagnose(
        &self,
        segment: &Rc<Segment<I>>,
        at: Boundary,
    ) -> Result<Entry, ReadError> {
        if let Some(known) = self.corruption.containing(segment.base, at.position) {
            let (end, cause) = (known.span.end, known.cause);
            return Ok(Entry::Corrupt { end, cause });
        }
        let (generation, end) = (self.corruption.generation(), segment.end());
        // The end of the batch may exist only in memory so far.
        let is_written = || {
            self.writer.write_now();
            self.state.progress.written() >= end.offset
                || self.corruption.generation() != generation
        };
        self.state
            .wait_until(is_written)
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
    pub(crate) fn record(
        &self,
        segment: &Rc<Segment<I>>,
        generation: u64,
        mut span: Range<Boundary>,
        cause: Cause,
    ) {
        if !self.is_unchanged(segment, generation)
            || span.end.offset <= self.state.progress.log_start()
        {
            return;
        }
        if cause == Cause::Missing {
            span.start = segment.start();
        }
        self.forget_deleted_corruption();
        let corruption = &self.corruption;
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
        self.state.owner.hindered();
    }

    /// Records the ranges that recovery has stepped over.
    pub(crate) fn record_skipped(&self, skipped: Vec<SkippedRange>) {
        for SkippedRange { segment, span } in skipped {
            let (first, last) = (span.start.offset, span.end.offset.0 - 1);
            let cause = Cause::Header;
            if self.corruption.insert(CorruptRange {
                segment,
                span,
                cause,
            }) {
                self.corruption.found.set(self.corruption.found.get() + 1);
                let directory = self.state.directory.display();
                tracing::error!(%directory, %segment, "corrupt records at offsets {first} to {last}: recovery found no valid batch there");
            }
        }
    }

    /// The batches of `valid` are intact on disk. Whatever their range had before them lies below the log start.
    pub(super) fn clear(&self, segment: &Segment<I>, valid: Range<Boundary>, how: &str) {
        let corruption = &self.corruption;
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
        self.state.owner.hindered();
    }

    /// Whether the segment is still part of the log, and no truncation or repair has run since `generation`.
    pub(super) fn is_unchanged(&self, segment: &Rc<Segment<I>>, generation: u64) -> bool {
        let state = &self.state;
        self.corruption.generation() == generation
            && !state.is_truncating()
            && !state.is_closed()
            && state.segments.is_live(segment)
    }
}
