//! Weighted fair queueing by bytes: each group with waiting changes gets an equal share.
//!
//! A change is tagged with the virtual time at which it would be sent if all groups were served at
//! once. The lowest tag goes first, so a small change does not wait for another group's backlog.
//!
//! A request takes longer the larger it is. So during a backlog, the changes of groups that ask for
//! much less than the others get every second request to themselves.

use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;

use foldhash::fast::RandomState;

/// Below this, all that waits goes together. The light changes together are no larger either.
const BACKLOG_BYTES_MIN: usize = 32 * 1024;
/// A change is light if the average waiting group has this many times its bytes.
const LIGHT_RATIO: usize = 4;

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
    /// Of `entries` and `deferred`.
    bytes: usize,
    /// These go before all entries.
    light: Vec<T>,
    light_bytes: usize,
    /// The size up to which a change is light, as of the last request. Zero without a backlog.
    light_bytes_max: usize,
    was_last_light: bool,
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
            bytes: 0,
            light: Vec::new(),
            light_bytes: 0,
            light_bytes_max: 0,
            was_last_light: false,
        }
    }
}

impl<T> FairQueue<T> {
    /// The item stays behind the earlier ones of its group.
    pub(super) fn push(&mut self, group: Rc<str>, bytes: usize, item: T) {
        let last = self.last_positions.get(&group).map(|last| last.tag);
        if bytes <= self.light_bytes_max
            && self.light_bytes + bytes <= BACKLOG_BYTES_MIN
            && last.is_none()
            && self.deferred.as_ref().is_none_or(|it| it.group != group)
        {
            self.light_bytes += bytes;
            return self.light.push(item);
        }
        let tag = last.unwrap_or(0).max(self.virtual_time) + bytes as u64;
        self.insert(tag, Entry { group, bytes, item });
    }

    /// The item stays behind the earlier ones of all groups.
    pub(super) fn push_last(&mut self, group: Rc<str>, bytes: usize, item: T) {
        let last = self.entries.last_key_value();
        let tag = last.map_or(self.virtual_time, |(position, _)| position.tag);
        self.insert(tag, Entry { group, bytes, item });
    }

    /// Whether the next request has only light changes.
    pub(super) fn is_next_light(&self) -> bool {
        self.bytes > BACKLOG_BYTES_MIN && !self.light.is_empty() && !self.was_last_light
    }

    /// The next items, up to this many bytes, and at least one if there is any.
    pub(super) fn take(&mut self, bytes_max: usize) -> Vec<T> {
        let is_light = self.is_next_light();
        let mut taken = std::mem::take(&mut self.light);
        let mut bytes = std::mem::take(&mut self.light_bytes);
        let light_count = taken.len();
        let has_backlog = self.bytes > BACKLOG_BYTES_MIN;
        if is_light {
            self.was_last_light = true;
            return taken;
        }
        let groups = self.last_positions.len() + usize::from(self.deferred.is_some());
        self.light_bytes_max = match has_backlog {
            true => self.bytes / groups / LIGHT_RATIO,
            false => 0,
        };
        while let Some(entry) = self.deferred.take().or_else(|| self.pop()) {
            if taken.len() > light_count && bytes + entry.bytes > bytes_max {
                self.deferred = Some(entry);
                break;
            }
            bytes += entry.bytes;
            self.bytes -= entry.bytes;
            taken.push(entry.item);
        }
        self.was_last_light = has_backlog && bytes <= BACKLOG_BYTES_MIN;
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
        self.bytes += entry.bytes;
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
    fn light_changes_get_every_second_request_to_themselves() {
        let mut queue = FairQueue::default();
        for number in 0..50 {
            queue.push(number.to_string().into(), 100_000, number);
        }
        assert_eq!(queue.take(REQUEST_BYTES), [0, 1]);
        queue.push("neighbour".into(), 200, -1);
        queue.push("49".into(), 200, 50);
        assert_eq!(queue.take(REQUEST_BYTES), [-1]);
        queue.push("neighbour".into(), 200, -2);
        assert_eq!(queue.take(REQUEST_BYTES), [-2, 2, 3]);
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
