//! The newest offset of each key in the dirty part of a log, in a table of fixed size.
//!
//! Keys are identified by a 128-bit SipHash under a secret that is drawn for each pass, so no client can construct a collision.

use std::io;

use siphasher::sip128::{Hasher128, SipHasher13};

use crate::io::Io;
use crate::log::types::Offset;
use crate::task::pace::give_way;

/// The table is allocated and freed in chunks of this many slots, with a yield after each.
const CHUNK_SLOTS: usize = 1 << 14;
const SLOTS_MIN: usize = 4;
/// Whatever the limit says, as in Kafka.
const BYTES_MAX: usize = i32::MAX as usize;

#[derive(Clone, Copy, Default)]
struct Slot {
    digest: [u32; 4],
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
        let slots_max = (bytes_max.min(BYTES_MAX) / size_of::<Slot>()).max(SLOTS_MIN);
        let needed = usize::try_from(records.saturating_mul(3) / 2).unwrap_or(usize::MAX);
        let slots = needed.saturating_add(SLOTS_MIN).min(slots_max);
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
        })
    }

    /// A hasher to write one key to.
    #[inline]
    pub(super) fn hasher(&self) -> SipHasher13 {
        self.hasher
    }

    /// False if the key is new and the map is full, or the offset is too far from the base.
    #[inline]
    pub(super) fn insert(&mut self, key: &SipHasher13, offset: Offset) -> bool {
        let Ok(offset) = u32::try_from(offset.0 - self.base.0 + 1) else {
            return false;
        };
        let (digest, at) = self.find(key);
        let slot = &mut self.chunks[at / CHUNK_SLOTS][at % CHUNK_SLOTS];
        if slot.offset == 0 {
            if self.keys == keys_max(self.slots) {
                return false;
            }
            self.keys += 1;
        }
        *slot = Slot { digest, offset };
        true
    }

    /// Whether the key has a record after `offset`.
    #[inline]
    pub(super) fn supersedes(&self, key: &SipHasher13, offset: Offset) -> bool {
        let newest = self.slot(self.find(key).1).offset;
        newest != 0 && self.base.0 + i64::from(newest - 1) > offset.0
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

    /// The key's digest, and its slot or the empty one where it belongs.
    #[inline]
    fn find(&self, key: &SipHasher13) -> ([u32; 4], usize) {
        let (low, high) = key.finish128().as_u64();
        let digest = [low, low >> 32, high, high >> 32].map(|word| word as u32);
        let mut at = ((u128::from(low) * self.slots as u128) >> 64) as usize;
        loop {
            let slot = self.slot(at);
            if slot.offset == 0 || slot.digest == digest {
                return (digest, at);
            }
            at = if at + 1 == self.slots { 0 } else { at + 1 };
        }
    }
}

/// Linear probing slows down quickly in a fuller table.
fn keys_max(slots: usize) -> usize {
    slots * 3 / 4
}
