//! Assigns each new record to a producer and a partition, and adds it to the outbox of the connection that serves both.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use super::outbox::Outbox;
use crate::keys::{Chooser, Keys};
use crate::shares::Share;

pub struct Router {
    /// The outboxes of the first producer, one per share, then those of the second, and so on.
    pub outboxes: Vec<Outbox>,
    shares: usize,
    /// In order of partition.
    destinations: Vec<Destination>,
    /// One per producer: with a shared round robin, each would write to only some of the partitions.
    choosers: RefCell<Vec<Chooser>>,
    /// The index of the first outbox of the producer that gets the next record.
    next_producer: Cell<usize>,
}

#[derive(Clone, Copy)]
struct Destination {
    share: usize,
    /// The partition's index within the share.
    place: usize,
}

impl Router {
    /// Every partition is in exactly one of `shares`.
    pub fn new(shares: &[Share], outboxes: Vec<Outbox>, keys: Keys) -> Self {
        let mut destinations = BTreeMap::new();
        for (share, Share { partitions, .. }) in shares.iter().enumerate() {
            for (place, partition) in partitions.iter().enumerate() {
                destinations.insert(*partition, Destination { share, place });
            }
        }
        let partitions: Vec<i32> = destinations.keys().copied().collect();
        let producers = 0..outboxes.len() / shares.len().max(1);
        let choosers = producers.map(|producer| Chooser::new(keys, &partitions, producer as u64));
        Self {
            outboxes,
            shares: shares.len(),
            destinations: destinations.into_values().collect(),
            choosers: RefCell::new(choosers.collect()),
            next_producer: Cell::new(0),
        }
    }

    /// Adds one record. Producers get records in turn.
    pub fn append(&self, intended_ns: u64, timestamp_ms: i64) {
        let first = self.next_producer.get();
        let chosen = self.choosers.borrow_mut()[first / self.shares].choose();
        let Destination { share, place } = self.destinations[chosen];
        self.next_producer
            .set((first + self.shares) % self.outboxes.len());
        self.outboxes[first + share]
            .with(|pending| pending.append(place, intended_ns, timestamp_ms));
    }

    /// Releases the batches whose linger time has passed.
    pub fn ripen(&self, at_ns: u64) {
        for outbox in &self.outboxes {
            outbox.with(|pending| pending.ripen(at_ns));
        }
    }

    /// No record follows.
    pub fn close(&self) {
        self.outboxes.iter().for_each(Outbox::close);
    }
}
