//! Token buckets that all shards share without a lock, and a table of them with a fixed size.
//!
//! A bucket is one number: the time at which its usage will have been paid off at the quota's rate (the generic cell rate algorithm).
//! A bucket whose time has passed is the same as a new one, so the table reuses its slot without losing anything.

use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::io::Instant;
use crate::metrics::quotas::QuotaMetrics;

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

#[derive(Default)]
pub(super) struct Bucket {
    paid_off_at: AtomicU64,
}

impl Bucket {
    /// The time until all usage is paid off.
    pub(super) fn debt_nanos(&self, now: Instant) -> u64 {
        Instant(self.paid_off_at.load(Relaxed)).nanos_since(now)
    }

    /// Adds usage and returns the new debt.
    pub(super) fn charge(&self, cost_nanos: u64, now: Instant) -> u64 {
        self.charge_up_to(cost_nanos, DEBT_NANOS_MAX, now)
    }

    /// Adds usage that may start once the earlier debt is within the burst, and returns that time. Adds nothing if it is too far away.
    pub(super) fn reserve(
        &self,
        cost_nanos: u64,
        burst_nanos: u64,
        wait_ms_max: u64,
        now: Instant,
    ) -> Option<Instant> {
        let wait_nanos = |at: u64| Instant(at).nanos_since(now).saturating_sub(burst_nanos);
        let update = |at: u64| {
            let fits = wait_nanos(at).div_ceil(1_000_000) <= wait_ms_max;
            fits.then(|| Instant(at).max(now).after_nanos(cost_nanos).0)
        };
        let before = self.paid_off_at.fetch_update(Relaxed, Relaxed, update);
        before.ok().map(|at| now.after_nanos(wait_nanos(at)))
    }

    pub(super) fn refund(&self, cost_nanos: u64) {
        let update = |at: u64| Some(at.saturating_sub(cost_nanos));
        let _ = self.paid_off_at.fetch_update(Relaxed, Relaxed, update);
    }

    /// As [`Bucket::charge`], with another limit for the debt.
    pub(super) fn charge_up_to(&self, cost_nanos: u64, debt_nanos_max: u64, now: Instant) -> u64 {
        let latest = now.after_nanos(debt_nanos_max);
        let charged = |at: u64| Instant(at).max(now).after_nanos(cost_nanos).min(latest);
        let update = |at: u64| Some(charged(at).0);
        let (Ok(before) | Err(before)) = self.paid_off_at.fetch_update(Relaxed, Relaxed, update);
        charged(before).nanos_since(now)
    }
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
    bucket: Bucket,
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
    pub(super) fn bucket(&self, key: BucketKey, now: Instant, metrics: &QuotaMetrics) -> &Bucket {
        let set = &self.sets[key.0 as usize % SETS];
        if let Some(slot) = set.iter().find(|slot| slot.key.load(Relaxed) == key.0) {
            return &slot.bucket;
        }
        let least = set.iter().min_by_key(|slot| slot.bucket.debt_nanos(now));
        let slot = least.unwrap_or(&set[0]);
        if slot.key.swap(key.0, Relaxed) != key.0 && slot.bucket.debt_nanos(now) > 0 {
            slot.bucket.paid_off_at.store(0, Relaxed);
            metrics.evictions.inc();
        }
        &slot.bucket
    }
}
