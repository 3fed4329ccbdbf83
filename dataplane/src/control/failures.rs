//! The partitions whose logs have failed in this process, and which of them the controllers have yet to hear of.
//!
//! They are told until they answer, and each registration is told of all of them anew. Pure, as the machine is that keeps it.

use crate::io::Instant;
use crate::partition::placement::routes::PartitionKey;
use control_api::ids::TopicId;
use std::collections::{BTreeMap, BTreeSet};

/// So many partitions go into one request.
const TOLD_AT_ONCE: usize = 1_000;
const RETRY_PAUSE_MS: u64 = 200;

#[derive(Clone, Default)]
pub(super) struct Failures {
    /// With a count, because a replica that is added again may fail on another shard before the
    /// first one has reported the removal.
    known: BTreeMap<(TopicId, u32), u32>,
    untold: BTreeSet<(TopicId, u32)>,
    /// Nothing while a request is under way.
    tell_at: Option<Instant>,
}

impl Failures {
    pub(super) fn add(&mut self, partition: PartitionKey, now: Instant) {
        let place = (partition.topic, partition.partition as u32);
        *self.known.entry(place).or_default() += 1;
        // Otherwise a request is under way, or about to be.
        if self.untold.is_empty() {
            self.tell_at = Some(now);
        }
        self.untold.insert(place);
    }

    /// The next registration must not blame a new log of the partition for this failure.
    pub(super) fn remove(&mut self, partition: PartitionKey) {
        let place = (partition.topic, partition.partition as u32);
        match self.known.get_mut(&place) {
            Some(count @ 2..) => *count -= 1,
            _ => {
                self.known.remove(&place);
            }
        }
    }

    /// Another registration: what was said by the one before does not count.
    pub(super) fn tell_all(&mut self, now: Instant) {
        self.untold = self.known.keys().copied().collect();
        self.tell_at = Some(now);
    }

    /// What to say now.
    pub(super) fn next(&mut self, now: Instant) -> Option<Vec<(TopicId, u32)>> {
        if self.untold.is_empty() {
            return None;
        }
        self.tell_at.take_if(|at| *at <= now)?;
        Some(self.untold.iter().take(TOLD_AT_ONCE).copied().collect())
    }

    /// The controllers have taken note, or did not answer.
    pub(super) fn told(&mut self, partitions: &[(TopicId, u32)], heard: bool, now: Instant) {
        if heard {
            partitions.iter().for_each(|place| {
                self.untold.remove(place);
            });
        }
        let pause_ms = if heard { 0 } else { RETRY_PAUSE_MS };
        self.tell_at = Some(now.after_ms(pause_ms));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(partition: i32) -> PartitionKey {
        let topic = TopicId([7; 16]);
        PartitionKey { topic, partition }
    }

    fn numbers(said: Option<Vec<(TopicId, u32)>>) -> Vec<u32> {
        let said = said.unwrap_or_default().into_iter();
        said.map(|(_, number)| number).collect()
    }

    #[test]
    fn a_failure_is_told_until_it_was_heard_and_again_to_the_next_registration() {
        let at = |ms| Instant::default().after_ms(ms);
        let mut failures = Failures::default();
        assert_eq!(failures.next(at(0)), None);
        failures.add(key(1), at(0));
        let said = failures.next(at(0)).unwrap();
        assert_eq!(numbers(Some(said.clone())), [1]);
        failures.add(key(2), at(1));
        failures.add(key(1), at(1));
        assert_eq!(failures.next(at(1)), None, "one request at a time");
        failures.told(&said, false, at(2));
        assert_eq!(failures.next(at(3)), None, "after a pause");
        assert_eq!(numbers(failures.next(at(2 + RETRY_PAUSE_MS))), [1, 2]);
        failures.told(&said, true, at(300));
        let said = failures.next(at(300)).unwrap();
        assert_eq!(numbers(Some(said.clone())), [2]);
        failures.told(&said, true, at(301));
        assert_eq!(failures.next(at(900)), None);
        failures.tell_all(at(901));
        assert_eq!(numbers(failures.next(at(901))), [1, 2]);
    }
}
