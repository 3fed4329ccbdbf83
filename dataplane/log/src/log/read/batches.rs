//! Reads whole batches: recent ones from the journal or the tail, older ones from chunks of the file.
//!
//! A read covers one segment. The sparse index and a walk over batch headers find its start; a few remembered places spare a reader
//! that goes on where its last read ended both, and have the next chunks read ahead for it. Every batch that comes from disk is
//! verified: a read ends before a corrupt batch, and fails if it starts at one.

use std::io;
use std::ops::Range;
use std::rc::Rc;

use wire::BATCH_HEADER_BYTES;

use crate::io::{FilePosition, Io, OpenMode, Slice};
use crate::log::format::index::Index;
use crate::log::io_watch::Operation;
use crate::log::limits::{CHUNK_BYTES, CHUNKS_AHEAD, CRC_BYTES_PER_STEP, READ_BYTES_MAX};
use crate::log::memory::chunks::{ChunkKey, Found};
use crate::log::read::corruption::ranges::{Entry, is_transient};
use crate::log::read::corruption::verifier::Verifier;
use crate::log::read::reader::Reader;
use crate::log::read::walk::Walk;
use crate::log::read::window::Window;
use crate::log::segments::scan::{read_exactly, read_until_error};
use crate::log::segments::segment::Segment;
use crate::log::types::{Bound, Boundary, Offset, ReadError, block_ceil, block_floor};
use crate::task::pace::{Pace, give_way};

/// In a read this short, walking the batch headers is faster than searching the index.
const WALKED_BYTES_MAX: u64 = 8 * 1024;

/// Whole batches, back to back, and the log's offsets when they were read.
#[derive(Debug)]
pub struct Read {
    pub slices: Vec<Slice>,
    pub bytes: usize,
    /// Where to read on.
    pub next_offset: Offset,
    pub high_watermark: Offset,
    pub log_start: Offset,
    /// The last stable offset; equal to the high watermark while there are no transactions.
    pub last_stable: Offset,
    /// It has batches, and compaction has emptied them all.
    is_emptied: bool,
}

/// A batch's place.
pub(crate) struct BatchLocation<I: Io> {
    pub(crate) segment: Rc<Segment<I>>,
    pub(crate) position: u64,
    /// The offset that is due at `position`.
    pub(crate) offset: Offset,
    /// A corrupt range starts here and holds the offset that was asked for.
    pub(crate) is_corrupt: bool,
    /// A read ended here not long ago.
    continues: bool,
}

impl<I: Io> BatchLocation<I> {
    pub(crate) fn boundary(&self) -> Boundary {
        Boundary {
            position: self.position,
            offset: self.offset,
        }
    }
}

impl<I: Io> Reader<I> {
    /// Batches from the one that holds `from` on, at most `bytes_max` bytes, below `bound`. With `at_least_one` the first is
    /// returned whole even if it is larger. Empty when there is nothing below the bound yet.
    ///
    /// Some clients stop at a response without records, so a read up to the high watermark skips empty batches to avoid one.
    /// Of consecutive empty batches it returns only the last, because kafka-go does not survive two in a row.
    pub(crate) async fn read(
        &self,
        mut from: Offset,
        bytes_max: usize,
        at_least_one: bool,
        bound: Bound,
    ) -> Result<Read, ReadError> {
        loop {
            let read = self.despite_swaps(|| self.read_once(from, bytes_max, at_least_one, bound));
            let read = read.await?;
            let skips = match bound {
                Bound::HighWatermark => read.next_offset < read.high_watermark,
                Bound::Below(end) => read.next_offset < end.min(read.high_watermark),
                Bound::LogEnd => false,
            };
            if !read.is_emptied || !skips {
                return Ok(read);
            }
            from = read.next_offset;
            give_way().await;
        }
    }

    /// As [`Reader::read`], for the common case that needs no I/O and no search: the batches are still in the journal's buffers.
    #[inline]
    pub(crate) fn read_staged(&self, from: Offset, bytes_max: usize, bound: Bound) -> Option<Read> {
        if bound != Bound::LogEnd && self.state.config.get().has_fillers {
            return None;
        }
        let offsets = from..self.upper_offset(bound);
        let staged = (self.writer).read_staged(offsets, bytes_max.min(READ_BYTES_MAX))?;
        let read = self.answer(staged.slices, staged.bytes, staged.next_offset);
        (from >= read.log_start).then_some(read)
    }

    fn upper_offset(&self, bound: Bound) -> Offset {
        let progress = &self.state.progress;
        match bound {
            Bound::HighWatermark => progress.high_watermark(),
            Bound::Below(end) => end.min(progress.high_watermark()),
            Bound::LogEnd => progress.log_end(),
        }
    }

    async fn read_once(
        &self,
        from: Offset,
        bytes_max: usize,
        at_least_one: bool,
        bound: Bound,
    ) -> Result<Read, ReadError> {
        self.check_range(from)?;
        let upper = self.upper_offset(bound);
        if from >= upper || bytes_max == 0 && !at_least_one {
            return Ok(self.answer(Vec::new(), 0, from));
        }
        let generation = self.corruption.generation();
        let upper = (upper, bound);
        match self
            .read_below(from, bytes_max.min(READ_BYTES_MAX), at_least_one, upper)
            .await
        {
            // Retention may have removed the segment meanwhile.
            Err(error) => Err(self
                .check_range(from)
                .err()
                .unwrap_or_else(|| self.unless_raced(generation, error))),
            read => read,
        }
    }

    /// A read that failed while truncation or repair changed the files is to be tried again.
    pub(crate) fn unless_raced(&self, generation: u64, error: ReadError) -> ReadError {
        let raced = self.corruption.generation() != generation || self.state.is_truncating();
        match raced || self.state.is_closed() {
            true => ReadError::NotKnownYet,
            false => error,
        }
    }

    async fn read_below(
        &self,
        from: Offset,
        bytes_max: usize,
        at_least_one: bool,
        upper: (Offset, Bound),
    ) -> Result<Read, ReadError> {
        let place = self.locate(from).await?;
        if place.is_corrupt {
            return Err(ReadError::Damaged(from));
        }
        // The second attempt is for a batch that was bad in the cache and is intact on disk.
        for _ in 0..2 {
            let read = self.read_at(&place, from, bytes_max, at_least_one, upper);
            if let Some(read) = read.await? {
                return Ok(read);
            }
            let diagnosis = Box::pin(self.diagnose(&place.segment, place.boundary()));
            if let Entry::Corrupt { .. } = diagnosis.await? {
                return Err(ReadError::Damaged(from));
            }
        }
        Err(unstable_reads())
    }

    /// `None` if the first batch fails its checks. A later one that does ends the read, and the next read starts at it.
    async fn read_at(
        &self,
        place: &BatchLocation<I>,
        from: Offset,
        bytes_max: usize,
        at_least_one: bool,
        (upper, bound): (Offset, Bound),
    ) -> Result<Option<Read>, ReadError> {
        let (log, generation) = (&*self.state, self.corruption.generation());
        let (segment, start) = (&place.segment, place.position);
        let ahead = if place.continues { CHUNKS_AHEAD } else { 0 };
        let mut window = self
            .window(segment, start, bytes_max.max(BATCH_HEADER_BYTES), ahead)
            .await?;
        let Some((first, first_end)) = window.checked_header(log, segment, place.boundary()) else {
            return Ok(None);
        };
        let first_bytes = (first_end.position - start) as usize;
        if first.base_offset >= upper.0 || first_bytes > bytes_max && !at_least_one {
            return Ok(Some(self.answer(Vec::new(), 0, from)));
        }
        if first_bytes > bytes_max {
            window = self.window(segment, start, first_bytes, ahead).await?;
        }
        let limit = window.end().min(start + bytes_max.max(first_bytes) as u64);
        let is_consumer = bound != Bound::LogEnd;
        let needs_headers = limit - start <= WALKED_BYTES_MAX
            || window.is_from_disk(start)
            || is_consumer
                && (log.config.get().compaction.is_some() || log.config.get().has_fillers);
        let known = (!needs_headers).then(|| window.known_end(segment, start, limit, upper));
        let mut end = known.flatten().unwrap_or(place.boundary());
        let (mut pace, mut is_emptied) = (Pace::default(), end.position == start);
        // Where the previous batch starts if it is empty, and the runs of empty batches to leave out.
        let (mut empty_start, mut omitted) = (None, Vec::<Range<u64>>::new());
        while let Some((header, next)) = window.checked_header(log, segment, end) {
            let is_empty = header.records_count == 0;
            if empty_start.is_some() && is_emptied && !is_empty {
                break;
            }
            if header.base_offset >= upper.0 || next.position > limit {
                break;
            }
            if window.is_from_disk(end.position) {
                if !window.has_crc(&header, end.position..next.position) {
                    break;
                }
                let bytes = (next.position - end.position) as usize;
                pace.steps(1 + bytes / CRC_BYTES_PER_STEP).await;
            }
            if let Some(previous) = empty_start.filter(|_| is_empty) {
                match omitted.last_mut() {
                    Some(run) if run.end == previous => run.end = end.position,
                    _ => omitted.push(previous..end.position),
                }
            }
            is_emptied &= is_empty;
            empty_start = (is_consumer && is_empty).then_some(end.position);
            end = next;
        }
        if end.position == start {
            return Ok(None);
        }
        // A truncation or the cleaner may have put other batches at this position.
        if self.corruption.generation() == generation && log.segments.is_live(segment) {
            let mut read_ends = self.read_ends.borrow_mut();
            read_ends.note(end.offset, segment.base, end.position);
        }
        let slices = match omitted.is_empty() {
            true => window.slices(start..end.position),
            false => window.copy_without(start..end.position, &omitted)?,
        };
        let bytes = slices.iter().map(|slice| slice.len()).sum();
        let read = self.answer(slices, bytes, end.offset);
        Ok(Some(Read { is_emptied, ..read }))
    }

    /// The batch or the corrupt range that holds an offset below the log's end.
    pub(crate) async fn locate(&self, offset: Offset) -> Result<BatchLocation<I>, ReadError> {
        let segment = self.state.segments.containing(offset);
        if let Some(position) = self.read_ends.borrow().find(offset, segment.base) {
            return Ok(BatchLocation {
                segment,
                position,
                offset,
                is_corrupt: false,
                continues: true,
            });
        }
        // The slow paths of a read are boxed, because its future is moved several times for each call.
        Box::pin(self.search(segment, offset)).await
    }

    async fn search(
        &self,
        segment: Rc<Segment<I>>,
        offset: Offset,
    ) -> Result<BatchLocation<I>, ReadError> {
        self.load_index(&segment).await?;
        let mut at = segment.boundary_before(offset);
        let mut walk = Walk::new(self, &segment);
        loop {
            let (end, is_corrupt) = match walk.entry(at).await? {
                Some(Entry::Batch { end, .. }) => (end, false),
                Some(Entry::Corrupt { end, .. }) => (end, true),
                None => return Err(ReadError::Damaged(offset)),
            };
            if end.offset > offset {
                return Ok(BatchLocation {
                    segment: Rc::clone(&segment),
                    position: at.position,
                    offset: at.offset,
                    is_corrupt,
                    continues: false,
                });
            }
            at = end;
        }
    }

    /// Loads the index of a closed segment, or builds it anew if it is missing or damaged.
    pub(crate) async fn load_index(&self, segment: &Rc<Segment<I>>) -> Result<(), ReadError> {
        self.state.segments.keep_warm(segment);
        if segment.index.borrow().is_some() {
            return Ok(());
        }
        let bytes = segment.bytes.get();
        let index = match segment.load_index(&self.state.io, bytes).await? {
            Some(index) if index.covered_bytes() == bytes => index,
            // Its files were deleted meanwhile.
            _ if !self.state.segments.is_live(segment) => return Err(ReadError::NotKnownYet),
            _ => self.rebuild_index(segment).await?,
        };
        segment.index.replace(Some(index));
        self.state.owner.work_began();
        // It may have been cooled meanwhile, and only the indexes of warm segments are counted and freed.
        if self.state.segments.is_live(segment) {
            self.state.segments.keep_warm(segment);
        }
        Ok(())
    }

    /// A corrupt range is indexed like one batch that may hold the segment's largest timestamp. Such an index is not stored.
    async fn rebuild_index(&self, segment: &Rc<Segment<I>>) -> Result<Index, ReadError> {
        tracing::warn!(segment = %segment.path().display(), "the segment index is missing or corrupt; rebuilding it");
        let generation = self.corruption.generation();
        let mut verifier = Verifier::new(self, segment, segment.end());
        let mut index = Index::new(segment.base);
        let (mut at, mut is_intact) = (segment.start(), true);
        while at.position < segment.bytes.get() {
            let (offset, end, timestamp) = match verifier.entry(at).await? {
                Entry::Batch { header, end } => {
                    (Offset(header.base_offset), end, header.max_timestamp)
                }
                Entry::Corrupt { end, cause } => {
                    self.record(segment, generation, at..end, cause);
                    is_intact = false;
                    (at.offset, end, segment.max_timestamp.get().0)
                }
            };
            let (bytes, interval) = (
                end.position - at.position,
                self.state.config.get().index_interval_bytes,
            );
            index.append(offset, end.offset, bytes as usize, timestamp, interval);
            at = end;
        }
        if is_intact {
            self.keep_index(segment, &index).await;
        }
        Ok(index)
    }

    /// Stores an index that was built anew. The reader has it in any case.
    async fn keep_index(&self, segment: &Rc<Segment<I>>, index: &Index) {
        // Whoever cuts the log lets nobody else through, and may be the reader.
        if self.state.is_truncating() {
            return;
        }
        let _guard = self.state.file_lock.lock().await;
        // The segment may have been deleted meanwhile.
        if self.state.is_deleted() || !self.state.segments.is_live(segment) {
            return;
        }
        let path = segment.index_path();
        if let Err(error) = self.state.io.replace_file(&path, index.encode()).await {
            tracing::warn!(path = %path.display(), %error, "cannot write the rebuilt segment index");
        }
    }
}

impl<I: Io> Reader<I> {
    /// Bytes of the segment from `position` on: `bytes` of them, or up to the end of its batches. Of those that are not in memory,
    /// `ahead` chunks more are read in advance. The window ends early where the file is unreadable or ends.
    pub(crate) async fn window(
        &self,
        segment: &Rc<Segment<I>>,
        position: u64,
        bytes: usize,
        ahead: u64,
    ) -> Result<Window, ReadError> {
        let end = (position + bytes as u64).min(segment.bytes.get());
        let mut window = Window {
            position,
            parts: Vec::new(),
            bytes: 0,
            disk_end: segment.recovered_bytes.get(),
        };
        while window.end() < end {
            let at = window.end();
            let memory = if segment.bypasses_tail.get() {
                None
            } else {
                let start = self.writer.slices(segment, at..end, &mut window.parts);
                start.filter(|start| *start > at)
            };
            window.bytes = window.parts.iter().map(|part| part.len() as u64).sum();
            if window.end() > at {
                continue;
            }
            // Not in memory, so in the file; up to where memory begins.
            let old = OldBytes {
                range: at..end.min(memory.unwrap_or(end)),
                file_end: memory.unwrap_or(segment.bytes.get()),
            };
            let part = match Box::pin(self.old_bytes(segment, old, ahead)).await {
                Ok(part) => part,
                Err(error) if is_transient(&error) || self.state.is_deleted() => {
                    return Err(error.into());
                }
                Err(_) => break,
            };
            window.bytes += part.len() as u64;
            window.disk_end = window.disk_end.max(window.end());
            window.parts.push(part);
        }
        Ok(window)
    }

    /// Bytes that are in the file from the range's start on, at least one.
    async fn old_bytes(
        &self,
        segment: &Rc<Segment<I>>,
        old: OldBytes,
        ahead: u64,
    ) -> io::Result<Slice> {
        if self.state.is_deleted() {
            return Err(io::ErrorKind::NotFound.into());
        }
        let chunks = &self.state.shared.chunks;
        let (io, watch) = (&self.state.io, &self.state.io_watch);
        let file = watch
            .during(Operation::Read, segment.open_reader(io))
            .await?;
        let first = old.range.start / CHUNK_BYTES as u64;
        let last = (old.range.end - 1) / CHUNK_BYTES as u64;
        // What is not needed yet gives way to producers.
        let until = match self.state.shared.load.is_busy(self.state.io.now()) {
            true => first,
            false => last + ahead,
        };
        for number in first..=until {
            let key = segment.chunk(chunks, number);
            let (from, wanted) = (old.range.start, number <= last);
            if !chunks.has(key) && !self.read_chunk(&file, key, from..old.file_end, wanted) {
                break;
            }
        }
        let key = segment.chunk(chunks, first);
        let start = first * CHUNK_BYTES as u64;
        let wanted = (old.range.start - start) as usize
            ..(old.range.end - start).min(CHUNK_BYTES as u64) as usize;
        let mut tried = false;
        loop {
            let generation = chunks.changed().generation();
            match chunks.find(key, wanted.clone()) {
                Found::Bytes(slice) => return Ok(slice),
                Found::Reading => chunks.changed().changed_since(generation).await,
                Found::Absent if !tried => {
                    tried = true;
                    self.read_chunk(&file, key, old.range.start..old.file_end, true);
                }
                // All chunks are in use, or the read failed: then this one says why.
                Found::Absent => {
                    let (position, bytes) = (old.range.start, wanted.len());
                    let reading = async {
                        let cached = io
                            .open_closable(segment.path(), OpenMode::ReadCached)
                            .await?;
                        match read_exactly(io, &cached, position, bytes).await {
                            Err(error) if !is_transient(&error) => {
                                read_until_error(io, &file, position, bytes).await
                            }
                            read => read,
                        }
                    };
                    return watch.during(Operation::Read, reading).await;
                }
            }
        }
    }

    /// Begins to read what a chunk has of a range of the file, whose bytes are final; false if it has nothing, or no buffer can be had.
    fn read_chunk(&self, file: &I::File, key: ChunkKey, range: Range<u64>, wanted: bool) -> bool {
        let chunk = key.number * CHUNK_BYTES as u64;
        let at = chunk.max(block_floor(range.start));
        let end = range.end.min(chunk + CHUNK_BYTES as u64);
        if at >= end {
            return false;
        }
        let Some(buffer) = self.state.shared.chunks.begin(key, wanted) else {
            return false;
        };
        if self.bulk_reads.get() == 0 {
            self.state.shared.tails.note_miss();
        }
        let (state, file) = (Rc::clone(&self.state), file.clone());
        self.state.io.spawn(async move {
            let (io, chunks) = (&state.io, &state.shared.chunks);
            let blocks = block_ceil(end - at) as usize;
            let reading = io.read(&file, FilePosition(at), buffer, blocks);
            let (result, buffer) = state.io_watch.during(Operation::Read, reading).await;
            let held = |read: usize| {
                let start = (at - chunk) as usize;
                start..start + read.min((end - at) as usize)
            };
            chunks.end(key, buffer, result.ok().map(held));
        });
        true
    }
}

/// What is wanted of a segment's bytes that are not in memory.
struct OldBytes {
    range: Range<u64>,
    /// What the file holds before here is final.
    file_end: u64,
}

impl<I: Io> Reader<I> {
    fn check_range(&self, from: Offset) -> Result<(), ReadError> {
        let (log_start, log_end) = (
            self.state.progress.log_start(),
            self.state.progress.log_end(),
        );
        if from < log_start || from > log_end {
            return Err(ReadError::OffsetOutOfRange {
                from,
                log_start,
                log_end,
            });
        }
        Ok(())
    }

    fn answer(&self, slices: Vec<Slice>, bytes: usize, next_offset: Offset) -> Read {
        let high_watermark = self.state.progress.high_watermark();
        let log_start = self.state.progress.log_start();
        Read {
            slices,
            bytes,
            next_offset,
            high_watermark,
            log_start,
            last_stable: high_watermark,
            is_emptied: false,
        }
    }
}

/// A batch passes its checks in one read and fails them in the next.
pub(crate) fn unstable_reads() -> ReadError {
    ReadError::Io(io::Error::other(
        "repeated reads of a batch give different results",
    ))
}
