//! The tail beside a file that is only bytes: what is said to be written is there, whatever order writes end in.

use std::cell::Cell;
use std::path::Path;

use super::*;
use crate::io::ring::RingIo;
use crate::io::{Pool, WriteLease};
use crate::log::limits::{BATCH_BYTES_MIN, WRITES_IN_FLIGHT_MAX};
use crate::log::memory::notes::words_of;
use crate::log::recovery::patch::Patch;
use crate::log::recovery::shared_memory::Remains;

const BUFFER_BYTES: usize = 64 * 1024;
/// What the file held in another life.
const STALE: u8 = 0xee;
const BUFFERS: usize = 128;
/// One look in so many goes on to what a kill would leave.
const KILLS_ONE_IN: usize = 16;

/// A tail beside the file that it is written to and the bytes that were appended.
struct World {
    tail: Tail<RingIo>,
    /// Whose buffers outlive the process.
    pool: Pool,
    segment: Rc<ActiveSegment<RingIo>>,
    file: Vec<u8>,
    appended: Vec<u8>,
    /// Ends of the batches, by offset.
    ends: Vec<usize>,
    /// Writes in flight with the bytes that the kernel took.
    in_flight: Vec<(Write<RingIo>, Vec<u8>)>,
    random: Cell<u64>,
    limits: WriteLimits,
}

impl World {
    fn new(seed: u64) -> World {
        let name = LogName::new(Path::new("/data"), Path::new("/data/log"));
        let notes = words_of(BUFFER_BYTES);
        World {
            tail: Tail::new(Vec::new(), name.map(Rc::new)),
            pool: Pool::with_notes(BUFFER_BYTES, BUFFERS, 0, notes, None).unwrap(),
            segment: Rc::new(ActiveSegment::new(Path::new("/nowhere"), Offset(0))),
            file: vec![STALE; 8 << 20],
            appended: Vec::new(),
            ends: Vec::new(),
            in_flight: Vec::new(),
            random: Cell::new(seed | 1),
            limits: WriteLimits {
                in_flight_max: WRITES_IN_FLIGHT_MAX,
                buffers_max: 1,
            },
        }
    }

    fn random(&self, below: usize) -> usize {
        let next = self
            .random
            .get()
            .wrapping_mul(0x5851_f42d_4c95_7f2d)
            .wrapping_add(99);
        self.random.set(next);
        (next >> 33) as usize % below
    }

    /// In a new one, bytes that are noted before they are copied would pass for the zeros behind the log.
    fn used_buffer(&self) -> Buffer {
        let mut buffer = self.pool.take().unwrap();
        buffer.append(BUFFER_BYTES, |bytes| bytes.fill(STALE));
        assert!(buffer.clear());
        buffer
    }

    fn append(&mut self, bytes: usize) {
        let batch: Vec<u8> = (0..bytes).map(|at| (at % 200) as u8 + 1).collect();
        let needed = self
            .tail
            .buffers_needed(bytes, BUFFER_BYTES, Some(&self.segment));
        let mut fresh: Vec<Buffer> = (0..needed).map(|_| self.used_buffer()).collect();
        let next_offset = Offset(self.ends.len() as i64 + 1);
        let is_killed = self.random(KILLS_ONE_IN) == 0;
        let (head, rest) = batch.split_at(BATCH_BYTES_MIN);
        let pieces = [head].into_iter().chain(rest.chunks(rest.len() / 3 + 1));
        let (pool, file, appended) = (&self.pool, &self.file, &self.appended);
        // The process may be killed before any piece.
        let pieces = pieces.inspect(|_| {
            if is_killed {
                check_killed(pool, file, appended, &batch);
            }
        });
        self.tail.append(&self.segment, pieces, &mut fresh);
        self.tail.end_batch(next_offset);
        assert!(fresh.is_empty(), "as many buffers as were asked for");
        self.appended.extend(&batch);
        self.ends.push(self.appended.len());
        self.check_killed();
    }

    fn submit(&mut self) -> bool {
        let Next::Write(write) = self.tail.next_write(self.limits, |_, _| true) else {
            return false;
        };
        assert!(write.leases.as_slice().len() <= self.limits.buffers_max);
        for (other, _) in &self.in_flight {
            let apart =
                other.blocks.end <= write.blocks.start || write.blocks.end <= other.blocks.start;
            assert!(apart, "two writes of one block in flight");
        }
        let bytes = memory_of(&write);
        let blocks_bytes = (write.blocks.end - write.blocks.start) as usize;
        assert_eq!(bytes.len(), blocks_bytes, "the leases are the blocks");
        self.in_flight.push((write, bytes));
        true
    }

    /// Completes one of the writes in flight and checks what is now said to be written.
    fn complete(&mut self) {
        let (write, bytes) = self
            .in_flight
            .swap_remove(self.random(self.in_flight.len()));
        assert!(
            memory_of(&write) == bytes,
            "memory changed under a write in flight"
        );
        let at = write.blocks.start as usize;
        self.file[at..at + bytes.len()].copy_from_slice(&bytes);
        let pieces = write.pieces.clone();
        drop(write);
        self.check_killed();
        let written = self.tail.complete(pieces);
        self.check_killed();
        let Some(written) = written else {
            return;
        };
        if written > Offset(0) {
            let end = self.ends[written.0 as usize - 1];
            assert!(
                self.file[..end] == self.appended[..end],
                "what is said to be written is in the file"
            );
        }
    }

    fn check_killed(&self) {
        if self.random(KILLS_ONE_IN) == 0 {
            check_killed(&self.pool, &self.file, &self.appended, &[]);
        }
    }

    fn settle(&mut self) {
        while self.submit() || !self.in_flight.is_empty() {
            if !self.in_flight.is_empty() {
                self.complete();
            }
        }
        let end = self.appended.len();
        assert!(
            self.file[..end] == self.appended[..],
            "everything is in the file"
        );
        assert_eq!(
            self.file[end..end + TERMINATOR_BYTES],
            [0; TERMINATOR_BYTES],
            "zeros follow"
        );
        assert_eq!(self.tail.unwritten_buffers(), 0);
    }
}

/// What the next process makes of the file, if this one is killed now and nothing in flight arrives, has all that was appended, maybe a part
/// of the batch that was just coming, and zeros.
fn check_killed(pool: &Pool, file: &[u8], appended: &[u8], coming: &[u8]) {
    let remains = Remains {
        buffer_bytes: BUFFER_BYTES,
        buffers: BUFFERS,
        read: |position: u64, target: &mut [u8]| {
            pool.read_at(position as usize, target);
            Ok(())
        },
    };
    let until = appended.len() + coming.len() + 2 * BLOCK_BYTES;
    let mut file = file[..until].to_vec();
    let runs = remains.unwritten().unwrap().into_iter();
    let extents = Vec::from_iter(runs.map(|(run, buffer)| remains.extent(&run, buffer).unwrap()));
    if let Some(mut patch) = Patch::new(&extents) {
        for window in patch.windows() {
            patch.apply(
                &window,
                &mut file[window.start as usize..window.end as usize],
            );
        }
    }
    let (whole, rest) = file.split_at(appended.len());
    assert!(whole == appended, "something that was appended is gone");
    let of_coming = rest.iter().zip(coming).take_while(|(a, b)| a == b).count();
    let behind = &rest[of_coming..][..TERMINATOR_BYTES];
    assert!(
        appended.is_empty() && of_coming == 0 || behind == [0; TERMINATOR_BYTES],
        "something was taken for a part of a batch"
    );
}

/// What the kernel reads of a write.
fn memory_of(write: &Write<RingIo>) -> Vec<u8> {
    let leases = write.leases.as_slice().iter();
    let of = |lease: &WriteLease| {
        assert!(
            lease.is_frozen(),
            "no append may change what is being written"
        );
        lease.as_slice().into_owned()
    };
    leases.flat_map(of).collect()
}

#[test]
fn writes_in_any_order_leave_the_batches_and_zeros_behind_them() {
    for seed in 0..100 {
        let mut world = World::new(seed);
        for _ in 0..60 {
            match world.random(10) {
                0..4 => world.append(BATCH_BYTES_MIN + world.random(3000)),
                4 => world.append(BATCH_BYTES_MIN + world.random(300_000)),
                5..7 => {
                    world.limits.in_flight_max = 1 + world.random(WRITES_IN_FLIGHT_MAX);
                    world.limits.buffers_max = 1 + world.random(4);
                    world.submit();
                }
                7..9 if !world.in_flight.is_empty() => world.complete(),
                9 => drop(world.tail.evict_oldest()),
                _ => {}
            }
        }
        world.settle();
    }
}

#[test]
fn an_end_near_or_at_a_block_or_buffer_boundary_is_followed_by_zeros() {
    let area = BUFFER_BYTES - BLOCK_BYTES;
    for boundary in [
        BLOCK_BYTES,
        2 * BLOCK_BYTES,
        area,
        area + BLOCK_BYTES,
        2 * area,
    ] {
        for end in boundary - 14..boundary + 3 {
            let mut world = World::new(1);
            world.append(end);
            world.settle();
            world.append(100);
            world.settle();
        }
    }
}

#[test]
fn a_busy_tail_has_several_writes_in_flight_and_a_quiet_one_coalesces() {
    let mut world = World::new(1);
    world.append(1000);
    assert!(world.submit());
    world.append(1000);
    world.append(1000);
    assert!(!world.submit(), "too little to be worth a second write");
    world.append(200_000);
    while world.submit() {}
    assert_eq!(world.tail.in_flight, WRITES_IN_FLIGHT_MAX);
    world.settle();
}

#[test]
fn what_waits_in_several_buffers_goes_in_one_write() {
    let mut world = World::new(1);
    world.limits.buffers_max = 3;
    world.append(1000);
    assert!(world.submit());
    world.append(4 * BUFFER_BYTES);
    while world.submit() {}
    let buffers: Vec<usize> = world
        .in_flight
        .iter()
        .map(|(write, _)| write.leases.as_slice().len())
        .collect();
    assert_eq!(buffers, [1, 3, 2]);
    world.settle();
}

#[test]
fn a_buffer_whose_blocks_are_not_prepared_waits_while_those_before_it_are_written() {
    let mut world = World::new(1);
    world.limits.buffers_max = 4;
    world.append(3 * BUFFER_BYTES);
    let prepared = 2 * (BUFFER_BYTES - BLOCK_BYTES) as u64;
    let is_prepared = |_: &ActiveSegment<RingIo>, blocks: &Range<u64>| blocks.end <= prepared;
    let next = world.tail.next_write(world.limits, is_prepared);
    assert!(matches!(next, Next::Write(write) if write.blocks == (0..prepared)));
    let next = world.tail.next_write(world.limits, is_prepared);
    assert!(matches!(next, Next::NoSpace(_, blocks) if blocks.start == prepared));
}

#[test]
fn a_buffer_that_waits_for_its_write_is_not_given_up() {
    let mut world = World::new(1);
    world.append(100_000);
    assert_eq!(world.tail.evict_oldest(), Some(false));
    world.submit();
    assert_eq!(world.tail.evict_oldest(), Some(false));
    world.settle();
    assert_eq!(world.tail.evict_oldest(), Some(true));
    assert_eq!(world.tail.evict_oldest(), Some(true));
    assert_eq!(world.tail.evict_oldest(), None);
    world.append(5000);
    world.settle();
}
