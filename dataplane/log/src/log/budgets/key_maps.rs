//! The memory for the key maps of a broker's log cleaners.
//!
//! A pass with too small a map rewrites the log again and again, so a cleaner waits until it can
//! have all that it asks for. It overtakes others only with memory that they do not need.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};

/// Clones are handles to the same memory.
#[derive(Clone)]
pub struct KeyMapMemory(Arc<Ledger>);

struct Ledger {
    bytes_max: usize,
    granted: AtomicUsize,
    next_ticket: AtomicU64,
    /// One for each shard.
    queue: Box<[Place]>,
}

#[derive(Default)]
struct Place {
    ticket: AtomicU64,
    /// 0 unless the shard waits.
    wanted: AtomicUsize,
}

/// A shard's place in the queue, and then its memory. Dropping it gives up both.
pub struct KeyMapClaim {
    ledger: Arc<Ledger>,
    shard: usize,
    granted: usize,
}

impl KeyMapMemory {
    pub(super) fn new(bytes_max: usize, shards: usize) -> KeyMapMemory {
        KeyMapMemory(Arc::new(Ledger {
            bytes_max,
            granted: AtomicUsize::new(0),
            next_ticket: AtomicU64::new(0),
            queue: (0..shards).map(|_| Place::default()).collect(),
        }))
    }

    /// What the broker's memory allows, whatever is configured.
    pub fn bytes_max(&self) -> usize {
        self.0.bytes_max
    }

    /// The claims of one shard share a place in the queue.
    pub fn claim(&self, shard: usize) -> KeyMapClaim {
        let ticket = self.0.next_ticket.fetch_add(1, SeqCst);
        self.0.queue[shard].ticket.store(ticket, SeqCst);
        KeyMapClaim {
            ledger: self.0.clone(),
            shard,
            granted: 0,
        }
    }
}

impl KeyMapClaim {
    /// Whether another shard has a key map, or waits for one.
    pub fn is_contended(&self) -> bool {
        let mut places = self.ledger.queue.iter().enumerate();
        self.ledger.granted.load(SeqCst) > 0
            || places.any(|(shard, it)| shard != self.shard && it.wanted.load(SeqCst) > 0)
    }

    /// Takes `bytes` if all maps then stay within `limit`. After a failure the caller polls.
    pub fn try_take(&mut self, bytes: usize, limit: usize) -> bool {
        assert_eq!(self.granted, 0, "a claim is granted only once");
        let queue = &self.ledger.queue;
        let own = &queue[self.shard];
        let ticket = own.ticket.load(SeqCst);
        let earlier = queue.iter().filter(|it| it.ticket.load(SeqCst) < ticket);
        let promised = earlier.fold(bytes, |sum, it| sum.saturating_add(it.wanted.load(SeqCst)));
        let take =
            |granted: usize| (granted.saturating_add(promised) <= limit).then(|| granted + bytes);
        let is_taken = (self.ledger.granted.fetch_update(SeqCst, SeqCst, take)).is_ok();
        own.wanted.store(if is_taken { 0 } else { bytes }, SeqCst);
        if is_taken {
            self.granted = bytes;
        }
        is_taken
    }

    pub fn bytes(&self) -> usize {
        self.granted
    }
}

impl Drop for KeyMapClaim {
    fn drop(&mut self) {
        self.ledger.queue[self.shard].wanted.store(0, SeqCst);
        self.ledger.granted.fetch_sub(self.granted, SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_map_overtakes_a_large_one_only_without_delaying_it() {
        let memory = KeyMapMemory::new(100, 3);
        let [mut first, mut large, mut small] = [0, 1, 2].map(|shard| memory.claim(shard));
        assert!(!first.is_contended() && first.try_take(60, 100));
        assert!(large.is_contended() && !large.try_take(80, 100));
        assert!(!small.try_take(30, 100));
        drop(first);
        assert!(!small.try_take(30, 100));
        assert!(small.try_take(20, 100) && large.try_take(80, 100));
        drop((small, large));
        assert!(!memory.claim(0).is_contended());
    }
}
