//! The newest offset of each key in the dirty part of a log, in a table of fixed size.
//!
//! Keys are identified by a 128-bit SipHash under a secret that is drawn for each pass, so no client can construct a collision.
//!
//! Nearly every access to the table misses the CPU's caches. Keys are therefore inserted in groups, whose misses overlap, and a bitmap
//! notes the dirty records that were superseded, so that they need no second lookup.

use std::io;
use std::ops::RangeInclusive;

use siphasher::sip128::{Hasher128, SipHasher13};

use crate::io::Io;
use crate::log::types::Offset;
use crate::task::pace::give_way;

/// The table is allocated and freed in chunks of this many slots, with a yield after each.
const CHUNK_SLOTS: usize = 1 << 14;
const SLOTS_MIN: usize = 4;
/// Whatever the limit says, as in Kafka.
const BYTES_MAX: usize = i32::MAX as usize;

const GROUP_KEYS: usize = 32;
/// The bitmap takes at most one part in so many of the memory.
const BITMAP_PARTS: usize = 32;

type Digest = [u32; 4];

#[derive(Clone, Copy, Default)]
struct Slot {
    digest: Digest,
    /// One more than the offset relative to the map's base; 0 in an empty slot.
    offset: u32,
}

pub(super) struct KeyMap {
    hasher: SipHasher13,
    base: Offset,
    chunks: Vec<Box<[Slot]>>,
    slots: usize,
    /// Slots that the memory limit would allow.
    slots_max: usize,
    keys: usize,
    queued: Vec<(Digest, Offset)>,
    /// One bit for each of the first offsets from the base on.
    superseded: Vec<u64>,
}

impl KeyMap {
    /// For at most `records` records from `base` on.
    pub(super) async fn new<I: Io>(
        io: &I,
        base: Offset,
        records: u64,
        bytes_max: usize,
    ) -> io::Result<KeyMap> {
        let mut secret = [0; 16];
        io.fill_nonce(&mut secret)?;
        let bytes_max = bytes_max.min(BYTES_MAX);
        let bitmap_bytes = bytes_max / BITMAP_PARTS;
        let words = records.div_ceil(64).min(bitmap_bytes as u64 / 8) as usize;
        let slots_max = ((bytes_max - 8 * words) / size_of::<Slot>()).max(SLOTS_MIN);
        let slots = slots_for(records).min(slots_max);
        let mut chunks = Vec::new();
        for start in (0..slots).step_by(CHUNK_SLOTS) {
            let (mut chunk, length) = (Vec::new(), CHUNK_SLOTS.min(slots - start));
            (chunk.try_reserve_exact(length)).map_err(|_| io::ErrorKind::OutOfMemory)?;
            chunk.resize(length, Slot::default());
            chunks.push(chunk.into_boxed_slice());
            give_way().await;
        }
        Ok(KeyMap {
            hasher: SipHasher13::new_with_key(&secret),
            base,
            chunks,
            slots,
            slots_max,
            keys: 0,
            queued: Vec::with_capacity(GROUP_KEYS),
            superseded: vec![0; words],
        })
    }

    /// With this limit, a map for so many records is not cut short.
    pub(super) fn bytes_for(records: u64) -> usize {
        let table = slots_for(records).saturating_mul(size_of::<Slot>());
        table.saturating_add(table / (BITMAP_PARTS - 1))
    }

    pub(super) fn keys(&self) -> usize {
        self.keys
    }

    /// A hasher to write one key to.
    #[inline]
    pub(super) fn hasher(&self) -> SipHasher13 {
        self.hasher
    }

    /// Queues a record. The error is that of [`Self::flush`].
    #[inline]
    pub(super) fn add(&mut self, key: &SipHasher13, offset: Offset) -> Result<(), Offset> {
        self.queued.push((digest_of(key), offset));
        match self.queued.len() < GROUP_KEYS {
            true => Ok(()),
            false => self.flush(),
        }
    }

    /// Inserts the queued records. Fails with the offset of the first one that does not fit; no later one is inserted.
    pub(super) fn flush(&mut self) -> Result<(), Offset> {
        let homes = self.queued.iter().map(|(digest, _)| self.home(digest));
        std::hint::black_box(homes.fold(0, |all, at| all | self.slot(at).offset));
        let mut queued = std::mem::take(&mut self.queued);
        let result =
            (queued.drain(..)).try_for_each(|(digest, offset)| self.insert(digest, offset));
        self.queued = queued;
        result
    }

    /// Whether [`Self::supersedes`] needs the keys of the records at these offsets.
    pub(super) fn needs_keys(&self, offsets: &RangeInclusive<i64>) -> bool {
        self.bit(*offsets.start()).is_none() || self.bit(*offsets.end()).is_none()
    }

    /// Whether the bitmap alone shows that all of these offsets are superseded.
    pub(super) fn supersedes_all(&self, mut offsets: RangeInclusive<i64>) -> bool {
        offsets.all(|offset| self.bit(offset) == Some(true))
    }

    /// Whether the key of the record at `offset` has a later record.
    #[inline]
    pub(super) fn supersedes(&self, key: &SipHasher13, offset: Offset) -> bool {
        self.bit(offset.0).unwrap_or_else(|| {
            let newest = self.slot(self.find(&digest_of(key))).offset;
            newest != 0 && self.base.0 + i64::from(newest - 1) > offset.0
        })
    }

    pub(super) fn utilization(&self) -> f64 {
        self.keys as f64 / keys_max(self.slots_max) as f64
    }

    pub(super) async fn free(self) {
        for chunk in self.chunks {
            drop(chunk);
            give_way().await;
        }
    }

    #[inline]
    fn slot(&self, at: usize) -> &Slot {
        &self.chunks[at / CHUNK_SLOTS][at % CHUNK_SLOTS]
    }

    #[inline]
    fn bit(&self, offset: i64) -> Option<bool> {
        let at = usize::try_from(offset - self.base.0).ok()?;
        Some(self.superseded.get(at / 64)? >> (at % 64) & 1 == 1)
    }

    #[inline]
    fn insert(&mut self, digest: Digest, offset: Offset) -> Result<(), Offset> {
        let stored = u32::try_from(offset.0 - self.base.0 + 1).map_err(|_| offset)?;
        let at = self.find(&digest);
        let slot = &mut self.chunks[at / CHUNK_SLOTS][at % CHUNK_SLOTS];
        match (slot.offset as usize).checked_sub(1) {
            None if self.keys == keys_max(self.slots) => return Err(offset),
            None => self.keys += 1,
            Some(earlier) => {
                if let Some(word) = self.superseded.get_mut(earlier / 64) {
                    *word |= 1 << (earlier % 64);
                }
            }
        }
        *slot = Slot {
            digest,
            offset: stored,
        };
        Ok(())
    }

    #[inline]
    fn home(&self, digest: &Digest) -> usize {
        ((u64::from(digest[0]) * self.slots as u64) >> 32) as usize
    }

    /// The digest's slot, or the empty one where it belongs.
    #[inline]
    fn find(&self, digest: &Digest) -> usize {
        let mut at = self.home(digest);
        loop {
            let slot = self.slot(at);
            if slot.offset == 0 || slot.digest == *digest {
                return at;
            }
            at = if at + 1 == self.slots { 0 } else { at + 1 };
        }
    }
}

#[inline]
fn digest_of(key: &SipHasher13) -> Digest {
    let (low, high) = key.finish128().as_u64();
    [low, low >> 32, high, high >> 32].map(|word| word as u32)
}

fn slots_for(records: u64) -> usize {
    let needed = usize::try_from(records.saturating_mul(3) / 2).unwrap_or(usize::MAX);
    needed.saturating_add(SLOTS_MIN)
}

/// Linear probing slows down quickly in a fuller table.
fn keys_max(slots: usize) -> usize {
    slots * 3 / 4
}
