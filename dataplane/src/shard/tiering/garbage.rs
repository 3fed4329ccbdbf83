//! Deletes objects that nothing refers to any more, after `--tiered-delete-delay`.
//!
//! The delay is for readers with older metadata, and for a restore of the controllers from another broker's copy. The queue is only in
//! memory: what a restart drops, `sweep.rs` finds again.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use control_api::ids::BrokerEpoch;

use crate::io::{Instant, Io};
use crate::shard::Shard;

const REVIEW_MS: u64 = 1_000;
/// S3's limit for one DeleteObjects request.
const NAMES_PER_REQUEST: usize = 1_000;
/// About 15 MB.
const NAMES_MAX: usize = 100_000;

pub(super) struct Garbage<I: Io> {
    shard: Rc<Shard<I>>,
    queue: RefCell<VecDeque<Dead>>,
    /// Whether names were dropped since [`Garbage::take_dropped`].
    has_dropped: Cell<bool>,
}

struct Dead {
    name: String,
    due: Instant,
    /// The metadata that showed it must be on this broker's disk.
    index: u64,
    /// Restored controllers may refer to the object again. Brokers register again after a restore.
    registration: Option<BrokerEpoch>,
}

impl<I: Io> Garbage<I> {
    pub(super) fn new(shard: Rc<Shard<I>>) -> Rc<Self> {
        Rc::new(Garbage {
            shard,
            queue: RefCell::default(),
            has_dropped: Cell::new(false),
        })
    }

    /// The shard's current metadata must show that these objects are dead.
    pub(super) fn add(&self, names: Vec<String>) {
        let (shard, mut queue) = (&self.shard, self.queue.borrow_mut());
        let due = (shard.io.now()).after_ms(shard.settings.tiered_delete_delay);
        let (index, registration) = (shard.image().index, shard.health.registration.get());
        let room = NAMES_MAX.saturating_sub(queue.len());
        self.has_dropped.update(|it| it || names.len() > room);
        queue.extend(names.into_iter().take(room).map(|name| Dead {
            name,
            due,
            index,
            registration,
        }));
    }

    pub(super) fn take_dropped(&self) -> bool {
        self.has_dropped.take()
    }

    pub(super) async fn run(self: Rc<Self>) {
        let (shard, io) = (&self.shard, &self.shard.io);
        while !shard.stopping.get() {
            let due = self.take_due();
            let is_last = due.len() < NAMES_PER_REQUEST;
            let names = Vec::from_iter(due.iter().map(|it| it.name.clone()));
            // The store logs and counts a failure.
            let failed =
                !due.is_empty() && shard.partitions.remote.store.delete(names).await.is_err();
            if failed {
                let mut queue = self.queue.borrow_mut();
                due.into_iter().rev().for_each(|it| queue.push_front(it));
            }
            if failed || is_last {
                io.sleep_until(io.now().after_ms(REVIEW_MS)).await;
            }
        }
    }

    fn take_due(&self) -> Vec<Dead> {
        let (shard, mut queue) = (&self.shard, self.queue.borrow_mut());
        let (now, stored) = (shard.io.now(), shard.stored_index());
        let is_due = |it: &&Dead| it.due <= now && it.index <= stored;
        let count = queue
            .iter()
            .take(NAMES_PER_REQUEST)
            .take_while(is_due)
            .count();
        let mut due = Vec::from_iter(queue.drain(..count));
        due.retain(|it| it.registration == shard.health.registration.get());
        self.has_dropped.update(|it| it || due.len() < count);
        due
    }
}
