//! Weighted fair queueing by bytes: each group with waiting changes gets an equal share.
//!
//! A change is tagged with the virtual time at which it would be sent if all groups were served at
//! once. The lowest tag goes first, so a small change does not wait for another group's backlog.

use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;

use foldhash::fast::RandomState;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    tag: u64,
    arrival: u64,
}

struct Entry<T> {
    group: Rc<str>,
    bytes: usize,
    item: T,
}

pub(super) struct FairQueue<T> {
    entries: BTreeMap<Position, Entry<T>>,
    /// Of the last entry of each group that has any.
    last_positions: HashMap<Rc<str>, Position, RandomState>,
    /// The entry that did not fit last time. It goes first, or small ones could starve it.
    deferred: Option<Entry<T>>,
    /// The most groups that have waited together since the queue was empty. A group whose entries
    /// were taken ahead of their tags still has its share of the virtual time.
    peak_groups: usize,
    virtual_time: u64,
    arrivals: u64,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        FairQueue {
            entries: BTreeMap::new(),
            last_positions: HashMap::default(),
            deferred: None,
            peak_groups: 0,
            virtual_time: 0,
            arrivals: 0,
        }
    }
}

impl<T> FairQueue<T> {
    /// The item stays behind the earlier ones of its group.
    pub(super) fn push(&mut self, group: Rc<str>, bytes: usize, item: T) {
        let last = self.last_positions.get(&group).map_or(0, |last| last.tag);
        let tag = last.max(self.virtual_time) + bytes as u64;
        self.insert(tag, Entry { group, bytes, item });
    }

    /// The item stays behind the earlier ones of all groups.
    pub(super) fn push_last(&mut self, group: Rc<str>, bytes: usize, item: T) {
        let last = self.entries.last_key_value();
        let tag = last.map_or(self.virtual_time, |(position, _)| position.tag);
        self.insert(tag, Entry { group, bytes, item });
    }

    /// The next items, up to this many bytes, and at least one if there is any.
    pub(super) fn take(&mut self, bytes_max: usize) -> Vec<T> {
        let mut taken = Vec::new();
        let mut bytes = 0;
        while let Some(entry) = self.deferred.take().or_else(|| self.pop()) {
            bytes += entry.bytes;
            if !taken.is_empty() && bytes > bytes_max {
                self.deferred = Some(entry);
                break;
            }
            taken.push(entry.item);
        }
        taken
    }

    fn pop(&mut self) -> Option<Entry<T>> {
        let (position, entry) = self.entries.pop_first()?;
        self.peak_groups = self.peak_groups.max(self.last_positions.len());
        self.virtual_time += entry.bytes.div_ceil(self.peak_groups) as u64;
        if self.last_positions.get(&entry.group) == Some(&position) {
            self.last_positions.remove(&entry.group);
        }
        if self.entries.is_empty() {
            self.peak_groups = 0;
        }
        Some(entry)
    }

    fn insert(&mut self, tag: u64, entry: Entry<T>) {
        self.arrivals += 1;
        let position = Position {
            tag,
            arrival: self.arrivals,
        };
        self.last_positions.insert(entry.group.clone(), position);
        self.entries.insert(position, entry);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUEST_BYTES: usize = 250_000;

    #[test]
    fn a_small_change_is_in_the_next_request_whatever_the_backlog_of_others() {
        for groups in [1, 50, 200] {
            let mut queue = FairQueue::default();
            for number in 0..200 {
                queue.push((number % groups).to_string().into(), 100_000, number);
            }
            for _ in 0..95 {
                queue.push("neighbour".into(), 200, -1);
                assert!(queue.take(REQUEST_BYTES).contains(&-1));
            }
        }
    }

    #[test]
    fn each_group_keeps_its_order() {
        let mut queue = FairQueue::default();
        for (number, bytes) in [90_000, 10, 200_000, 10].into_iter().enumerate() {
            queue.push("a".into(), bytes, number);
        }
        assert_eq!(queue.take(REQUEST_BYTES), [0, 1]);
        assert_eq!(queue.take(REQUEST_BYTES), [2, 3]);
        assert!(queue.last_positions.is_empty());
    }

    #[test]
    fn a_large_change_is_not_starved_by_small_ones() {
        let mut queue = FairQueue::default();
        queue.push("large".into(), 1_000_000, true);
        let has_large = (0..2).any(|_| {
            queue.push("small".into(), 200, false);
            queue.take(REQUEST_BYTES).contains(&true)
        });
        assert!(has_large);
    }

    #[test]
    fn an_item_that_is_pushed_last_overtakes_nothing() {
        let mut queue = FairQueue::default();
        queue.push("a".into(), 1_000, 1);
        queue.push_last("b".into(), 10, 2);
        queue.push("b".into(), 10, 3);
        assert_eq!(queue.take(REQUEST_BYTES), [1, 2, 3]);
    }
}
