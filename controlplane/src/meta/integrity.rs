//! The state that brokers' replica reports leave behind (feature level 8). `reports.rs` applies the reports; `election.rs` acts on this.

use control_api::ids::{BrokerId, DiskId, LeaderEpoch, TopicId};
use control_api::image::PartitionRecord;
use control_api::map::Map;
use control_api::recovery::RecoveryState;
use control_api::replica_health::{DiskGeneration, LogPosition, LogSummary, ReplicaCondition};
use control_api::storage_health::{DataLoss, StrayTotals};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// How many disks are remembered for each broker.
const DISKS_MAX: usize = 8;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Integrity {
    /// The newest generation of each broker's recent disks, the one reported last at the end.
    pub(super) generations: BTreeMap<BrokerId, Vec<(DiskId, DiskGeneration)>>,
    /// The last report applied, by broker and shard.
    pub(super) sequences: BTreeMap<(BrokerId, u32), u64>,
    /// Only partitions whose entry is not the default.
    pub(super) partitions: Map<(TopicId, u32), PartitionIntegrity>,
    /// From feature level 10 on. Only partitions whose entry is not the default.
    pub(super) recoveries: Map<(TopicId, u32), RecoveryState>,
    /// Losses that no operator has acknowledged.
    pub(super) losses: Map<(TopicId, u32), DataLoss>,
    pub(super) strays: BTreeMap<BrokerId, StrayTotals>,
    /// From feature level 11 on. Each entry stays until its partition's next election.
    pub(super) final_logs: Map<(TopicId, u32), FinalLog>,
    /// From feature level 11 on: the brokers on which a log has failed since their start.
    pub(super) failed_disks: BTreeSet<BrokerId>,
}

/// What a leader had when it stopped cleanly.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct FinalLog {
    /// The first offset of its summary: it has acknowledged DeleteRecords up to here.
    pub(super) start: i64,
    /// Its leader epoch and its log end.
    pub(super) end: LogPosition,
}

impl FinalLog {
    pub(super) fn start_of(log: &LogSummary) -> i64 {
        log.epochs.first().map_or(log.log_end, |it| it.offset)
    }
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionIntegrity {
    /// Only replicas that have a problem.
    pub(super) conditions: BTreeMap<BrokerId, ReplicaCondition>,
    /// Disks that held a complete replica when their broker registered without them. They stay complete as long as an eligible leader
    /// replica would.
    pub(super) absent_disks: Vec<(BrokerId, DiskId)>,
    /// The leader epoch of the last election that was allowed to lose committed records.
    pub(super) unclean_epoch: Option<LeaderEpoch>,
    /// While there is no leader: the highest high watermark that an incomplete replica knew.
    pub(super) committed: Option<LogPosition>,
    /// While there is no leader: what the replicas hold.
    pub(super) logs: BTreeMap<BrokerId, LogSummary>,
}

impl Integrity {
    pub(super) fn store(&mut self, place: (TopicId, u32), integrity: PartitionIntegrity) {
        if integrity == PartitionIntegrity::default() {
            self.partitions.remove(&place);
        } else if self.partitions.get(&place) != Some(&integrity) {
            self.partitions.insert(place, integrity);
        }
    }

    pub(super) fn store_recovery(&mut self, place: (TopicId, u32), recovery: RecoveryState) {
        if recovery == RecoveryState::default() {
            self.recoveries.remove(&place);
        } else if self.recoveries.get(&place) != Some(&recovery) {
            self.recoveries.insert(place, recovery);
        }
    }

    pub(super) fn change_all(&mut self, change: impl Fn((TopicId, u32), &mut PartitionIntegrity)) {
        for (place, before) in self.partitions.clone().iter() {
            let mut integrity = before.clone();
            change(*place, &mut integrity);
            self.store(*place, integrity);
        }
    }

    /// Forgets the losses of one topic or of all that were recorded up to `index_max`.
    pub(super) fn forget_losses(&mut self, topic: Option<TopicId>, index_max: u64) {
        for (place, loss) in self.losses.clone().iter() {
            if loss.index <= index_max && topic.is_none_or(|topic| topic == place.0) {
                self.losses.remove(place);
            }
        }
    }

    pub(super) fn forget_topic(&mut self, topic: TopicId) {
        self.forget_losses(Some(topic), u64::MAX);
        let places = self.partitions.keys().filter(|(of, _)| *of == topic);
        for place in places.copied().collect::<Vec<_>>() {
            self.partitions.remove(&place);
        }
        let final_logs = self.final_logs.range((topic, 0)..=(topic, u32::MAX));
        for place in Vec::from_iter(final_logs.map(|(place, _)| *place)) {
            self.final_logs.remove(&place);
        }
        let recoveries = self.recoveries.range((topic, 0)..=(topic, u32::MAX));
        for place in Vec::from_iter(recoveries.map(|(place, _)| *place)) {
            self.recoveries.remove(&place);
        }
    }

    /// A new process of the broker reports everything again.
    pub(super) fn forget_process(&mut self, broker: BrokerId) {
        self.failed_disks.remove(&broker);
        self.sequences.retain(|(id, _), _| *id != broker);
        self.change_all(|_, integrity| {
            integrity.conditions.remove(&broker);
            integrity.logs.remove(&broker);
        });
    }

    /// Raises the generation of a disk, and returns what it was.
    pub(super) fn raise_generation(
        &mut self,
        broker: BrokerId,
        disk: DiskId,
        generation: DiskGeneration,
    ) -> DiskGeneration {
        let disks = self.generations.entry(broker).or_default();
        let known = disks.iter().position(|(id, _)| *id == disk);
        let before = known.map_or_else(DiskGeneration::default, |place| disks.remove(place).1);
        disks.push((disk, before.max(generation)));
        if disks.len() > DISKS_MAX {
            disks.remove(0);
        }
        before
    }
}

impl PartitionIntegrity {
    pub(super) fn condition(&self, broker: BrokerId) -> ReplicaCondition {
        self.conditions.get(&broker).copied().unwrap_or_default()
    }

    /// Drops what no longer applies to the partition. `is_committing`: the ISR is large enough for the high watermark to advance.
    pub(super) fn follow(&mut self, record: &PartitionRecord, is_committing: bool) {
        let is_replica = |id: &BrokerId| record.replicas.contains(id);
        self.conditions.retain(|id, _| is_replica(id));
        (self.absent_disks).retain(|(id, _)| is_replica(id) && !is_committing);
        (self.logs).retain(|id, _| is_replica(id) && record.leader.is_none());
        self.committed = self.committed.filter(|_| record.leader.is_none());
    }
}
