//! The memory for records on their way from and to the object store.
//!
//! Each shard keeps a quarter of its block cache's share, and the rest forms a pool. The shards that
//! have readers divide the pool equally. Uploads borrow what no cache wants.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use crate::io::{Charge, MemoryBudget};
use crate::limits::Budgets;

/// The part of a shard's memory for remote reads that is for manifests, and the same for indexes.
pub(crate) const METADATA_SHARE: usize = 8;
/// The part of its share that a cache never lends.
const RESERVED_SHARE: usize = 4;

/// Clones are handles to the same memory.
#[derive(Clone)]
pub struct RemoteMemory(Arc<Pool>);

struct Pool {
    memory: MemoryBudget,
    bytes: usize,
    /// What each cache has without a loan.
    reserved_bytes: usize,
    /// With this loan, a cache is as large as that of a shard with unlimited memory.
    loan_bytes_max: usize,
    /// The caches that have readers, and those of them that lack some of their part.
    active: AtomicUsize,
    short: AtomicUsize,
}

/// The size of one cache.
pub(crate) struct CacheSize {
    pool: Arc<Pool>,
    loan: Charge,
    is_active: bool,
    is_short: bool,
    /// The cache's part of the pool. The loan is larger while the cache cannot shrink yet.
    part_bytes: usize,
}

fn block_bytes(read_bytes: usize) -> usize {
    read_bytes - 2 * (read_bytes / METADATA_SHARE)
}

impl RemoteMemory {
    /// `read_bytes` is each shard's budget for remote reads.
    pub(super) fn new(read_bytes: usize, shards: usize) -> RemoteMemory {
        let share = block_bytes(read_bytes);
        let full = block_bytes(Budgets::default().remote_reads);
        if shards == 1 || share >= full {
            return RemoteMemory::with_sizes(share, 0, 0);
        }
        let reserved = share / RESERVED_SHARE;
        RemoteMemory::with_sizes(reserved, (share - reserved) * shards, full - reserved)
    }

    fn with_sizes(reserved_bytes: usize, bytes: usize, loan_bytes_max: usize) -> RemoteMemory {
        RemoteMemory(Arc::new(Pool {
            memory: MemoryBudget::new(bytes),
            bytes,
            reserved_bytes,
            loan_bytes_max,
            active: AtomicUsize::new(0),
            short: AtomicUsize::new(0),
        }))
    }

    pub(crate) fn cache_size(&self) -> CacheSize {
        CacheSize {
            pool: self.0.clone(),
            loan: self.0.memory.try_charge(0).expect("an empty charge fits"),
            is_active: false,
            is_short: false,
            part_bytes: 0,
        }
    }

    pub(crate) fn try_borrow(&self, bytes: usize) -> Option<Charge> {
        let is_spare = self.0.short.load(SeqCst) == 0;
        is_spare.then(|| self.0.memory.try_charge(bytes))?
    }
}

impl CacheSize {
    /// For a cache that neither lends nor borrows.
    pub(crate) fn fixed(bytes: usize) -> CacheSize {
        RemoteMemory::with_sizes(bytes, 0, 0).cache_size()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.pool.reserved_bytes + self.loan.bytes().min(self.part_bytes)
    }

    pub(crate) fn is_active(&self) -> bool {
        self.is_active
    }

    /// Whether any cache waits for memory.
    pub(crate) fn is_pool_short(&self) -> bool {
        self.pool.short.load(SeqCst) > 0
    }

    /// Borrows up to the cache's part of the pool, and returns the rest of the loan as far as
    /// `held_bytes` allows.
    pub(crate) fn adjust(&mut self, is_active: bool, held_bytes: usize) {
        let pool = &self.pool;
        update_count(&pool.active, &mut self.is_active, is_active);
        self.part_bytes = if is_active {
            (pool.bytes / pool.active.load(SeqCst)).min(pool.loan_bytes_max)
        } else {
            0
        };
        let in_use = (held_bytes.saturating_sub(pool.reserved_bytes)).min(self.loan.bytes());
        let available = self.loan.bytes() + pool.memory.left();
        // If another shard was quicker, the next call tries again.
        self.loan.resize(self.part_bytes.max(in_use).min(available));
        let is_short = self.loan.bytes() < self.part_bytes;
        update_count(&pool.short, &mut self.is_short, is_short);
    }
}

impl Drop for CacheSize {
    fn drop(&mut self) {
        self.adjust(false, 0);
    }
}

fn update_count(count: &AtomicUsize, is_counted: &mut bool, should_count: bool) {
    if should_count && !*is_counted {
        count.fetch_add(1, SeqCst);
    } else if *is_counted && !should_count {
        count.fetch_sub(1, SeqCst);
    }
    *is_counted = should_count;
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn one_cache_reaches_the_full_size_and_all_together_get_their_shares() {
        let memory = RemoteMemory::new(16 * MIB, 16);
        let mut caches = Vec::from_iter((0..16).map(|_| memory.cache_size()));
        caches[0].adjust(true, 0);
        assert_eq!(caches[0].bytes(), 96 * MIB);
        assert!(memory.try_borrow(8 * MIB).is_some());

        // The first is full, so the others wait for it to shrink.
        for cache in &mut caches[1..] {
            cache.adjust(true, 0);
        }
        caches[0].adjust(true, 96 * MIB);
        assert_eq!(caches[0].bytes(), 12 * MIB);
        assert!(caches[0].is_pool_short() && memory.try_borrow(1).is_none());
        for cache in &mut caches {
            cache.adjust(true, 12 * MIB);
        }
        assert!(caches.iter().all(|it| it.bytes() == 12 * MIB));

        drop(caches);
        assert!(memory.try_borrow(16 * 9 * MIB).is_some());
    }
}
