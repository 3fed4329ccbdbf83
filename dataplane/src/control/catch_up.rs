//! Tracks which replicas of this broker have not rejoined their ISRs since it was unfenced, for `/readyz/in-sync`.
//!
//! A replica counts only while its partition has a working leader, so neither a cold start nor an offline partition blocks the probe.
//! Replicas that are assigned or fall behind later do not count: a reassignment would otherwise make every broker unready at once.

use control_api::ids::{BrokerId, TopicId};
use control_api::image::{MetadataImage, PartitionRecord};
use control_api::replica_health::PartitionHealth;
use std::collections::BTreeMap;

type PartitionId = (TopicId, u32);

#[derive(Default)]
pub(super) struct CatchUp {
    /// `None` while the broker is fenced.
    pending: Option<Vec<PartitionId>>,
    /// Replicas whose logs have failed. The metadata names one of them as the leader if no other replica can lead.
    failed: BTreeMap<PartitionId, Vec<BrokerId>>,
}

impl CatchUp {
    /// Returns the number of replicas to wait for. Only the first call after an unfencing visits all partitions.
    pub(super) fn update(
        &mut self,
        image: &MetadataImage,
        broker: BrokerId,
        is_fenced: bool,
    ) -> usize {
        if is_fenced {
            *self = CatchUp::default();
            return 0;
        }
        let is_behind = |record: &PartitionRecord| {
            record.replicas.contains(&broker) && !record.in_sync.contains(&broker)
        };
        let pending = self.pending.get_or_insert_with(|| {
            let behind = image.topics.values().flat_map(|topic| {
                let behind = (0..).zip(&topic.partitions).filter(|(_, it)| is_behind(it));
                behind.map(|(number, _)| (topic.id, number))
            });
            behind.collect()
        });
        let record = |id: &PartitionId| image.topics.get(&id.0)?.partitions.get(id.1 as usize);
        pending.retain(|id| record(id).is_some_and(is_behind));
        let is_online = |id: &&PartitionId| {
            let works = |leader| self.failed.get(*id).is_none_or(|it| !it.contains(&leader));
            record(id).and_then(|it| it.leader).is_some_and(works)
        };
        pending.iter().filter(is_online).count()
    }

    pub(super) fn has_pending(&self) -> bool {
        self.pending.as_ref().is_some_and(|it| !it.is_empty())
    }

    pub(super) fn set_health(&mut self, health: Vec<PartitionHealth>) {
        let failed = health
            .into_iter()
            .map(|it| ((it.topic, it.partition), it.failed));
        self.failed = failed.collect();
    }
}
