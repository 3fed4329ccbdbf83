//! The floor's storage: batches are copied into one registered buffer, indexed, and written durably to a circular file. Nothing reads them.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use anyhow::Result;
use ring::memory::{BLOCK_BYTES, Buffer};
use ring::{File, Ring, RingConfig};
use wire::{BatchHeader, ErrorCode, stamp_offset_and_epoch};

use super::batch;

const BUFFER_BYTES: usize = 32 << 20;
/// A smaller write costs less CPU as a blocking call. A larger one costs less through the ring, which has pinned its pages already.
const RING_WRITE_BYTES_MIN: usize = 256 << 10;
/// The index is circular, like the file.
const INDEX_ENTRIES: usize = 1 << 20;
/// A partition remembers one producer for each remainder of the producer id. This many keep it within a cache line.
const PRODUCER_SLOTS: usize = 6;

#[derive(Clone, Default)]
#[repr(align(64))]
pub(super) struct Partition {
    next_offset: i64,
    last_entry: u32,
    producers: [Producer; PRODUCER_SLOTS],
}

#[derive(Clone, Copy, Default)]
struct Producer {
    /// The low bits of the producer id plus one, so that 0 is a free slot.
    tag: u32,
    next_sequence: i32,
}

pub(super) struct Journal {
    ring: Ring,
    file: File,
    /// The same file, for blocking writes.
    blocking_file: fs::File,
    file_bytes: u64,
    /// Where the buffer is written next.
    position: u64,
    buffer: Buffer,
    /// For each batch, its position in the file and the entry of its partition's previous batch.
    index: Vec<(u32, u32)>,
    next_entry: usize,
    /// The first failed write, which `commit` reports before any response is sent.
    failure: Option<io::Error>,
}

impl Journal {
    pub(super) fn open(path: &Path, file_bytes: u64) -> Result<Self> {
        let ring = Ring::new(RingConfig {
            receive_buffers: 1,
            pool_buffer_bytes: BUFFER_BYTES.min(file_bytes as usize),
            pool_buffers: 1,
            ..RingConfig::default()
        })?;
        Ok(Self {
            file: ring.block_on(ring.create_direct(path))?,
            blocking_file: OpenOptions::new()
                .write(true)
                .custom_flags(libc::O_DIRECT | libc::O_DSYNC)
                .open(path)?,
            buffer: ring.block_on(ring.wait_buffer()),
            ring,
            file_bytes,
            position: 0,
            index: vec![(0, 0); INDEX_ENTRIES],
            next_entry: 0,
            failure: None,
        })
    }

    /// Validates and buffers a batch, and returns its base offset. The batch is durable after the next `commit`.
    pub(super) fn append(
        &mut self,
        partition: &mut Partition,
        batch: &[u8],
    ) -> Result<i64, ErrorCode> {
        let (header, bytes) = (batch::validate(batch)?, batch.len());
        if bytes > self.buffer.capacity() {
            return Err(ErrorCode::MessageTooLarge);
        }
        let base_offset = partition.sequence(&header)?;
        if bytes > self.buffer.remaining() {
            self.write();
        }
        let position = self.position + self.buffer.len() as u64;
        self.index[self.next_entry] = (position as u32, partition.last_entry);
        partition.last_entry = self.next_entry as u32;
        self.next_entry = (self.next_entry + 1) % INDEX_ENTRIES;
        self.buffer.append(bytes, |target| {
            target.copy_from_slice(batch);
            stamp_offset_and_epoch(target, base_offset, 0);
        });
        Ok(base_offset)
    }

    /// Makes all appended batches durable.
    pub(super) fn commit(&mut self) -> io::Result<()> {
        if !self.buffer.is_empty() {
            self.write();
        }
        self.failure.take().map_or(Ok(()), Err)
    }

    fn write(&mut self) {
        let bytes = self.buffer.len().next_multiple_of(BLOCK_BYTES);
        let padding = bytes - self.buffer.len();
        self.buffer.append(padding, |target| target.fill(0));
        let written = if bytes < RING_WRITE_BYTES_MIN {
            let blocks = self.buffer.as_slice();
            self.blocking_file.write_all_at(blocks, self.position)
        } else {
            let lease = self.buffer.write_lease(0..bytes);
            let write = self.ring.write(&self.file, self.position, lease, true);
            self.ring.block_on(write)
        };
        if let Err(error) = written {
            self.failure.get_or_insert(error);
        }
        let cleared = self.buffer.clear();
        assert!(cleared, "a finished write holds no memory");
        self.position += bytes as u64;
        if self.position + self.buffer.capacity() as u64 > self.file_bytes {
            self.position = 0;
        }
    }
}

impl Partition {
    /// Checks the sequence number of an idempotent producer, and assigns offsets. Duplicates count as out of order.
    fn sequence(&mut self, header: &BatchHeader) -> Result<i64, ErrorCode> {
        if let Ok(id) = usize::try_from(header.producer_id) {
            let (slot, tag) = (id % PRODUCER_SLOTS, (id as u32).wrapping_add(1));
            let producer = &mut self.producers[slot];
            if producer.tag == tag && producer.next_sequence != header.base_sequence {
                return Err(ErrorCode::OutOfOrderSequenceNumber);
            }
            let next_sequence = header.base_sequence.wrapping_add(header.records_count) & i32::MAX;
            *producer = Producer { tag, next_sequence };
        }
        let base_offset = self.next_offset;
        self.next_offset = base_offset.saturating_add(header.records_count.into());
        Ok(base_offset)
    }
}
