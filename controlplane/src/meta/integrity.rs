//! The state that brokers' replica reports leave behind (feature level 8). `reports.rs` applies the reports; `election.rs` acts on this.

use control_api::ids::{BrokerId, DiskId, LeaderEpoch, TopicId};
use control_api::image::PartitionRecord;
use control_api::map::Map;
use control_api::replica_health::{DiskGeneration, LogPosition, LogSummary, ReplicaCondition};
use control_api::storage_health::{DataLoss, StrayTotals};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;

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
    /// Losses that no operator has acknowledged.
    pub(super) losses: Map<(TopicId, u32), DataLoss>,
    pub(super) strays: BTreeMap<BrokerId, StrayTotals>,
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
    }

    /// A new process of the broker reports everything again.
    pub(super) fn forget_process(&mut self, broker: BrokerId) {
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

    /// The replica whose log contains every other replica's log and everything known to be committed. Electing it loses no record that a
    /// replica still holds, except those that an unclean election gave up. There is none until all replicas have reported, or while a
    /// complete disk may return.
    pub(super) fn longest_log(
        &self,
        replicas: &[BrokerId],
        may_lead: impl Fn(&BrokerId) -> bool,
    ) -> Option<BrokerId> {
        if !self.absent_disks.is_empty() {
            return None;
        }
        let ends = replicas.iter().map(|id| Some(self.logs.get(id)?.end()));
        let mut required: Vec<LogPosition> = ends.collect::<Option<_>>()?;
        required.extend(self.committed);
        let has_all = |log: &LogSummary| {
            // Older records that the winner of an unclean election lacked were given up then. A later epoch does not show
            // what the winner had, because its leader may have run from an older copy.
            let unclean = self
                .unclean_epoch
                .filter(|at| log.epochs.iter().any(|it| it.epoch == *at));
            let is_given_up = |end: &LogPosition| {
                end.epoch != LogPosition::NO_EPOCH && unclean.is_some_and(|at| end.epoch < at)
            };
            required
                .iter()
                .all(|end| log.contains(*end) || is_given_up(end))
        };
        let mut candidates = replicas.iter().copied().filter(may_lead);
        candidates.find(|id| {
            let log = &self.logs[id];
            !log.lacks_prefix && !self.may_be_abandoned(log) && has_all(log)
        })
    }

    /// An empty log has no epoch that shows its history. If another replica has records from after an unclean election, it may be the
    /// history which that election gave up.
    fn may_be_abandoned(&self, log: &LogSummary) -> bool {
        let has_records_since = |at| self.logs.values().any(|it| it.end().epoch >= at);
        log.epochs.is_empty() && self.unclean_epoch.is_some_and(has_records_since)
    }

    /// For an unclean election: the candidate with the newest records, if all candidates have reported.
    pub(super) fn newest_log(&self, candidates: &[BrokerId]) -> Option<BrokerId> {
        // Of equal logs the last one wins, which is the first in assignment order.
        let ends = (candidates.iter().rev()).map(|id| Some((self.logs.get(id)?.end(), *id)));
        let ends: Vec<_> = ends.collect::<Option<_>>()?;
        // A log that retention has emptied has no epoch, but everything before its end was committed.
        let emptied = ends
            .iter()
            .filter(|(end, id)| end.epoch == LogPosition::NO_EPOCH && !self.logs[id].lacks_prefix)
            .filter(|(_, id)| !self.may_be_abandoned(&self.logs[id]));
        let committed = emptied.map(|(end, _)| end.offset).max().unwrap_or(0);
        let newest = ends
            .into_iter()
            .max_by_key(|(end, id)| (end.offset >= committed, *end, !self.logs[id].lacks_prefix));
        newest.map(|(_, id)| id)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_history_that_was_given_up_is_ignored() {
        let log = |epoch, log_end| LogSummary {
            epochs: vec![LogPosition {
                epoch: LeaderEpoch(epoch),
                offset: 0,
            }],
            log_end,
            lacks_prefix: false,
        };
        let ids = [BrokerId(1), BrokerId(2)];
        for (unclean, other_epoch, elected) in [
            (Some(2), 0, Some(ids[1])),
            (None, 0, None),
            (Some(1), 0, None),
            (Some(2), 3, None),
        ] {
            let integrity = PartitionIntegrity {
                unclean_epoch: unclean.map(LeaderEpoch),
                logs: [(ids[0], log(other_epoch, 64)), (ids[1], log(2, 4))].into(),
                ..Default::default()
            };
            assert_eq!(integrity.longest_log(&ids, |_| true), elected);
        }
    }

    #[test]
    fn no_deletion_lets_an_abandoned_log_displace_newer_records() {
        let log = |epoch, offset, log_end| LogSummary {
            epochs: Vec::from_iter((offset < log_end).then_some(LogPosition {
                epoch: LeaderEpoch(epoch),
                offset,
            })),
            log_end,
            lacks_prefix: false,
        };
        let ids = [BrokerId(1), BrokerId(2)];
        for deleted in 0..=12 {
            let integrity = PartitionIntegrity {
                unclean_epoch: Some(LeaderEpoch(2)),
                logs: [(ids[0], log(0, deleted, 12)), (ids[1], log(2, 0, 4))].into(),
                ..Default::default()
            };
            let automatic = (deleted < 12).then_some(ids[1]);
            assert_eq!(integrity.longest_log(&ids, |_| true), automatic);
            assert_eq!(integrity.newest_log(&ids), Some(ids[1]));
        }
    }

    #[test]
    fn a_log_that_retention_has_emptied_is_newer_than_a_shorter_one() {
        let log = |epochs, log_end| LogSummary {
            epochs,
            log_end,
            lacks_prefix: false,
        };
        let first = LogPosition {
            epoch: LeaderEpoch(0),
            offset: 36,
        };
        let ids = [BrokerId(1), BrokerId(2)];
        for (log_end, newest) in [(123, ids[1]), (227, ids[0])] {
            let mut integrity = PartitionIntegrity::default();
            integrity.logs.insert(ids[0], log(vec![first], log_end));
            integrity.logs.insert(ids[1], log(Vec::new(), 226));
            assert_eq!(integrity.newest_log(&ids), Some(newest));
        }
    }
}
