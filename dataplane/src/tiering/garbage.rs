//! Deletes objects that nothing refers to any more, after `--tiered-delete-delay`.
//!
//! They also wait for a claim that was made after they died. Its snapshot does not refer to them, and no copy of the cluster can use the
//! store after it. The delay is for readers with older metadata, and for a restore of the controllers from another broker's copy.
//! The queue is only in memory: what a restart drops, `sweep.rs` finds again.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use control_api::ids::BrokerEpoch;
use control_api::tiering::StoreClaim;

use super::ownership::{Ownership, StoreState};
use crate::io::{Instant, Io};
use crate::shard::backup_port::has_history;
use crate::shard::task_state::TieringContext;

const REVIEW_MS: u64 = 1_000;
/// So many are deleted after one check of the store.
const NAMES_PER_BATCH: usize = 1_000;
/// About 15 MB.
const NAMES_MAX: usize = 100_000;

pub(crate) struct Garbage<I: Io> {
    context: Rc<TieringContext<I>>,
    ownership: Rc<Ownership<I>>,
    queue: RefCell<VecDeque<Dead>>,
    /// Whether names were dropped since [`Garbage::take_dropped`].
    has_dropped: Cell<bool>,
}

struct Dead {
    name: String,
    due: Instant,
    /// The metadata that showed it must be on this broker's disk, and in a snapshot.
    index: u64,
    /// Restored controllers may refer to the object again. Brokers register again after a restore.
    registration: Option<BrokerEpoch>,
}

impl<I: Io> Garbage<I> {
    pub(crate) fn new(context: Rc<TieringContext<I>>, ownership: Rc<Ownership<I>>) -> Rc<Self> {
        Rc::new(Garbage {
            context,
            ownership,
            queue: RefCell::default(),
            has_dropped: Cell::new(false),
        })
    }

    /// The shard's current metadata must show that these objects are dead.
    pub(crate) fn add(&self, names: Vec<String>) {
        let (context, mut queue) = (&self.context, self.queue.borrow_mut());
        let due = (context.io.now()).after_ms(context.settings.tiered_delete_delay);
        let (index, registration) = (context.image().index, context.metadata.registration());
        let room = NAMES_MAX.saturating_sub(queue.len());
        self.has_dropped.update(|it| it || names.len() > room);
        queue.extend(names.into_iter().take(room).map(|name| Dead {
            name,
            due,
            index,
            registration,
        }));
    }

    /// Of the objects that a remote tier's new manifest does not refer to. The backup's history may.
    pub(crate) fn add_unless_in_history(&self, names: Vec<String>) {
        if !self.context.with_image(has_history) {
            self.add(names);
        }
    }

    /// An empty queue takes a part of any number of names.
    pub(crate) fn has_room(&self, count: usize) -> bool {
        let queue = self.queue.borrow();
        queue.is_empty() || queue.len() + count <= NAMES_MAX
    }

    pub(crate) fn take_dropped(&self) -> bool {
        self.has_dropped.take()
    }

    pub(crate) async fn run(self: Rc<Self>) {
        let (context, io) = (&self.context, &self.context.io);
        while !context.stopping.get() {
            let due = self.take_due().await;
            let is_last = due.len() < NAMES_PER_BATCH;
            let names = Vec::from_iter(due.iter().map(|it| it.name.clone()));
            // The store logs and counts a failure.
            let failed =
                !due.is_empty() && context.partitions.remote.store.delete(names).await.is_err();
            if failed {
                // They go last, so that an object which cannot be deleted does not hold up the others.
                self.queue.borrow_mut().extend(due);
            }
            if failed || is_last {
                io.sleep_until(io.now().after_ms(REVIEW_MS)).await;
            }
        }
    }

    /// How many objects may go in one batch, if the store has this claim.
    fn count_due(&self, claim: StoreClaim) -> usize {
        let (now, index) = (
            self.context.io.now(),
            self.context.metadata.stored_index().min(claim.index),
        );
        let is_due = |it: &&Dead| it.due <= now && it.index <= index;
        let queue = self.queue.borrow();
        queue
            .iter()
            .take(NAMES_PER_BATCH)
            .take_while(is_due)
            .count()
    }

    async fn take_due(&self) -> Vec<Dead> {
        let context = &self.context;
        if self.count_due(context.with_image(|image| image.store_claims.current)) == 0 {
            return Vec::new();
        }
        let Ok(StoreState::Owned(newest)) = self.ownership.check().await else {
            return Vec::new();
        };
        let count = self.count_due(newest.claim);
        let mut queue = self.queue.borrow_mut();
        let mut due = Vec::from_iter(queue.drain(..count));
        due.retain(|it| it.registration == context.metadata.registration());
        self.has_dropped.update(|it| it || due.len() < count);
        due
    }
}
