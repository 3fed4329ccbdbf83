//! Space ahead of the writes: whole extents, prepared off the append path.
//!
//! The file grows by extents that `allocate` reserves, so a write never extends it and new space reads as zeros.
//! A durable write into such space still waits for a commit of the file system, which the journal avoids.

use std::io;
use std::rc::Rc;

use crate::io::{BLOCK_BYTES, FilePosition, Io, WriteDurability};
use crate::log::limits::{
    EXTENT_BYTES_MAX, EXTENT_BYTES_MIN, SEGMENT_BYTES_MAX, SLOW_EXTENT_BYTES_MAX, SLOW_EXTENT_MS,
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
        self.begin_extending(segment, until, true);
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
}
