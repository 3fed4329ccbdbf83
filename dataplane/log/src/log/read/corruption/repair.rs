//! Overwrites a corrupt range in place with the same batches from another replica.
//!
//! Only sealed segments are written: the active one is rolled first, so the writer and the repair never share a block. The blocks at the
//! two ends of a patch are read and written back with the neighbours' bytes unchanged, so a torn write cannot damage them. The write holds
//! the lock that truncation, retention and deletion take before they touch files.

use std::io;
use std::ops::Range;
use std::rc::Rc;

use wire::{Batch, Records};

use crate::io::{BLOCK_BYTES, Buffer, FilePosition, Io, OpenMode, WriteDurability};
use crate::log::io_watch::Operation;
use crate::log::limits::{CRC_BYTES_PER_STEP, REPAIR_BYTES_MAX};
use crate::log::progress::Supply;
use crate::log::read::corruption::ranges::{CorruptRange, check_header, is_transient};
use crate::log::read::reader::Reader;
use crate::log::segments::segment::Segment;
use crate::log::types::{Boundary, Offset, block_ceil, block_floor};
use crate::task::lasting::lasting;
use crate::task::pace::Pace;

#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    #[error("a batch is incomplete or fails its CRC check")]
    InvalidBatch,
    #[error(
        "the batch at offset {0} does not fit this log: its offsets, leader epoch or size differ"
    )]
    Mismatch(Offset),
    #[error("the batches do not begin at the start of a corrupt range")]
    NotAtRangeStart,
    #[error("the log changed during the repair; try again")]
    Interrupted,
    #[error("the log is closed, has failed or is stalled")]
    Unavailable,
    #[error("cannot write the segment: {0}")]
    Io(#[from] io::Error),
}

/// Validated batches and their place.
struct Patch<I: Io> {
    segment: Rc<Segment<I>>,
    generation: u64,
    span: Range<Boundary>,
    bytes: Vec<u8>,
}

impl<I: Io> Reader<I> {
    /// Repairs the corrupt ranges that `records` cover from their start on, and returns how many bytes it wrote and flushed. Batches outside
    /// these ranges are ignored. Where a range starts below the log start, the batches may begin at the log start instead; they must then
    /// reach the end of the range or span more than `index.interval.bytes`. The future may be dropped at any time.
    pub(crate) async fn repair(self: &Rc<Self>, records: &Records<'_>) -> Result<u64, RepairError> {
        let (mut rest, mut repaired) = (records.slice(0..records.len()), 0);
        let mut pace = Pace::default();
        while !rest.is_empty() {
            let first = Batch::first(&rest).map_err(|_| RepairError::InvalidBatch)?;
            let used = match self.range_of(&first) {
                None => first.bytes.len(),
                Some(range) => {
                    let patch = self.patch_for(&range, &rest).await?;
                    let (reader, bytes) = (Rc::clone(self), patch.bytes.len());
                    lasting(&self.state.io, async move { reader.apply(patch).await }).await?;
                    repaired += bytes as u64;
                    bytes
                }
            };
            rest = rest.slice(used..rest.len());
            pace.step().await;
        }
        Ok(repaired)
    }

    fn range_of(&self, batch: &Batch<'_>) -> Option<CorruptRange> {
        let offset = Offset(batch.header.base_offset);
        let ranges = self.corruption.ranges.borrow();
        let mut live = ranges
            .iter()
            .filter(|it| it.span.end.offset > self.state.progress.log_start());
        live.find(|it| (it.span.start.offset..it.span.end.offset).contains(&offset))
            .cloned()
    }

    /// Validates and copies the leading batches of `records`, the first of which lies in `range`.
    async fn patch_for(
        &self,
        range: &CorruptRange,
        records: &Records<'_>,
    ) -> Result<Patch<I>, RepairError> {
        let generation = self.corruption.generation();
        let segment = self.state.segments.with_base(range.segment);
        let segment = segment.ok_or(RepairError::Interrupted)?;
        let start = self.start_of(&segment, range, records).await?;
        let (mut at, limit) = (start, range.span.end);
        let (mut bytes, mut pace) = (Vec::new(), Pace::default());
        for batch in records.batches() {
            let batch = batch.map_err(|_| RepairError::InvalidBatch)?;
            batch.check_crc().map_err(|_| RepairError::InvalidBatch)?;
            let mismatch = RepairError::Mismatch(Offset(batch.header.base_offset));
            let Ok(length) = check_header(&self.state, &batch.header, at, limit) else {
                return Err(mismatch);
            };
            at = at.after(&batch.header, length);
            // Offsets and bytes must reach each known boundary together.
            let index = segment
                .index
                .borrow()
                .as_ref()
                .and_then(|index| index.first_after(at.position - length));
            let known = index.map_or(limit, |known| known.min(limit));
            let fits = match at.position == known.position {
                true => at.offset == known.offset,
                false => at.position < known.position && at.offset < known.offset,
            };
            if !fits {
                return Err(mismatch);
            }
            (batch.bytes.pieces()).for_each(|piece| bytes.extend_from_slice(piece));
            if at.position == limit.position {
                at = limit;
            }
            if at == limit || bytes.len() >= REPAIR_BYTES_MAX {
                break;
            }
            pace.steps(1 + length as usize / CRC_BYTES_PER_STEP).await;
        }
        Ok(Patch {
            segment,
            generation,
            span: start..at,
            bytes,
        })
    }

    /// Where the first batch belongs. If the other replica has deleted the start of the range, a later known boundary tells.
    async fn start_of(
        &self,
        segment: &Rc<Segment<I>>,
        range: &CorruptRange,
        records: &Records<'_>,
    ) -> Result<Boundary, RepairError> {
        let first = Batch::first(records).map_err(|_| RepairError::InvalidBatch)?;
        let (offset, Range { start, end }) = (Offset(first.header.base_offset), range.span.clone());
        if offset == start.offset {
            return Ok(start);
        }
        if offset > self.state.progress.log_start() {
            return Err(RepairError::NotAtRangeStart);
        }
        self.load_index(segment).await.map_err(io::Error::other)?;
        let (mut bytes, mut pace) = (0, Pace::default());
        for batch in records.batches().map_while(Result::ok) {
            bytes += batch.bytes.len() as u64;
            let next = Offset(batch.header.last_offset().saturating_add(1));
            let known = match next >= end.offset {
                true => end,
                false => segment.boundary_before(next),
            };
            if known.offset == next {
                let position = known.position.checked_sub(bytes);
                let position = position.filter(|position| *position > start.position);
                let position = position.ok_or(RepairError::Mismatch(offset))?;
                return Ok(Boundary { position, offset });
            }
            pace.step().await;
        }
        Err(RepairError::NotAtRangeStart)
    }

    async fn apply(&self, patch: Patch<I>) -> Result<(), RepairError> {
        let (log, segment) = (&*self.state, &patch.segment);
        self.check_writable(&patch)?;
        if log.segments.active().is(segment) {
            self.writer.roll_and_seal();
        }
        let is_sealed = || {
            self.writer.write_now();
            segment.sealed.get() || self.check_writable(&patch).is_err()
        };
        (self.state.wait_until(is_sealed).await).map_err(|_| RepairError::Unavailable)?;
        let _guard = log.file_lock.lock().await;
        self.check_writable(&patch)?;
        self.writer.rewrite_sealed(self.write_patch(&patch)).await?;
        // The tail may hold a copy of a block that was corrupt when the log was opened.
        segment.bypasses_tail.set(true);
        self.clear(segment, patch.span, "were repaired from another replica");
        Ok(())
    }

    fn check_writable(&self, patch: &Patch<I>) -> Result<(), RepairError> {
        if self.state.is_closed() || self.state.may_be_reached(Supply::Stalled).is_err() {
            return Err(RepairError::Unavailable);
        }
        match self.is_unchanged(&patch.segment, patch.generation) {
            true => Ok(()),
            false => Err(RepairError::Interrupted),
        }
    }

    async fn write_patch(&self, patch: &Patch<I>) -> Result<(), RepairError> {
        let (io, watch, segment) = (&self.state.io, &self.state.io_watch, &patch.segment);
        let opening = io.open(segment.path(), OpenMode::DirectCreate);
        let file = watch.during(Operation::Allocate, opening).await?;
        let (start, end) = (patch.span.start.position, patch.span.end.position);
        let blocks = block_floor(start)..block_ceil(end);
        let length = (blocks.end - blocks.start) as usize;
        let mut buffer = Buffer::allocate(length).ok_or_else(out_of_memory)?;
        let before = self.neighbours(patch, &file, blocks.start..start).await?;
        let after = self.neighbours(patch, &file, end..blocks.end).await?;
        for part in [&before, &patch.bytes, &after] {
            buffer.extend_from_slice(part);
        }
        let (at, lease) = (FilePosition(blocks.start), buffer.write_lease(0..length));
        let writing = io.write(&file, at, lease, WriteDurability::Written);
        watch.during(Operation::Write, writing).await?;
        // Recovery expects the exact length. The file may have been missing or short, and the last block may have extended it.
        let resizing = io.truncate(&file, segment.bytes.get());
        watch.during(Operation::Allocate, resizing).await?;
        watch.during(Operation::Flush, io.sync(&file)).await?;
        let naming = io.sync_directory(&self.state.directory);
        Ok(watch.during(Operation::Flush, naming).await?)
    }

    /// The bytes that share a block with the patch. Zeros replace those that the file lacks, or that are unreadable and known to be corrupt.
    async fn neighbours(
        &self,
        patch: &Patch<I>,
        file: &I::File,
        part: Range<u64>,
    ) -> Result<Vec<u8>, RepairError> {
        let segment = &patch.segment;
        let mut bytes = vec![0; (part.end - part.start) as usize];
        let used_end = part.end.min(segment.bytes.get());
        if part.start >= used_end {
            return Ok(bytes);
        }
        let block = block_floor(part.start);
        let buffer = Buffer::allocate(BLOCK_BYTES).ok_or_else(out_of_memory)?;
        let reading = (self.state.io).read(file, FilePosition(block), buffer, BLOCK_BYTES);
        let (result, buffer) = self.state.io_watch.during(Operation::Read, reading).await;
        let Err(error) = result else {
            let found = buffer.as_slice().iter().skip((part.start - block) as usize);
            (bytes.iter_mut().zip(found)).for_each(|(byte, found)| *byte = *found);
            return Ok(bytes);
        };
        if is_transient(&error) {
            return Err(error.into());
        }
        let known = self.corruption.containing(segment.base, part.start);
        let is_deleted = part.end == patch.span.start.position
            && patch.span.start.offset <= self.state.progress.log_start();
        if is_deleted || known.is_some_and(|known| used_end <= known.span.end.position) {
            return Ok(bytes);
        }
        // If the block stays unreadable, the range grows by the neighbours, and the next repair replaces them too.
        let stored = segment
            .load_index(&self.state.io, segment.bytes.get())
            .await?;
        let from = stored.and_then(|index| index.last_up_to(part.start, segment.next.get()));
        let from = from.map_or(segment.start(), |(position, offset)| Boundary {
            position,
            offset,
        });
        self.verify(segment, patch.generation, from..segment.end(), used_end)
            .await?;
        Err(error.into())
    }
}

fn out_of_memory() -> io::Error {
    io::ErrorKind::OutOfMemory.into()
}
