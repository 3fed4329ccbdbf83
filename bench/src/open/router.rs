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
    chooser: RefCell<Chooser>,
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
        Self {
            outboxes,
            shares: shares.len(),
            destinations: destinations.into_values().collect(),
            chooser: RefCell::new(Chooser::new(keys, &partitions, 0)),
            next_producer: Cell::new(0),
        }
    }

    /// Adds one record. Producers get records in turn.
    pub fn append(&self, intended_ns: u64, timestamp_ms: i64) {
        let Destination { share, place } = self.destinations[self.chooser.borrow_mut().choose()];
        let first = self.next_producer.get();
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
