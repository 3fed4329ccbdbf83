//! Where each partition is: the one place that decides routing.
//!
//! Each shard keeps its own table, built from the metadata image. `shard/load/placement.rs` says which shard holds a partition.

use crate::io::Io;
use crate::partition::Partition;
use crate::partition::leader::unflushed::Marker;
use config_tables::topic_config::TopicConfig;
use control_api::ids::{BrokerId, TopicId};
use control_api::image::{PartitionRecord, TopicRecord};
use foldhash::HashMap;
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use wire::ErrorCode;

pub use crate::partition::key::PartitionKey;

/// A shard's number, 0 to the number of shards minus one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ShardId(pub usize);

/// A shard that depends only on the partition and the number of shards.
pub fn shard_of(topic: TopicId, partition: u32, shards: usize) -> ShardId {
    let id = &topic.0;
    // A version 4 UUID's last four bytes are random.
    let start = u32::from_be_bytes([id[12], id[13], id[14], id[15]]);
    ShardId(start.wrapping_add(partition) as usize % shards)
}

/// Which replicas a client may read (KIP-392).
#[derive(Clone, Debug)]
pub enum Readable {
    Leader,
    /// Any. A leader sends the client to one of these, if there is one that has what it wants.
    Any {
        near: Arc<[BrokerId]>,
    },
}

impl Readable {
    /// Any replica, with none preferred.
    pub fn any() -> Readable {
        let near = Arc::default();
        Readable::Any { near }
    }
}

/// A partition as one shard sees it.
pub enum PartitionSlot<I: Io> {
    /// Led by another broker, or by none, and not here.
    Elsewhere,
    /// As that, but a replica of it is on this broker.
    Follower(Place<I>),
    /// On this broker, on another shard.
    OnShard(ShardId),
    /// On this shard, its log being opened or closed.
    NotReady,
    /// On this shard; its log cannot be used.
    Failed,
    Open(Rc<Partition<I>>),
}

/// A topic as one shard sees it.
pub struct TopicRoute<I: Io> {
    pub id: TopicId,
    pub record: TopicRecord,
    pub config: TopicConfig,
    pub slots: RefCell<Vec<PartitionSlot<I>>>,
    pub metrics: Rc<crate::metrics::TopicMetrics>,
    pub unflushed: Rc<Marker>,
}

/// `min.insync.replicas`, or all where there are fewer. It does not account for reassignments.
pub fn in_sync_min(config: &TopicConfig, record: &PartitionRecord) -> usize {
    record
        .replicas
        .len()
        .min(config.min_insync_replicas as usize)
}

/// Where a request for a partition goes.
pub enum Place<I: Io> {
    Here(Rc<Partition<I>>),
    There(ShardId),
}

impl<I: Io> TopicRoute<I> {
    pub fn name(&self) -> &str {
        &self.record.name
    }

    /// Whether this shard is to lead the partition, and does not serve it yet.
    pub fn is_pending(&self, partition: i32) -> bool {
        let slots = self.slots.borrow();
        let slot = usize::try_from(partition).ok().and_then(|it| slots.get(it));
        matches!(slot, Some(PartitionSlot::NotReady))
    }

    /// Where a replica is on this broker that may be read, or the error code that a client gets instead.
    pub fn replica(&self, partition: i32, readable: &Readable) -> Result<Place<I>, ErrorCode> {
        if let Readable::Any { .. } = readable {
            let slots = self.slots.borrow();
            let number = usize::try_from(partition).ok();
            let slot = number.and_then(|number| slots.get(number));
            if let Some(PartitionSlot::Follower(place)) = slot {
                return Ok(place.clone());
            }
        }
        self.leader(partition)
    }

    /// As [`TopicRoute::replica`], without touching the partition. `None`: this shard holds it.
    pub fn other_shard(
        &self,
        partition: i32,
        readable: &Readable,
    ) -> Result<Option<ShardId>, ErrorCode> {
        let number = usize::try_from(partition).unwrap_or(usize::MAX);
        if let Some(PartitionSlot::Open(_)) = self.slots.borrow().get(number) {
            return Ok(None);
        }
        Ok(match self.replica(partition, readable)? {
            Place::Here(_) => None,
            Place::There(shard) => Some(shard),
        })
    }

    /// Where the leader of a partition is on this broker, or the error code that a client gets instead.
    #[inline]
    pub fn leader(&self, partition: i32) -> Result<Place<I>, ErrorCode> {
        let slots = self.slots.borrow();
        let slot = usize::try_from(partition)
            .ok()
            .and_then(|number| slots.get(number));
        match slot {
            None => Err(ErrorCode::UnknownTopicOrPartition),
            Some(
                PartitionSlot::Elsewhere | PartitionSlot::Follower(_) | PartitionSlot::NotReady,
            ) => Err(ErrorCode::NotLeaderOrFollower),
            Some(PartitionSlot::Failed) => Err(ErrorCode::KafkaStorageError),
            Some(PartitionSlot::OnShard(shard)) => Ok(Place::There(*shard)),
            Some(PartitionSlot::Open(partition)) => Ok(Place::Here(partition.clone())),
        }
    }
}

impl<I: Io> Clone for Place<I> {
    fn clone(&self) -> Self {
        match self {
            Place::Here(partition) => Place::Here(partition.clone()),
            Place::There(shard) => Place::There(*shard),
        }
    }
}

/// All topics of the cluster, by name and by id.
pub struct Routes<I: Io> {
    by_name: HashMap<String, Rc<TopicRoute<I>>>,
    by_id: HashMap<TopicId, Rc<TopicRoute<I>>>,
}

impl<I: Io> Default for Routes<I> {
    fn default() -> Self {
        Routes {
            by_name: HashMap::default(),
            by_id: HashMap::default(),
        }
    }
}

impl<I: Io> Routes<I> {
    pub fn named(&self, name: &str) -> Option<&Rc<TopicRoute<I>>> {
        self.by_name.get(name)
    }

    pub fn with_id(&self, id: TopicId) -> Option<&Rc<TopicRoute<I>>> {
        self.by_id.get(&id)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Rc<TopicRoute<I>>> {
        self.by_id.values()
    }

    pub fn insert(&mut self, route: Rc<TopicRoute<I>>) {
        self.by_name
            .insert(route.record.name.clone(), route.clone());
        self.by_id.insert(route.id, route);
    }

    /// Removes the topics that `keep` does not want and returns them.
    pub fn remove_unless(&mut self, keep: impl Fn(TopicId) -> bool) -> Vec<Rc<TopicRoute<I>>> {
        let gone = self.by_id.keys().copied().filter(|id| !keep(*id));
        let mut gone: Vec<_> = gone.collect();
        gone.sort_unstable();
        gone.into_iter().filter_map(|id| self.remove(id)).collect()
    }

    pub fn remove(&mut self, id: TopicId) -> Option<Rc<TopicRoute<I>>> {
        let gone = self.by_id.remove(&id)?;
        // A topic of the same name may have been created since.
        let named = self.by_name.get(gone.name());
        if named.is_some_and(|named| named.id == id) {
            self.by_name.remove(gone.name());
        }
        Some(gone)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbouring_partitions_spread_over_all_shards() {
        let topic = TopicId([7; 16]);
        let shards: Vec<usize> = (0..4)
            .map(|partition| shard_of(topic, partition, 4).0)
            .collect();
        let mut sorted = shards.clone();
        sorted.sort_unstable();
        assert_eq!(sorted, [0, 1, 2, 3], "{shards:?}");
    }
}
