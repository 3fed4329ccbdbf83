//! The idle transactional ids of one shard, and the choice of the next one to expire or evict. Pure.
//!
//! Evicting strictly by age would let an application that takes a new id for each transaction, as Flink does, displace every slower
//! producer. So ids are queued by how often they were used, and the queue with the highest product of size and idle time gives up its
//! oldest id.

use control_api::transactions::record::TransactionRecord;
use std::collections::BTreeMap;

/// An id's position among the idle ones.
#[derive(Clone, Copy)]
pub(super) struct IdleKey {
    queue: QueueKey,
    order: Order,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum QueueKey {
    /// None, one or several.
    Transactions(i32),
    /// A transaction may be open on a loaded reservation, so such an id only expires.
    Reserved,
}

/// Since when the id is idle, in milliseconds of the monotonic clock, and a unique number.
type Order = (i64, u64);

pub(super) struct IdleIds<T> {
    /// None is empty.
    queues: BTreeMap<QueueKey, Queue<T>>,
    bytes: usize,
    insertions: u64,
}

struct Queue<T> {
    /// With the size of each.
    ids: BTreeMap<Order, (T, usize)>,
    bytes: usize,
}

impl<T> IdleIds<T> {
    pub(super) fn new() -> Self {
        IdleIds {
            queues: BTreeMap::new(),
            bytes: 0,
            insertions: 0,
        }
    }

    /// As [`TransactionRecord::bytes`] counts them.
    pub(super) fn evictable_bytes(&self) -> usize {
        let reserved = self.queues.get(&QueueKey::Reserved);
        self.bytes - reserved.map_or(0, |queue| queue.bytes)
    }

    pub(super) fn insert(&mut self, record: &TransactionRecord, since_ms: i64, id: T) -> IdleKey {
        self.insertions += 1;
        let key = IdleKey {
            queue: queue_of(record),
            order: (since_ms, self.insertions),
        };
        let queue = self.queues.entry(key.queue).or_insert_with(|| Queue {
            ids: BTreeMap::new(),
            bytes: 0,
        });
        let bytes = record.bytes();
        queue.ids.insert(key.order, (id, bytes));
        queue.bytes += bytes;
        self.bytes += bytes;
        key
    }

    pub(super) fn remove(&mut self, key: IdleKey) {
        let Some(queue) = self.queues.get_mut(&key.queue) else {
            return;
        };
        let bytes = queue.ids.remove(&key.order).map_or(0, |(_, bytes)| bytes);
        queue.bytes -= bytes;
        self.bytes -= bytes;
        if queue.ids.is_empty() {
            self.queues.remove(&key.queue);
        }
    }

    /// The id that has been idle longest, and since when.
    pub(super) fn oldest(&self) -> Option<(i64, &T)> {
        let heads = self.queues.values().filter_map(Queue::oldest);
        heads.min_by_key(|(since_ms, _)| *since_ms)
    }

    /// The id to evict next, of those that are not in use.
    pub(super) fn victim(&self, now_ms: i64, is_in_use: impl Fn(&T) -> bool) -> Option<&T> {
        let candidates = self
            .queues
            .range(..QueueKey::Reserved)
            .filter_map(|(_, queue)| {
                let ((since_ms, _), (id, _)) =
                    queue.ids.iter().find(|(_, (id, _))| !is_in_use(id))?;
                let idle_ms = now_ms - since_ms;
                // A queue's last id is free, or a lone slow producer would lose to any stream of new ids in the end.
                let excess = queue.bytes - queue.bytes / queue.ids.len();
                let cost = (excess as i128 * i128::from(idle_ms + 1), idle_ms);
                Some((cost, id))
            });
        candidates.max_by_key(|(cost, _)| *cost).map(|(_, id)| id)
    }
}

impl<T> Queue<T> {
    fn oldest(&self) -> Option<(i64, &T)> {
        let ((since_ms, _), (id, _)) = self.ids.first_key_value()?;
        Some((*since_ms, id))
    }
}

impl IdleKey {
    pub(super) fn since_ms(self) -> i64 {
        self.order.0
    }
}

fn queue_of(record: &TransactionRecord) -> QueueKey {
    match record.reservation() {
        Some(_) => QueueKey::Reserved,
        None => QueueKey::Transactions(record.number.clamp(0, 2)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::transactions::Producer;

    /// Inserts one id per millisecond, each with its number of transactions, and keeps 100. Returns the evicted ones.
    fn evicted(ids: impl Iterator<Item = (String, i32)>) -> Vec<String> {
        let (mut idle, mut keys, mut evicted) = (IdleIds::new(), BTreeMap::new(), Vec::new());
        for (now_ms, (id, number)) in (0..).zip(ids) {
            let record = TransactionRecord {
                id: id.clone(),
                by: Default::default(),
                producer: Producer { id: 1, epoch: 0 },
                previous: None,
                timeout_ms: 1,
                number,
                updated_ms: 0,
                open: None,
                last: None,
                unfinished: Vec::new(),
            };
            keys.insert(id.clone(), idle.insert(&record, now_ms, id));
            if keys.len() > 100 {
                let victim = idle.victim(now_ms, |id| id == "in use").unwrap().clone();
                idle.remove(keys.remove(&victim).unwrap());
                evicted.push(victim);
            }
        }
        keys.into_values().for_each(|key| idle.remove(key));
        assert_eq!((idle.evictable_bytes(), idle.oldest()), (0, None));
        evicted
    }

    #[test]
    fn a_stream_of_single_use_ids_displaces_only_its_own_oldest() {
        let others = [("billing", 7), ("in use", 1), ("new", 0)];
        let others = others.map(|(id, number)| (id.to_owned(), number));
        let stream = (1..=1_000).map(|n| (format!("sink-{n}"), 1));
        let oldest: Vec<_> = stream.clone().take(903).map(|(id, _)| id).collect();
        assert_eq!(evicted(others.into_iter().chain(stream)), oldest);
    }

    #[test]
    fn abandoned_ids_go_before_recent_ones() {
        let abandoned = (0..100).map(|n| (format!("old-{n}"), 9));
        let recent = (0..60).map(|n| (format!("sink-{n}"), 0));
        let evicted = evicted(abandoned.chain(recent));
        assert!(
            evicted.iter().all(|id| id.starts_with("old-")),
            "{evicted:?}"
        );
    }
}
