//! Space ahead of the writes: whole extents of zeros, prepared off the append path.
//!
//! The file grows by extents that `allocate` reserves, so a write never extends it and new space reads as zeros.
//! A write into such space still changes metadata, which doubles the time of a small durable one (276 against 140 us at 4 KiB).
//! So ahead of a log whose writes are small, zeros are written as well, by a background task. That task begins behind the last appended
//! byte, names the range that it is writing, and the writer keeps out of it. A log whose writes are large does without: it would have the
//! disk write everything twice.

use std::io;
use std::ops::Range;
use std::rc::Rc;

use crate::io::{BLOCK_BYTES, FilePosition, Instant, Io, WriteDurability};
use crate::log::limits::{
    EXTENT_BYTES_MAX, EXTENT_BYTES_MIN, SEGMENT_BYTES_MAX, SLOW_EXTENT_BYTES_MAX, SLOW_EXTENT_MS,
    TERMINATOR_BYTES, ZEROS_AHEAD_BYTES,
};
use crate::log::segments::active::ActiveSegment;
use crate::log::segments::disk_space::is_out_of_space;
use crate::log::types::{block_ceil, is_shortage, never_passes};
use crate::log::write::writer::Writer;

/// An allocation that finds no space is repeated at once with a smaller extent, and then with space from the reserve.
const ALLOCATION_ATTEMPTS: usize = 3;

impl<I: Io> Writer<I> {
    /// Tells the shard how much space the segment lacks for batches that reach up to `end`.
    #[inline]
    pub(super) fn count_unallocated(&self, segment: &ActiveSegment<I>, end: u64) {
        let bytes = block_ceil(end).saturating_sub(segment.allocated.get());
        if bytes != segment.unallocated.bytes() {
            self.state
                .shared
                .disk
                .set_unallocated(&segment.unallocated, bytes);
        }
    }

    /// Allocates for journaled batches before their write-back, because a large journal holds more than the reserve covers.
    #[inline]
    pub(super) fn allocate_early(self: &Rc<Self>, segment: &Rc<ActiveSegment<I>>) {
        let disk = &self.state.shared.disk;
        if disk.is_nearly_overcommitted()
            && segment.unallocated.bytes() > 0
            // A segment's file is not created before the previous segment is written.
            && self.seals.waiting.borrow().is_empty()
            && disk.can_preallocate(segment.unallocated.bytes() + segment.next_extent.get())
        {
            let until = segment.allocated.get() + segment.unallocated.bytes();
            self.begin_extending(Rc::clone(segment), until, false);
        }
    }

    /// Makes the space up to `until` that the writer waits for, then lets it go on.
    pub(super) fn prepare(self: &Rc<Self>, segment: Rc<ActiveSegment<I>>, until: u64) {
        let there = segment.file.borrow().is_some() && segment.allocated.get() >= until;
        // If it is there, it is being zeroed, and the end of that calls the writer.
        if !there {
            self.begin_extending(segment, until, true);
        }
    }

    fn begin_extending(self: &Rc<Self>, segment: Rc<ActiveSegment<I>>, until: u64, needed: bool) {
        // The end of a preparation that runs calls the writer, which asks again for what it misses.
        if self.schedule.is_extending.replace(true) {
            return;
        }
        let writer = Rc::clone(self);
        self.state.io.spawn(async move {
            let result = writer.extend(&segment, until).await;
            writer.count_unallocated(&segment, segment.bytes());
            writer.schedule.is_extending.set(false);
            writer.state.changed.notify();
            match result {
                Ok(()) => writer.end_shortage(),
                // A disk that is full now may have room when the space is needed.
                Err(error) if !needed && is_shortage(&error) => {}
                Err(error) => writer.retry_or_poison("allocate segment space", &error),
            }
            writer.submit();
        });
    }

    /// Begins the next extent before the writes reach the end of this one.
    pub(super) fn prepare_ahead(
        self: &Rc<Self>,
        segment: &Rc<ActiveSegment<I>>,
        written_until: u64,
    ) {
        let (allocated, extent) = (segment.allocated.get(), segment.next_extent.get());
        let near = allocated - written_until.min(allocated) < extent / 4;
        let active = Rc::ptr_eq(segment, &self.state.segments.active());
        if near
            && active
            && allocated < self.segment_bytes_max()
            && self.state.shared.disk.can_preallocate(extent)
        {
            self.begin_extending(Rc::clone(segment), allocated + 1, false);
        } else if active {
            self.zero_ahead(segment);
        }
    }

    async fn extend(self: &Rc<Self>, segment: &Rc<ActiveSegment<I>>, until: u64) -> io::Result<()> {
        let io = &self.state.io;
        if segment.allocated.get() == 0 {
            self.allocator
                .create(segment, self.segment_bytes_max())
                .await?;
        }
        let file = self.state.io_watch.allocating(segment.open(io)).await?;
        let (now, before) = (io.now(), segment.extended.replace(Some(io.now())));
        if before.is_some_and(|before| now >= before.after_ms(SLOW_EXTENT_MS)) {
            (segment.next_extent).set(segment.next_extent.get().min(SLOW_EXTENT_BYTES_MAX));
        }
        let (disk, mut refusals) = (&self.state.shared.disk, 0);
        while segment.allocated.get() < until {
            let at = segment.allocated.get();
            let extent = segment.next_extent.get();
            let left = self.segment_bytes_max().saturating_sub(at);
            let needed = block_ceil(until - at);
            let grant = disk.grant(io, needed, extent.min(left).max(needed));
            let grant = self.state.io_watch.allocating(grant).await;
            let bytes = grant.bytes;
            match self
                .state
                .io_watch
                .allocating(io.allocate(&file, FilePosition(at), bytes))
                .await
            {
                Ok(()) => segment.allocated.set(at + bytes),
                Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                    self.extend_by_zeros(segment, &file, at + bytes).await?;
                }
                Err(error) => {
                    // There may be room for less.
                    segment.next_extent.set(EXTENT_BYTES_MIN);
                    if !is_out_of_space(&error) {
                        return Err(error);
                    }
                    disk.note_refusal(bytes <= needed.max(EXTENT_BYTES_MIN));
                    refusals += 1;
                    if refusals == ALLOCATION_ATTEMPTS || disk.reserve_bytes() == 0 {
                        return Err(error);
                    }
                    continue;
                }
            }
            segment
                .next_extent
                .set((extent.min(bytes) * 2).clamp(EXTENT_BYTES_MIN, EXTENT_BYTES_MAX));
        }
        self.zero_ahead(segment);
        Ok(())
    }

    /// Makes space by writing it, where the file system cannot reserve any (ext3, and others without `fallocate`).
    async fn extend_by_zeros(
        self: &Rc<Self>,
        segment: &Rc<ActiveSegment<I>>,
        file: &I::File,
        until: u64,
    ) -> io::Result<()> {
        let (io, tails) = (&self.state.io, &self.state.shared.tails);
        while segment.allocated.get() < until {
            let at = segment.allocated.get();
            let zeros = tails.some_zeros(io, (until - at) as usize)?;
            let end = at + zeros.len() as u64;
            self.state
                .io_watch
                .allocating(io.write(file, FilePosition(at), zeros, WriteDurability::Written))
                .await?;
            segment.zeroed.set(end);
            segment.allocated.set(end);
            self.submit();
        }
        self.state
            .io_watch
            .allocating(io.sync(file))
            .await
            .map_err(never_passes)
    }

    /// Up to where extents are made in advance: what the segment may hold, and its terminator.
    fn segment_bytes_max(&self) -> u64 {
        block_ceil(self.state.config.get().segment_bytes.min(SEGMENT_BYTES_MAX))
            + BLOCK_BYTES as u64
    }

    fn zero_ahead(self: &Rc<Self>, segment: &Rc<ActiveSegment<I>>) {
        let enough = self.zeros_ahead(segment) >= ZEROS_AHEAD_BYTES / 2;
        if enough || self.next_to_zero(segment).is_none() || segment.zeroing_runs.replace(true) {
            return;
        }
        let writer = Rc::clone(self);
        let segment = Rc::clone(segment);
        self.state.io.spawn(async move {
            let result = writer.zero(&segment).await;
            segment.zeroing.replace(None);
            segment.zeroing_runs.set(false);
            writer.state.changed.notify();
            match result {
                Ok(()) => {}
                // The space reads as zeros without.
                Err(error) if is_shortage(&error) => {}
                Err(error) => return writer.poison("zero new segment space", &error),
            }
            writer.submit();
        });
    }

    async fn zero(self: &Rc<Self>, segment: &Rc<ActiveSegment<I>>) -> io::Result<()> {
        let file = segment.open(&self.state.io).await?;
        while let Some(range) = self.next_to_zero(segment) {
            let bytes = (range.end - range.start) as usize;
            let Some(zeros) = self.state.shared.tails.zeros(&self.state.io, bytes) else {
                break;
            };
            segment.zeroing.replace(Some(range.clone()));
            self.count_write(bytes);
            let (io, at) = (&self.state.io, FilePosition(range.start));
            let begun = io.now();
            self.state
                .io_watch
                .allocating(io.write(&file, at, zeros, WriteDurability::Written))
                .await?;
            segment.zeroing.replace(None);
            segment.zeroed.set(range.end);
            self.submit();
            let ended = io.now();
            let load = &self.state.shared.load;
            if load.another_wrote_little(&self.schedule.load, ended) {
                let rest = ended.nanos_since(begun);
                io.sleep_until(Instant(ended.0.saturating_add(rest))).await;
            }
        }
        // Without this the first durable write into the extent would wait for the metadata of all of it.
        self.state.io.sync(&file).await.map_err(never_passes)
    }

    /// Zeros that are written behind the last appended byte.
    fn zeros_ahead(&self, segment: &ActiveSegment<I>) -> u64 {
        segment.zeroed.get().saturating_sub(segment.bytes())
    }

    /// The next range of allocated space that no append has reached, unless there are zeros enough.
    fn next_to_zero(&self, segment: &Rc<ActiveSegment<I>>) -> Option<Range<u64>> {
        if self.state.is_closed()
            || self.state.progress.is_poisoned()
            || !Rc::ptr_eq(segment, &self.state.segments.active())
            || self.zeros_ahead(segment) >= ZEROS_AHEAD_BYTES
            || self.schedule.load.has_large_writes()
            // Zeros trade bandwidth for latency, which a busy disk cannot spare.
            || self.state.shared.load.has_many_in_flight()
            // A log that bypasses the journal has large writes, or returns to it soon.
            || self.state.shared.journal.is_in_use()
            // Nobody waits for a write-back.
            || !self.journaled.pins.borrow().is_empty()
        {
            return None;
        }
        let reached = block_ceil(segment.bytes() + TERMINATOR_BYTES as u64);
        let start = segment.zeroed.get().max(reached);
        let most = self.state.io.buffer_bytes() as u64;
        let end = segment.allocated.get().min(start + most);
        (start < end).then_some(start..end)
    }
}
