//! The effective `min.insync.replicas` of a partition, which a reassignment does not raise.

use crate::io::Io;
use crate::partition::placement::routes::{PartitionKey, TopicRoute};
use config_tables::topic_config::TopicConfig;
use control_api::ids::TopicId;
use control_api::image::{MetadataImage, PartitionRecord};
use control_api::map::Map;
use control_api::partitions::min_isr_cap;
use control_api::replica_state::ReplicaState;
use std::cell::RefCell;

/// The part of a shard's metadata that the minimum depends on and that the routes lack.
#[derive(Default)]
pub struct MinIsr {
    states: RefCell<Map<(TopicId, u32), ReplicaState>>,
}

impl MinIsr {
    /// Call it before the routes are rebuilt from `image`.
    pub fn update(&self, image: &MetadataImage) {
        self.states.replace(image.replica_states.clone());
    }

    /// See [`min_isr_cap`].
    pub fn cap(&self, key: PartitionKey, record: &PartitionRecord) -> usize {
        let states = self.states.borrow();
        let state = states.get(&(key.topic, key.partition as u32));
        min_isr_cap(record, state.map_or(&[], |it| &it.adding))
    }

    /// The ISR size that `acks=all` needs.
    pub fn size(&self, key: PartitionKey, record: &PartitionRecord, config: &TopicConfig) -> usize {
        self.cap(key, record)
            .min(config.min_insync_replicas as usize)
    }

    /// Whether the partition exists and its ISR is large enough for `acks=all`.
    pub fn is_met<I: Io>(&self, route: &TopicRoute<I>, partition: i32) -> bool {
        let key = PartitionKey {
            topic: route.id,
            partition,
        };
        let number = usize::try_from(partition).ok();
        let record = number.and_then(|it| route.record.partitions.get(it));
        record.is_some_and(|record| {
            // A full ISR needs no lookup.
            record.in_sync.len() == record.replicas.len()
                || record.in_sync.len() >= self.size(key, record, &route.config)
        })
    }

    /// Whether the ISR is large enough for `acks=all` and includes a follower.
    pub fn is_replicated<I: Io>(&self, route: &TopicRoute<I>, partition: i32) -> bool {
        self.is_met(route, partition)
            && route.record.partitions[partition as usize].in_sync.len() > 1
    }
}
