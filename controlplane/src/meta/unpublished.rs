//! The controllers' state outside the metadata image. `replica_state.rs` publishes a part of it.

use super::integrity::{FinalLog, Integrity, PartitionIntegrity};
use super::reassignment::Moves;
use super::retained::SavedTopic;
use super::stale_names::StaleNames;
use crate::command::AvoidedBrokers;
use control_api::balancing::MoveReason;
use control_api::ids::{BrokerId, DiskId, LeaderEpoch, TopicId};
use control_api::image::{MetadataImage, PartitionRecord};
use control_api::level::Level;
use control_api::map::Map;
use control_api::partitions::{in_sync_needed, min_isr_cap};
use control_api::recovery::RecoveryState;
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Unpublished {
    /// The replicas that are on their way.
    pub(super) moves: Moves,
    /// Those of the `moves` that the balancer started.
    pub(super) automatic_moves: BTreeMap<(TopicId, u32), MoveReason>,
    /// Topics that were created with an assignment, or reassigned by an operator.
    pub(super) manual_topics: BTreeSet<TopicId>,
    /// Of partitions where there is anything to say.
    pub(super) reserves: Map<(TopicId, u32), Reserve>,
    /// On which disk each broker had its replicas last, be it registered or not.
    pub(super) disks: BTreeMap<BrokerId, DiskId>,
    /// The index at which each broker last returned from a power loss, or with another disk.
    pub(super) intact_since: BTreeMap<BrokerId, u64>,
    /// The topics that were deleted last, oldest first: a request to create one of them may still be on its way.
    pub(super) deleted: VecDeque<TopicId>,
    /// Brokers that may not register until an operator admits them, oldest first.
    pub(super) removed_brokers: VecDeque<BrokerId>,
    /// The brokers that new partitions avoid, as the balancer says.
    pub(super) avoided: AvoidedBrokers,
    /// Partitions of manual topics that the balancer put into fewer racks, and how many they had.
    pub(super) lost_racks: Map<(TopicId, u32), u32>,
    pub(super) stale_names: StaleNames,
    pub(super) retained: Map<TopicId, SavedTopic>,
}

/// What there is to say of a partition's replicas that are not in sync.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Reserve {
    /// They have everything that was acknowledged, although they have left the in-sync set (KIP-966).
    pub(super) eligible: Vec<BrokerId>,
    /// Their logs have failed in the process that is registered.
    pub(super) failed: Vec<BrokerId>,
    /// They began empty on another disk, and have not been in sync since.
    pub(super) emptied: Vec<BrokerId>,
}

/// A partition as controllers know it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Partition {
    pub(super) record: PartitionRecord,
    pub(super) reserve: Reserve,
    pub(super) integrity: PartitionIntegrity,
    pub(super) recovery: RecoveryState,
    /// The replicas that it did not have before the reassignment in progress.
    pub(super) adding: Vec<BrokerId>,
    pub(super) final_log: Option<FinalLog>,
}

impl Unpublished {
    pub(super) fn adding(&self, place: (TopicId, u32)) -> &[BrokerId] {
        self.moves.get(&place).map_or(&[], |it| &it.adding)
    }

    pub(super) fn keep(&mut self, place: (TopicId, u32), reserve: Reserve) {
        if reserve == Reserve::default() {
            self.reserves.remove(&place);
        } else if self.reserves.get(&place) != Some(&reserve) {
            self.reserves.insert(place, reserve);
        }
    }

    /// The topic is gone. Of those that are remembered there are at most so many.
    pub(super) fn forget_topic(&mut self, topic: TopicId, deleted_max: usize) {
        let moves = self.moves.range((topic, 0)..=(topic, u32::MAX));
        for place in Vec::from_iter(moves.map(|(place, _)| *place)) {
            self.moves.remove(&place);
        }
        self.automatic_moves.retain(|(of, _), _| *of != topic);
        self.manual_topics.remove(&topic);
        let lost_racks = self.lost_racks.range((topic, 0)..=(topic, u32::MAX));
        for place in Vec::from_iter(lost_racks.map(|(place, _)| *place)) {
            self.lost_racks.remove(&place);
        }
        let reserves = self.reserves.keys();
        let gone: Vec<_> = reserves.filter(|(of, _)| *of == topic).copied().collect();
        gone.iter().for_each(|place| {
            self.reserves.remove(place);
        });
        self.deleted.push_back(topic);
        let excess = self.deleted.len().saturating_sub(deleted_max);
        self.deleted.drain(..excess);
    }

    /// Another process has taken the broker's place, and opens the logs anew. Returns the partitions that changed.
    pub(super) fn forget_failures(&mut self, broker: BrokerId) -> Vec<(TopicId, u32)> {
        self.change_reserves(None, |_, reserve| reserve.failed.retain(|id| *id != broker))
    }

    /// The settings of one topic, or of all, have changed. Where the ISR is now large enough, its leader may commit without the eligible
    /// replicas. Returns the partitions that changed.
    pub(super) fn settings_changed(
        &mut self,
        image: &MetadataImage,
        only: Option<TopicId>,
    ) -> Vec<(TopicId, u32)> {
        self.change_reserves(only, |(topic, number), reserve| {
            let state = image.replica_state(*topic, *number);
            let adding = state.map_or(&[][..], |it| &it.adding);
            let topic = image.topics.get(topic);
            let enough = topic.is_none_or(|topic| {
                let record = topic.partitions.get(*number as usize);
                record.is_none_or(|record| has_enough(image, topic.id, record, adding))
            });
            if enough {
                reserve.eligible.clear();
            }
        })
    }

    fn change_reserves(
        &mut self,
        only: Option<TopicId>,
        change: impl Fn(&(TopicId, u32), &mut Reserve),
    ) -> Vec<(TopicId, u32)> {
        let first = (only.unwrap_or(TopicId::ZERO), 0);
        let last = (only.unwrap_or(TopicId([u8::MAX; 16])), u32::MAX);
        let changed = self
            .reserves
            .range(first..=last)
            .filter_map(|(place, before)| {
                let mut reserve = before.clone();
                change(place, &mut reserve);
                (reserve != *before).then_some((*place, reserve))
            });
        let changed: Vec<_> = changed.collect();
        let keys = changed.iter().map(|(key, _)| *key).collect();
        for (key, reserve) in changed {
            self.keep(key, reserve);
        }
        keys
    }

    /// The disks of brokers that are gone are remembered while there are replicas that count on them.
    pub(super) fn forget_disks(&mut self, image: &MetadataImage) {
        let topics = image.topics.values();
        let records: Vec<_> = topics.flat_map(|topic| &topic.partitions).collect();
        self.disks.retain(|id, _| {
            let mut records = records.iter();
            image.brokers.contains_key(id) || records.any(|one| one.replicas.contains(id))
        });
        (self.intact_since).retain(|id, _| self.disks.contains_key(id));
    }
}

/// Whether the leader lets consumers see more, although the others may lack it.
pub(super) fn has_enough(
    image: &MetadataImage,
    topic: TopicId,
    record: &PartitionRecord,
    adding: &[BrokerId],
) -> bool {
    let cap = if image.feature_level >= Level::INCOMING_REPLICAS {
        min_isr_cap(record, adding)
    } else {
        record.replicas.len()
    };
    let topic = image.topics.get(&topic);
    let needed = topic.map(|topic| in_sync_needed(image, topic, cap));
    needed.is_none_or(|needed| record.in_sync.len() >= needed)
}

impl Partition {
    pub(super) fn of(
        record: &PartitionRecord,
        place: (TopicId, u32),
        unpublished: &Unpublished,
        integrity: &Integrity,
    ) -> Partition {
        Partition {
            record: record.clone(),
            adding: unpublished.adding(place).to_vec(),
            final_log: integrity.final_logs.get(&place).copied(),
            reserve: unpublished
                .reserves
                .get(&place)
                .cloned()
                .unwrap_or_default(),
            integrity: integrity
                .partitions
                .get(&place)
                .cloned()
                .unwrap_or_default(),
            recovery: integrity
                .recoveries
                .get(&place)
                .cloned()
                .unwrap_or_default(),
        }
    }

    /// Who leaves the in-sync set has everything at that moment.
    pub(super) fn with_in_sync(mut self, in_sync: Vec<BrokerId>) -> Partition {
        let before = std::mem::replace(&mut self.record.in_sync, in_sync);
        self.reserve.eligible.extend(before);
        self
    }

    /// A replica that may lack something.
    pub(super) fn without(mut self, broker: BrokerId) -> Partition {
        self.record.in_sync.retain(|id| *id != broker);
        self.reserve.eligible.retain(|id| *id != broker);
        self
    }

    /// A replica that has lost records. An unclean election picks it last. The only replica stays, since no other has more; its next
    /// election counts as unclean.
    ///
    /// `keeps_report`: its process may have reported this very log already, and will not do so again.
    pub(super) fn incomplete(mut self, broker: BrokerId, keeps_report: bool) -> Partition {
        if self.record.replicas.len() == 1 {
            let next_epoch = self.record.leader_epoch.0 + i32::from(self.record.leader.is_none());
            self.integrity.unclean_epoch = Some(LeaderEpoch(next_epoch));
            return self;
        }
        if !self.reserve.emptied.contains(&broker) {
            self.reserve.emptied.push(broker);
        }
        if !keeps_report {
            self.integrity.logs.remove(&broker);
        }
        self.without(broker)
    }

    /// The replicas that have everything that was acknowledged.
    pub(super) fn complete(&self) -> impl Iterator<Item = BrokerId> {
        let in_sync = self.record.in_sync.iter();
        in_sync.chain(&self.reserve.eligible).copied()
    }
}
