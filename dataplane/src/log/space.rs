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

use super::Log;
use super::active::ActiveSegment;
use super::io_watch::Operation;
use super::limits::{
    EXTENT_BYTES_MAX, EXTENT_BYTES_MIN, SEGMENT_BYTES_MAX, SLOW_EXTENT_BYTES_MAX, SLOW_EXTENT_MS,
    TERMINATOR_BYTES, ZEROS_AHEAD_BYTES,
};
use super::segment::ignore_missing;
use super::shortage::{is_shortage, never_passes};
use super::types::block_ceil;
use crate::io::{BLOCK_BYTES, FilePosition, Instant, Io, WriteDurability};

impl<I: Io> ActiveSegment<I> {
    /// Whether blocks are there and nobody else writes them.
    pub(super) fn may_write(&self, blocks: &Range<u64>) -> bool {
        let zeroing = self.zeroing.borrow();
        let free = zeroing
            .as_ref()
            .is_none_or(|zeroing| zeroing.end <= blocks.start || blocks.end <= zeroing.start);
        free && self.file.borrow().is_some() && self.allocated.get() >= blocks.end
    }
}

impl<I: Io> Log<I> {
    /// Makes the space up to `until` that the writer waits for, then lets it go on.
    pub(super) fn prepare(&self, segment: Rc<ActiveSegment<I>>, until: u64) {
        let there = segment.file.borrow().is_some() && segment.allocated.get() >= until;
        // If it is there, it is being zeroed, and the end of that calls the writer.
        if !there {
            self.begin_extending(segment, until, true);
        }
    }

    fn begin_extending(&self, segment: Rc<ActiveSegment<I>>, until: u64, needed: bool) {
        // The end of a preparation that runs calls the writer, which asks again for what it misses.
        if self.0.preparing.replace(true) {
            return;
        }
        let log = self.clone();
        self.0.io.spawn(async move {
            let result = log.extend(&segment, until).await;
            log.0.preparing.set(false);
            log.0.changed.notify();
            match result {
                Ok(()) => log.went_well(),
                // A disk that is full now may have room when the space is needed.
                Err(error) if !needed && is_shortage(&error) => {}
                Err(error) => log.refused("allocate segment space", &error),
            }
            log.write_what_is_ready();
        });
    }

    /// Begins the next extent before the writes reach the end of this one.
    pub(super) fn prepare_ahead(&self, segment: &Rc<ActiveSegment<I>>, written_until: u64) {
        let (allocated, extent) = (segment.allocated.get(), segment.next_extent.get());
        let near = allocated - written_until.min(allocated) < extent / 4;
        let active = Rc::ptr_eq(segment, &self.0.active());
        if near && active && allocated < self.segment_bytes_max() {
            self.begin_extending(Rc::clone(segment), allocated + 1, false);
        } else if active {
            self.zero_ahead(segment);
        }
    }

    /// Waits until the zeroing task has left the segment.
    pub(super) async fn zeroing_ended(&self, segment: &ActiveSegment<I>) {
        loop {
            let generation = self.0.changed.generation();
            if !segment.zeroing_runs.get() {
                return;
            }
            self.0.changed.changed_since(generation).await;
        }
    }

    async fn extend(&self, segment: &Rc<ActiveSegment<I>>, until: u64) -> io::Result<()> {
        let io = &self.0.io;
        if segment.allocated.get() == 0 {
            self.begin_file(segment).await?;
        }
        let file = self.allocating(segment.open(io)).await?;
        let (now, before) = (io.now(), segment.extended.replace(Some(io.now())));
        if before.is_some_and(|before| now >= before.after_ms(SLOW_EXTENT_MS)) {
            (segment.next_extent).set(segment.next_extent.get().min(SLOW_EXTENT_BYTES_MAX));
        }
        while segment.allocated.get() < until {
            let at = segment.allocated.get();
            let extent = segment.next_extent.get();
            let left = self.segment_bytes_max().saturating_sub(at);
            let bytes = extent.min(left).max(block_ceil(until - at));
            match self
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
                    return Err(error);
                }
            }
            segment.next_extent.set((extent * 2).min(EXTENT_BYTES_MAX));
        }
        self.zero_ahead(segment);
        Ok(())
    }

    /// Makes space by writing it, where the file system cannot reserve any (ext3, and others without `fallocate`).
    async fn extend_by_zeros(
        &self,
        segment: &Rc<ActiveSegment<I>>,
        file: &I::File,
        until: u64,
    ) -> io::Result<()> {
        let (io, tails) = (&self.0.io, &self.0.shared.tails);
        while segment.allocated.get() < until {
            let at = segment.allocated.get();
            let zeros = tails.some_zeros(io, (until - at) as usize)?;
            let end = at + zeros.len() as u64;
            self.allocating(io.write(file, FilePosition(at), zeros, WriteDurability::Written))
                .await?;
            segment.zeroed.set(end);
            segment.allocated.set(end);
            self.write_what_is_ready();
        }
        self.allocating(io.sync(file)).await.map_err(never_passes)
    }

    /// Makes the segment's file: one that the log has freed, one that is prepared, else an empty one.
    async fn begin_file(&self, segment: &ActiveSegment<I>) -> io::Result<()> {
        let io = &self.0.io;
        // Whatever files of this name held belongs to another life.
        let index = segment.segment.index_path();
        ignore_missing(self.allocating(io.remove_file(&index)).await)?;
        let spares = &self.0.shared.spares;
        let bytes_max = self.segment_bytes_max();
        let prepared = match self.allocating(self.take_recycled(segment.path())).await {
            None => {
                self.allocating(spares.take(io, segment.path(), bytes_max))
                    .await?
            }
            recycled => recycled,
        };
        let file = self.allocating(segment.create(io)).await?;
        if prepared.is_none() {
            self.allocating(io.truncate(&file, 0)).await?;
        }
        // No write may begin, and so none be answered as flushed, before the file's name would last.
        self.allocating(io.sync_directory(&self.0.directory))
            .await?;
        if let Some(bytes) = prepared {
            segment.zeroed.set(bytes);
            segment.allocated.set(bytes);
        }
        Ok(())
    }

    /// Runs one step of making space, watched for a hung disk.
    async fn allocating<T>(&self, step: impl Future<Output = T>) -> T {
        self.0.io_watch.during(Operation::Allocate, step).await
    }

    /// Up to where extents are made in advance: what the segment may hold, and its terminator.
    fn segment_bytes_max(&self) -> u64 {
        block_ceil(self.0.config.get().segment_bytes.min(SEGMENT_BYTES_MAX)) + BLOCK_BYTES as u64
    }

    fn zero_ahead(&self, segment: &Rc<ActiveSegment<I>>) {
        let enough = self.zeros_ahead(segment) >= ZEROS_AHEAD_BYTES / 2;
        if enough || self.next_to_zero(segment).is_none() || segment.zeroing_runs.replace(true) {
            return;
        }
        let log = self.clone();
        let segment = Rc::clone(segment);
        self.0.io.spawn(async move {
            let result = log.zero(&segment).await;
            segment.zeroing.replace(None);
            segment.zeroing_runs.set(false);
            log.0.changed.notify();
            match result {
                Ok(()) => {}
                // The space reads as zeros without.
                Err(error) if is_shortage(&error) => {}
                Err(error) => return log.poison("zero new segment space", &error),
            }
            log.write_what_is_ready();
        });
    }

    async fn zero(&self, segment: &Rc<ActiveSegment<I>>) -> io::Result<()> {
        let file = segment.open(&self.0.io).await?;
        while let Some(range) = self.next_to_zero(segment) {
            let bytes = (range.end - range.start) as usize;
            let Some(zeros) = self.0.shared.tails.zeros(&self.0.io, bytes) else {
                break;
            };
            segment.zeroing.replace(Some(range.clone()));
            let (io, at) = (&self.0.io, FilePosition(range.start));
            let begun = io.now();
            self.allocating(io.write(&file, at, zeros, WriteDurability::Written))
                .await?;
            segment.zeroing.replace(None);
            segment.zeroed.set(range.end);
            self.write_what_is_ready();
            let ended = io.now();
            let load = &self.0.shared.load;
            if load.another_wrote_little(&self.0.load, ended) {
                let rest = ended.nanos_since(begun);
                io.sleep_until(Instant(ended.0.saturating_add(rest))).await;
            }
        }
        // Without this the first durable write into the extent would wait for the metadata of all of it.
        self.0.io.sync(&file).await.map_err(never_passes)
    }

    /// Zeros that are written behind the last appended byte.
    fn zeros_ahead(&self, segment: &ActiveSegment<I>) -> u64 {
        segment.zeroed.get().saturating_sub(segment.bytes())
    }

    /// The next range of allocated space that no append has reached, unless there are zeros enough.
    fn next_to_zero(&self, segment: &Rc<ActiveSegment<I>>) -> Option<Range<u64>> {
        if self.0.closed.get()
            || self.0.progress.is_poisoned()
            || !Rc::ptr_eq(segment, &self.0.active())
            || self.zeros_ahead(segment) >= ZEROS_AHEAD_BYTES
            || self.0.load.has_large_writes()
        {
            return None;
        }
        let reached = block_ceil(segment.bytes() + TERMINATOR_BYTES as u64);
        let start = segment.zeroed.get().max(reached);
        let most = self.0.io.buffer_bytes() as u64;
        let end = segment.allocated.get().min(start + most);
        (start < end).then_some(start..end)
    }
}
