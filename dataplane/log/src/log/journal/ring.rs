//! The live part of the journal: a queue of buffers, each the image of one slot of the file. It does no I/O.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::rc::Rc;

use crate::io::{BLOCK_BYTES, Buffer, FilePosition, Slice, WriteLeases};
use crate::log::journal::format::{Header, Place, append_entry, entry_bytes, seed};
use crate::log::memory::notes::LogName;
use crate::log::types::Offset;

/// The CPU prefetches for longer copies by itself.
const PREFETCHED_BYTES_MAX: usize = 2048;

pub(super) struct Ring {
    /// As it is stored.
    header: Header,
    seed: u32,
    /// The slots of the file that are not live, in the order of their use.
    free: VecDeque<usize>,
    /// The free slot that is being overwritten with zeros, and must not be used meanwhile.
    wiping: Option<usize>,
    /// The slots that were begun before this head take no further entries.
    sealed_head: u64,
    /// How many buffers it may hold.
    buffers_max: usize,
    /// While more slots are live than that allows: how many voids may use.
    draining_slots: usize,
    /// Marks the buffers, where they survive the process.
    name: Option<Rc<LogName>>,
    slots: VecDeque<Slot>,
    /// How many slots were begun before those in the queue.
    first_slot: u64,
    /// The first slot that may have bytes which no write has taken.
    unsubmitted_slot: u64,
    /// The first entry that no write has taken.
    unsubmitted_entry: u64,
    next_entry: u64,
    /// All entries before this one are durable.
    durable: u64,
}

struct Slot {
    buffer: Buffer,
    /// Which slot of the file it is. A replay orders entries by their numbers, so any slot may follow any other.
    in_file: usize,
    submitted: usize,
    /// One past its last entry.
    end_entry: u64,
}

/// Blocks of consecutive slots that are written together.
pub(super) struct Write {
    first_slot: u64,
    parts: Vec<Range<usize>>,
    entries: Range<u64>,
}

impl Write {
    pub(super) fn bytes(&self) -> usize {
        self.parts.iter().map(Range::len).sum()
    }
}

impl Ring {
    pub(super) fn new(header: Header, capacity: usize, name: Option<Rc<LogName>>) -> Ring {
        Ring {
            header,
            seed: seed(header.salt),
            free: (0..capacity).collect(),
            wiping: None,
            sealed_head: 0,
            buffers_max: capacity,
            draining_slots: 0,
            name,
            slots: VecDeque::new(),
            first_slot: 0,
            unsubmitted_slot: 0,
            unsubmitted_entry: header.first_entry,
            next_entry: header.first_entry,
            durable: header.first_entry,
        }
    }

    pub(super) fn header(&self) -> Header {
        self.header
    }

    /// More slots than this are live only after the limit on buffers was lowered.
    pub(super) fn capacity(&self) -> usize {
        self.buffers_max.min(self.file_slots())
    }

    pub(super) fn file_slots(&self) -> usize {
        self.free.len() + self.slots.len()
    }

    /// The file has grown to this many slots.
    pub(super) fn extend_to(&mut self, file_slots: usize) {
        assert!(
            file_slots >= self.file_slots(),
            "the journal file must not shrink"
        );
        self.free.extend(self.file_slots()..file_slots);
    }

    pub(super) fn buffers_max(&self) -> usize {
        self.buffers_max
    }

    pub(super) fn set_buffers_max(&mut self, buffers_max: usize) {
        let before = self.void_slots();
        self.buffers_max = buffers_max;
        let reserved = self.capacity() - self.batch_slots();
        self.draining_slots = before.min(self.slots.len() + reserved);
    }

    /// Batches leave the last slots to voids, which must not wait for a log that cannot be written back.
    pub(super) fn batch_slots(&self) -> usize {
        self.capacity() - self.capacity().div_ceil(16)
    }

    /// Voids keep their reserve after the limit on buffers was lowered.
    pub(super) fn void_slots(&self) -> usize {
        self.capacity().max(self.draining_slots)
    }

    pub(super) fn live_slots(&self) -> usize {
        self.slots.len()
    }

    /// How many slots were ever begun.
    pub(super) fn head(&self) -> u64 {
        self.first_slot + self.slots.len() as u64
    }

    pub(super) fn durable(&self) -> u64 {
        self.durable
    }

    /// Whether the newest slot has room for an entry.
    #[inline]
    pub(super) fn fits(&self, bytes: usize) -> bool {
        self.slots
            .back()
            .is_some_and(|slot| slot.buffer.remaining() >= bytes)
            && self.head() > self.sealed_head
    }

    /// Whether an entry can be added without using more than `slots_max` slots.
    #[inline]
    pub(super) fn has_space(&self, bytes: usize, slots_max: usize) -> bool {
        let needed = usize::from(!self.fits(bytes));
        self.slots.len() + needed <= slots_max
            && self.free.len() >= needed + usize::from(self.wiping.is_some())
    }

    /// The next entry begins a new slot, so the present ones can be reclaimed. Returns its number.
    pub(super) fn seal(&mut self) -> u64 {
        self.sealed_head = self.head();
        self.next_entry
    }

    pub(super) fn has_sealed_slots(&self) -> bool {
        self.first_slot < self.sealed_head
    }

    /// Reserves the one of these slots that is free and would be used last, until
    /// [`Ring::end_wipe`]. Returns it with its position in the file.
    pub(super) fn begin_wipe(&mut self, slots: &BTreeSet<usize>) -> Option<(usize, FilePosition)> {
        assert!(self.wiping.is_none(), "one slot is wiped at a time");
        self.wiping = self.free.iter().copied().rfind(|it| slots.contains(it));
        let position = |slot| FilePosition((BLOCK_BYTES + slot * self.header.slot_bytes) as u64);
        self.wiping.map(|slot| (slot, position(slot)))
    }

    pub(super) fn end_wipe(&mut self) {
        self.wiping = None;
    }

    /// Only slots that were begun after the last seal may keep their entries.
    pub(super) fn wipe_stale_buffers(&mut self) {
        let sealed = self.index_of(self.sealed_head);
        let slots = self.slots.iter_mut().skip(sealed);
        slots.for_each(|slot| slot.buffer.wipe_spare());
    }

    /// Returns the entry's number and its batch. `fresh` is called if a slot has to be begun.
    #[inline]
    pub(super) fn append<'a>(
        &mut self,
        place: Place<'_>,
        parts: impl Iterator<Item = &'a [u8]>,
        bytes: usize,
        fresh: impl FnOnce() -> Buffer,
    ) -> (u64, Slice) {
        if !self.fits(entry_bytes(place.log, bytes)) {
            let skipped = usize::from(self.free.front() == self.wiping.as_ref());
            let in_file = (self.free.remove(skipped)).expect("the journal should have a free slot");
            let buffer = fresh();
            debug_assert!(buffer.is_empty(), "a slot must start empty");
            debug_assert!(
                buffer.capacity() == self.header.slot_bytes,
                "a buffer must be as large as a slot"
            );
            if let Some(name) = &self.name {
                name.begin_buffer(buffer.notes(), Offset(0));
            }
            self.slots.push_back(Slot {
                buffer,
                in_file,
                submitted: 0,
                end_entry: 0,
            });
        }
        let slot = self.slots.back_mut().expect("a slot was just begun");
        let number = self.next_entry;
        self.next_entry += 1;
        slot.end_entry = self.next_entry;
        let batch = append_entry(
            &mut slot.buffer,
            self.seed,
            self.durable..number,
            place,
            parts,
            bytes,
        );
        let batch = slot.buffer.slice(batch);
        // The buffer has not been used for a whole lap, and the next entry is likely to be as long as this one.
        slot.buffer
            .prefetch_spare(bytes.min(PREFETCHED_BYTES_MAX) + 2 * entry_bytes(place.log, 0));
        (number, batch)
    }

    /// Whether the entries that no write has taken should not wait for their deadline: they span several slots, and fill half of one.
    pub(super) fn has_large_write(&self) -> bool {
        let slots = self.slots.iter().skip(self.index_of(self.unsubmitted_slot));
        let unsubmitted = slots.map(|slot| slot.buffer.len() - slot.submitted);
        unsubmitted.clone().filter(|bytes| *bytes > 0).count() > 1
            && unsubmitted.sum::<usize>() >= self.header.slot_bytes / 2
    }

    /// Pads and takes the oldest bytes that no write has taken, as far as their slots are adjacent in the file.
    pub(super) fn next_write(&mut self, slots_max: usize) -> Option<Write> {
        let is_open =
            |index: &usize| self.slots[*index].submitted < self.slots[*index].buffer.len();
        let first = (self.index_of(self.unsubmitted_slot)..self.slots.len()).find(is_open)?;
        let first_slot = self.first_slot + first as u64;
        let adjacent = (self.slots.range(first..).zip(self.slots[first].in_file..))
            .take_while(|(slot, in_file)| slot.in_file == *in_file);
        let end = first + adjacent.take(slots_max).count();
        let pad = |(index, slot): (usize, &mut Slot)| {
            let buffer = &mut slot.buffer;
            let padded = match index + 1 < end {
                true => buffer.capacity(),
                false => buffer.len().next_multiple_of(BLOCK_BYTES),
            };
            buffer.append(padded - buffer.len(), |padding| padding.fill(0));
            std::mem::replace(&mut slot.submitted, padded)..padded
        };
        let parts = (first..)
            .zip(self.slots.range_mut(first..end))
            .map(pad)
            .collect();
        self.unsubmitted_slot = self.first_slot + end as u64 - 1;
        let entries = self.unsubmitted_entry..self.slots[end - 1].end_entry;
        self.unsubmitted_entry = entries.end;
        Some(Write {
            first_slot,
            parts,
            entries,
        })
    }

    /// The position and the memory of a write, which may be tried more than once.
    pub(super) fn lease(&mut self, write: &Write) -> (FilePosition, WriteLeases) {
        assert!(
            write.first_slot >= self.first_slot,
            "a slot was reclaimed before it was written"
        );
        let first = self.index_of(write.first_slot);
        let slots = self.slots.range_mut(first..).zip(&write.parts);
        let mut leases = slots.map(|(slot, part)| slot.buffer.write_lease(part.clone()));
        let head = WriteLeases::from(leases.next().expect("a write should not be empty"));
        let leases = leases.fold(head, WriteLeases::followed_by);
        let slot = self.slots[first].in_file;
        let position = BLOCK_BYTES + slot * self.header.slot_bytes + write.parts[0].start;
        assert!(
            position.is_multiple_of(BLOCK_BYTES),
            "a write must not share a block with durable entries"
        );
        assert!(
            slot + write.parts.len() <= self.file_slots(),
            "a write must end within the journal file"
        );
        (FilePosition(position as u64), leases)
    }

    /// Whether all earlier writes are complete.
    pub(super) fn is_oldest(&self, write: &Write) -> bool {
        write.entries.start == self.durable
    }

    /// Returns how many entries became durable.
    pub(super) fn complete(&mut self, write: &Write) -> usize {
        assert!(
            self.is_oldest(write) && !write.entries.is_empty(),
            "writes must complete once, and in order"
        );
        self.durable = write.entries.end;
        (write.entries.end - write.entries.start) as usize
    }

    pub(super) fn has_unsubmitted(&self) -> bool {
        self.unsubmitted_entry < self.next_entry
    }

    pub(super) fn has_unwritten(&self) -> bool {
        self.durable < self.next_entry
    }

    /// The slots that hold only entries before `first_entry`.
    pub(super) fn slots_before(&self, first_entry: u64) -> usize {
        self.slots
            .partition_point(|slot| slot.end_entry <= first_entry)
    }

    /// The stored header now names `first_entry`, so earlier slots can be overwritten.
    pub(super) fn reclaim(&mut self, first_entry: u64) {
        assert!(
            first_entry >= self.header.first_entry,
            "the first live entry must not move back"
        );
        assert!(
            first_entry <= self.durable,
            "only durable entries may be reclaimed"
        );
        let count = self.slots_before(first_entry);
        (self.free).extend(self.slots.drain(..count).map(|slot| slot.in_file));
        self.draining_slots = self.draining_slots.saturating_sub(count);
        self.first_slot += count as u64;
        self.header.first_entry = first_entry;
        if cfg!(debug_assertions) {
            self.assert_slots();
        }
    }

    fn assert_slots(&self) {
        let live = self.slots.iter().map(|slot| slot.in_file);
        let mut all: Vec<usize> = live.chain(self.free.iter().copied()).collect();
        all.sort_unstable();
        assert!(
            all.into_iter().eq(0..self.file_slots()),
            "each slot must be either free or live"
        );
        assert!(
            self.slots
                .iter()
                .is_sorted_by(|a, b| a.end_entry < b.end_entry),
            "slots must be in the order of their entries"
        );
        let end = self
            .slots
            .back()
            .map_or(self.header.first_entry, |slot| slot.end_entry);
        assert_eq!(end, self.next_entry, "every live entry must be in a slot");
    }

    fn index_of(&self, slot: u64) -> usize {
        slot.saturating_sub(self.first_slot) as usize
    }
}
