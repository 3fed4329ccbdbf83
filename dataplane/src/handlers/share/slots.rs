//! The partitions of one share session, and which of them a fetch has to visit.
//!
//! A slot is *due* when it is new, when its watch has reported, and until a visit finds nothing to acquire. Other slots cost nothing.

use crate::messages::share::PartitionFetch;
use crate::partition::placement::routes::PartitionKey;
use crate::partition::reading::fetch_watch::ReadyQueue;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(crate) struct Slots {
    slots: Vec<Slot>,
    /// Without the forgotten ones.
    numbers: BTreeMap<PartitionKey, u32>,
    due: BTreeSet<u32>,
    ready: ReadyQueue,
    routing_generation: u64,
}

pub(crate) struct Slot {
    pub(crate) key: PartitionKey,
    /// It is new or had an error, so the next response lists it even without records.
    pub(crate) must_be_listed: bool,
    pub(crate) is_blocked: bool,
    is_watched: bool,
    is_forgotten: bool,
}

impl Slots {
    /// Including forgotten slots, which are at most half of them.
    pub(crate) fn capacity(&self) -> usize {
        self.slots.len()
    }

    pub(crate) fn len(&self) -> usize {
        self.numbers.len()
    }

    pub(crate) fn keys(&self) -> Vec<PartitionKey> {
        self.numbers.keys().copied().collect()
    }

    pub(crate) fn get(&mut self, number: u32) -> &mut Slot {
        &mut self.slots[number as usize]
    }

    pub(crate) fn are_all_blocked(&self) -> bool {
        self.slots
            .iter()
            .all(|slot| slot.is_blocked || slot.is_forgotten)
    }

    pub(crate) fn add(&mut self, key: PartitionKey) {
        self.numbers.entry(key).or_insert_with(|| {
            let number = self.slots.len() as u32;
            self.slots.push(Slot {
                key,
                must_be_listed: true,
                is_blocked: false,
                is_watched: false,
                is_forgotten: false,
            });
            self.due.insert(number);
            number
        });
    }

    pub(crate) fn forget(&mut self, key: PartitionKey) {
        let Some(number) = self.numbers.remove(&key) else {
            return;
        };
        self.get(number).is_forgotten = true;
        self.due.remove(&number);
        if self.slots.len() > 2 * self.numbers.len() {
            // The watches lapse with their queue.
            for slot in std::mem::take(self)
                .slots
                .into_iter()
                .filter(|it| !it.is_forgotten)
            {
                self.add(slot.key);
                self.get(self.slots.len() as u32 - 1).must_be_listed = slot.must_be_listed;
            }
        }
    }

    /// Makes the slots due whose watches have reported, and all of them after a change of routes or ACLs.
    pub(crate) fn collect_changes(&mut self, routing_generation: u64) {
        while let Some(number) = self.ready.pop() {
            self.get(number).is_watched = false;
            self.mark_due(number);
        }
        if std::mem::replace(&mut self.routing_generation, routing_generation) != routing_generation
        {
            self.due.extend(self.numbers.values());
        }
    }

    pub(crate) fn mark_due(&mut self, number: u32) {
        if !self.get(number).is_forgotten {
            self.due.insert(number);
        }
    }

    /// Takes up to `count` due slots, from the number `from` on and then from the first.
    pub(crate) fn take_due(&mut self, from: u32, count: usize) -> Vec<u32> {
        let taken = Vec::from_iter(
            self.due
                .range(from..)
                .chain(self.due.range(..from))
                .take(count)
                .copied(),
        );
        taken.iter().for_each(|number| _ = self.due.remove(number));
        taken
    }

    /// The due slot that a fetch with this turn visits first, so that no partition starves.
    pub(crate) fn first_due(&self, turn: usize) -> u32 {
        self.due
            .iter()
            .nth(turn % self.due.len().max(1))
            .copied()
            .unwrap_or(0)
    }

    /// With a watch, unless the partition has one already.
    pub(crate) fn fetch_of(&mut self, number: u32) -> PartitionFetch {
        let slot = &mut self.slots[number as usize];
        let was_watched = std::mem::replace(&mut slot.is_watched, true);
        PartitionFetch {
            key: slot.key,
            watch: (!was_watched).then(|| self.ready.watch(number)),
            is_new: slot.must_be_listed,
        }
    }

    pub(crate) async fn changed(&self) {
        self.ready.ready().await;
    }
}
