//! How other work and a move between shards keep out of each other's way: requests wait at the
//! shard's [`MoveGate`], and work that cannot be repeated pins its partition.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use crate::io::Instant;
use crate::partition::key::PartitionKey;
use crate::task::event::Event;

/// The partitions that move together.
pub type MoveGroup = Arc<BTreeSet<PartitionKey>>;

/// Every shard closes its gate before a move, and opens it once it routes to the new owner.
#[derive(Default)]
pub struct MoveGate {
    moving: RefCell<Option<MoveGroup>>,
    opened: Event,
}

impl MoveGate {
    pub fn close(&self, group: MoveGroup) {
        self.moving.replace(Some(group));
    }

    pub fn open(&self) {
        self.moving.take();
        self.opened.notify();
    }

    #[inline]
    pub fn is_closed_for(&self, key: PartitionKey) -> bool {
        (self.moving.borrow().as_ref()).is_some_and(|group| group.contains(&key))
    }

    /// Waits for the end of the current move, if there is one.
    pub async fn pass(&self) {
        if self.is_closed() {
            self.opened.changed_since(self.generation()).await;
        }
    }

    /// The number of moves that have ended.
    #[inline]
    pub fn generation(&self) -> u64 {
        self.opened.generation()
    }

    #[inline]
    pub fn is_closed(&self) -> bool {
        self.moving.borrow().is_some()
    }

    /// Runs an idempotent operation on a partition, and repeats it if a move may have failed it.
    pub async fn retry<T, E>(
        &self,
        key: PartitionKey,
        operation: impl AsyncFn() -> Result<T, E>,
    ) -> Result<T, E> {
        let mut generation = Some(self.generation());
        loop {
            let result = operation().await;
            let is_moving = self.is_closed_for(key);
            let has_overlapped = |before| is_moving || self.generation() != before;
            if result.is_ok() || !generation.take().is_some_and(has_overlapped) {
                return result;
            }
            if is_moving {
                self.pass().await;
            }
        }
    }
}

/// What keeps one partition on its shard.
#[derive(Default)]
pub struct Mobility {
    pins: Rc<()>,
    /// The balancer does not choose it before this time.
    pub stays_until: Cell<Instant>,
}

/// The partition does not move while this exists.
pub struct ShardPin {
    _count: Rc<()>,
}

impl Mobility {
    pub fn pin(&self) -> ShardPin {
        ShardPin {
            _count: self.pins.clone(),
        }
    }

    pub fn is_pinned(&self) -> bool {
        Rc::strong_count(&self.pins) > 1
    }
}
