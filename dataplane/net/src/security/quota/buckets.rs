//! A table of token buckets with a fixed size, which all shards share without a lock.
//!
//! A bucket whose time has passed is the same as a new one, so the table reuses its slot without losing anything.

use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::io::Instant;
use crate::metrics::quotas::QuotaMetrics;
use crate::task::token_bucket::TokenBucket;

pub(super) const SECOND_NANOS: u64 = 1_000_000_000;

/// For request time and connection rates, usage beyond this much time at the quota's rate is forgotten.
pub(super) const DEBT_NANOS_MAX: u64 = 30 * SECOND_NANOS;

/// A table holds 32,768 buckets in 512 KiB.
const SETS: usize = 4096;
const SLOTS_PER_SET: usize = 8;

/// The time that `amount` takes at `per_second`. The conversion saturates.
pub(super) fn cost_nanos(amount: u64, per_second: f64) -> u64 {
    (amount as f64 * SECOND_NANOS as f64 / per_second) as u64
}

/// Identifies a bucket in the table that made the key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct BucketKey(u64);

impl BucketKey {
    /// The key of a second bucket with the same name.
    pub(super) fn companion(self) -> BucketKey {
        BucketKey(!self.0)
    }
}

#[derive(Default)]
struct Slot {
    key: AtomicU64,
    bucket: TokenBucket,
}

/// A set-associative table of buckets.
pub(super) struct BucketTable {
    /// SipHash with a secret key, so that a client cannot choose a name that lands in another client's bucket or set.
    hasher: RandomState,
    sets: Box<[[Slot; SLOTS_PER_SET]]>,
}

impl Default for BucketTable {
    fn default() -> BucketTable {
        BucketTable {
            hasher: RandomState::new(),
            sets: (0..SETS).map(|_| Default::default()).collect(),
        }
    }
}

impl BucketTable {
    pub(super) fn key(&self, name: impl Hash) -> BucketKey {
        BucketKey(self.hasher.hash_one(name))
    }

    /// The key's bucket. A new key takes the slot with the least debt in its set, and never inherits that debt.
    ///
    /// A slot's key and bucket are not changed in one step. A race between shards can therefore lose one request's charge or put it
    /// in the wrong bucket. If two shards give one key two slots, later calls all find the first.
    pub(super) fn bucket(
        &self,
        key: BucketKey,
        now: Instant,
        metrics: &QuotaMetrics,
    ) -> &TokenBucket {
        let set = &self.sets[key.0 as usize % SETS];
        if let Some(slot) = set.iter().find(|slot| slot.key.load(Relaxed) == key.0) {
            return &slot.bucket;
        }
        let least = set.iter().min_by_key(|slot| slot.bucket.debt_nanos(now));
        let slot = least.unwrap_or(&set[0]);
        if slot.key.swap(key.0, Relaxed) != key.0 && slot.bucket.debt_nanos(now) > 0 {
            slot.bucket.reset();
            metrics.evictions.inc();
        }
        &slot.bucket
    }
}
