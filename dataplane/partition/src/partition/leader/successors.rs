//! The leaders that have replaced this broker while it gets no metadata. Its followers name them,
//! and they are used only to redirect clients.

use std::sync::Arc;

use arc_swap::ArcSwap;
use control_api::ids::{BrokerId, LeaderEpoch};
use control_api::map::Map;

use crate::partition::key::PartitionKey;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Successor {
    pub broker: BrokerId,
    pub epoch: LeaderEpoch,
}

/// All shards share it, without a lock.
#[derive(Default)]
pub struct Successors(ArcSwap<Map<PartitionKey, Successor>>);

impl Successors {
    /// Lets a loop over many partitions skip its lookups.
    pub fn if_any(&self) -> Option<&Successors> {
        (!self.is_empty()).then_some(self)
    }

    fn is_empty(&self) -> bool {
        self.0.load().is_empty()
    }

    /// The leader of an epoch after this one.
    pub fn after(&self, key: PartitionKey, epoch: LeaderEpoch) -> Option<Successor> {
        self.0
            .load()
            .get(&key)
            .copied()
            .filter(|it| it.epoch > epoch)
    }

    /// Only the shard that holds the partition calls this.
    pub fn record(&self, key: PartitionKey, successor: Successor) {
        if self
            .0
            .load()
            .get(&key)
            .is_none_or(|it| it.epoch < successor.epoch)
        {
            self.0.rcu(|known| {
                let mut changed = Map::clone(known);
                changed.insert(key, successor);
                changed
            });
        }
    }

    pub(crate) fn clear(&self) {
        if !self.is_empty() {
            self.0.store(Arc::default());
        }
    }
}
