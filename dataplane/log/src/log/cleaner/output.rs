//! Writes the segment that replaces one or more others to a temporary file. Runs of removed offsets become fillers.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::rc::Rc;

use wire::BatchHeader;

use crate::io::{BLOCK_BYTES, Buffer, FilePosition, Io, OpenMode, WriteDurability};
use crate::log::cleaner::job::Job;
use crate::log::cleaner::types::CleanError;
use crate::log::format::filler::filler_with_sequence;
use crate::log::format::index::Index;
use crate::log::limits::{CLEANER_CHUNK_BYTES, CLEANER_FREE_BYTES_MIN, SHARD_UNFLUSHED_BYTES_MAX};
use crate::log::segments::segment::Segment;
use crate::log::types::{Offset, block_ceil};
use crate::task::lasting::Started;

pub(super) struct Output<'a, I: Io> {
    job: &'a Job<I>,
    path: PathBuf,
    file: I::File,
    /// The segments that it replaces, in order.
    pub(super) inputs: Vec<Rc<Segment<I>>>,
    pub(super) index: Index,
    pub(super) has_records: bool,
    /// Removed offsets whose filler is not written yet, their leader epoch, and the filler's base sequence.
    removed: Option<(Range<i64>, i32, i32)>,
    buffer: Buffer,
    /// Bytes that were handed to the disk.
    submitted: u64,
    writing: Option<Started<(io::Result<()>, Buffer)>>,
    /// The buffer of a write that has completed.
    spare: Option<Buffer>,
}

/// A complete and synced temporary file.
pub(super) struct Written<I: Io> {
    pub(super) path: PathBuf,
    pub(super) inputs: Vec<Rc<Segment<I>>>,
    pub(super) index: Index,
}

impl<'a, I: Io> Output<'a, I> {
    /// `expected_bytes` only sizes the buffers.
    pub(super) async fn create(
        job: &'a Job<I>,
        base: Offset,
        expected_bytes: u64,
    ) -> Result<Self, CleanError> {
        let state = job.state();
        let name = format!("{:016x}.cleaning.tmp", state.io.random_u64());
        let path = state.directory.join(name);
        let buffer_bytes = block_ceil(expected_bytes + 1).min(CLEANER_CHUNK_BYTES as u64);
        job.temporary.replace(Some((path.clone(), 0)));
        Ok(Output {
            job,
            file: state.io.open(&path, OpenMode::DirectCreate).await?,
            path,
            inputs: Vec::new(),
            index: Index::new(base),
            has_records: false,
            removed: None,
            buffer: allocate(buffer_bytes as usize)?,
            submitted: 0,
            writing: None,
            spare: None,
        })
    }

    /// The offset after everything that was added or removed.
    pub(super) fn next_offset(&self) -> i64 {
        let removed = self.removed.as_ref();
        removed.map_or(self.index.next_offset().0, |(offsets, ..)| offsets.end)
    }

    /// Everything from [`Self::next_offset`] to `end` is removed. The filler follows the header of `batch`.
    pub(super) async fn remove_until(
        &mut self,
        end: i64,
        batch: &BatchHeader,
    ) -> Result<(), CleanError> {
        let (start, epoch) = (self.next_offset(), batch.partition_leader_epoch);
        let sequence = if batch.producer_id < 0 {
            batch.base_sequence
        } else {
            -1
        };
        match &mut self.removed {
            _ if end <= start => {}
            Some((offsets, known, last)) if *known == epoch => {
                (offsets.end, *last) = (end, sequence)
            }
            _ => {
                self.write_filler().await?;
                self.removed = Some((start..end, epoch, sequence));
            }
        }
        Ok(())
    }

    /// Adds a batch. Offsets that were skipped before it, which only happens below the log start, count as removed.
    pub(super) async fn push(
        &mut self,
        header: &BatchHeader,
        payload: &[u8],
    ) -> Result<(), CleanError> {
        if header.base_offset > self.next_offset() {
            self.remove_until(header.base_offset, header).await?;
        }
        self.write_filler().await?;
        self.write_batch(header, payload).await
    }

    pub(super) async fn finish(mut self) -> Result<Written<I>, CleanError> {
        self.write_filler().await?;
        let padding = self.buffer.len().next_multiple_of(BLOCK_BYTES) - self.buffer.len();
        self.buffer.append(padding, |fresh| fresh.fill(0));
        if !self.buffer.is_empty() {
            self.submit().await?;
        }
        self.finish_write().await?;
        let io = &self.job.state().io;
        io.truncate(&self.file, self.index.covered_bytes()).await?;
        io.sync(&self.file).await?;
        Ok(Written {
            path: self.path,
            inputs: self.inputs,
            index: self.index,
        })
    }

    async fn write_filler(&mut self) -> Result<(), CleanError> {
        match self.removed.take() {
            Some((offsets, epoch, sequence)) => {
                self.write_batch(&filler_with_sequence(offsets, epoch, sequence), &[])
                    .await
            }
            None => Ok(()),
        }
    }

    async fn write_batch(
        &mut self,
        header: &BatchHeader,
        payload: &[u8],
    ) -> Result<(), CleanError> {
        let encoded = header.to_bytes();
        self.index.append(
            Offset(header.base_offset),
            Offset(header.last_offset() + 1),
            encoded.len() + payload.len(),
            header.max_timestamp,
            self.job.log.config().index_interval_bytes,
        );
        self.has_records |= header.records_count > 0;
        for mut bytes in [&encoded[..], payload] {
            while !bytes.is_empty() {
                let (piece, rest) = bytes.split_at(bytes.len().min(self.buffer.remaining()));
                self.buffer.extend_from_slice(piece);
                bytes = rest;
                if self.buffer.remaining() == 0 {
                    self.submit().await?;
                }
            }
        }
        Ok(())
    }

    /// Starts to write the buffer, and continues in the one of the previous write.
    async fn submit(&mut self) -> Result<(), CleanError> {
        let (job, state) = (self.job, self.job.state());
        self.finish_write().await?;
        let next = (self.spare.take()).map_or_else(|| allocate(self.buffer.capacity()), Ok)?;
        let mut buffer = std::mem::replace(&mut self.buffer, next);
        let (at, bytes) = (self.submitted, buffer.len() as u64);
        self.submitted += bytes;
        job.temporary
            .replace(Some((self.path.clone(), self.submitted)));

        let interval = SHARD_UNFLUSHED_BYTES_MAX as u64;
        let is_interval_over = at / interval != self.submitted / interval;
        let disk = &state.shared.disk;
        if !disk.grant_to_cleaner(&state.io, bytes).await {
            return Err(io::Error::from(io::ErrorKind::StorageFull).into());
        }
        if is_interval_over && !disk.is_full() {
            self.check_free_space().await?;
        }
        // A producer's flush also flushes what this leaves in the device's cache.
        let durability = match is_interval_over || job.has_producers() {
            true => WriteDurability::Synced,
            false => WriteDurability::Written,
        };
        let (io, file) = (state.io.clone(), self.file.clone());
        let write = async move {
            let lease = buffer.write_lease(0..bytes as usize);
            let result = io.write(&file, FilePosition(at), lease, durability).await;
            (result, buffer)
        };
        self.writing = Some(Started::new(&state.io, write));
        if job.shares_disk() {
            let began = state.io.now();
            self.finish_write().await?;
            job.rest(began).await;
        }
        job.count(|stats| stats.written_bytes += bytes);
        job.throttle(bytes).await
    }

    async fn finish_write(&mut self) -> io::Result<()> {
        let Some(writing) = self.writing.take() else {
            return Ok(());
        };
        let (result, mut buffer) = writing.finish().await;
        self.spare = buffer.clear().then_some(buffer);
        result
    }

    /// The last free space is left to producers.
    async fn check_free_space(&self) -> io::Result<()> {
        let state = self.job.state();
        match state.io.volume_bytes(&state.directory).await {
            Some(volume) if volume.usable < CLEANER_FREE_BYTES_MIN => {
                Err(io::ErrorKind::StorageFull.into())
            }
            _ => Ok(()),
        }
    }
}

fn allocate(bytes: usize) -> io::Result<Buffer> {
    Buffer::allocate(bytes).ok_or(io::ErrorKind::OutOfMemory.into())
}
