//! Elections below feature level 10, by which old Raft entries replay. `recovery` replaces them.
//!
//! ```text
//!  ISR       its members that are available; if there are none, those that are live; if there are none, unchanged
//!  leader    the current one, if it is a live member; else the first available member; else the first available eligible replica;
//!            else the replica whose log contains all others; else, in an unclean election, the one with the newest records
//! ```

use super::Change;
use super::availability::{is_available, is_live, may_lead};
use super::integrity::PartitionIntegrity;
use super::unpublished::{Partition, has_enough};
use control_api::ids::{BrokerId, LeaderEpoch, PartitionEpoch, TopicId};
use control_api::image::{MetadataImage, PartitionRecord};
use control_api::replica_health::{LogPosition, LogSummary};

/// What becomes of a partition, whose epoch is raised. `unclean` lists the replicas that may be elected although they are not in sync.
pub(super) fn settled(
    change: &mut Change,
    topic: TopicId,
    partition: Partition,
    unclean: &[BrokerId],
) -> Partition {
    let (image, elections) = (&*change.image, &mut *change.elections);
    let ready = |id: &BrokerId| may_lead(image, &partition, *id);
    let Partition {
        record,
        reserve,
        integrity,
        ..
    } = &partition;
    let writes = |id: &BrokerId| ready(id) && !integrity.condition(*id).stalled;
    let in_sync = remaining(image, &record.in_sync, writes, ready);
    let mut complete: Vec<BrokerId> = partition.complete().collect();
    let first = |of: &dyn Fn(&BrokerId) -> bool| record.replicas.iter().copied().find(of);
    let stays = record.leader;
    let stays = stays.filter(|id| is_live(image, *id) && in_sync.contains(id));
    let sound = stays.filter(|id| !reserve.failed.contains(id));
    let is_intact = |id: &BrokerId| !integrity.condition(*id).corrupt;
    let member = |id: &BrokerId| in_sync.contains(id) && ready(id);
    let leader = (sound.filter(is_intact))
        .or_else(|| first(&|id| member(id) && is_intact(id)))
        .or(sound)
        .or_else(|| first(&member));
    let longest = || integrity.longest_log(&record.replicas, ready);
    let mut is_forced = false;
    let (leader, in_sync, count) = if leader.is_some() {
        (leader, in_sync, &mut elections.in_sync)
    } else if let Some(eligible) = first(&|id| complete.contains(id) && ready(id)) {
        (Some(eligible), vec![eligible], &mut elections.eligible)
    } else if let Some(longest) = complete.is_empty().then(longest).flatten() {
        // Records that no replica holds any more may be lost, so operators see it counted.
        (Some(longest), vec![longest], &mut elections.unclean)
    } else if let Some(forced) = unclean_leader(image, &partition, unclean) {
        // Only the new leader's log counts.
        complete.clear();
        is_forced = true;
        (Some(forced), vec![forced], &mut elections.unclean)
    } else {
        // If anybody, one whose log has failed: it tells clients so.
        let failed = || first(&|id| in_sync.contains(id) && is_available(image, *id));
        (stays.or_else(failed), in_sync, &mut elections.in_sync)
    };
    let elected = leader != record.leader;
    *count += u64::from(elected && leader.is_some());
    let settled = PartitionRecord {
        leader,
        in_sync,
        leader_epoch: LeaderEpoch(record.leader_epoch.0 + i32::from(elected)),
        partition_epoch: PartitionEpoch(record.partition_epoch.0 + 1),
        replicas: record.replicas.clone(),
    };
    let mut reserve = reserve.clone();
    reserve.failed.retain(|id| settled.replicas.contains(id));
    let emptied = &mut reserve.emptied;
    emptied.retain(|id| settled.replicas.contains(id) && !settled.in_sync.contains(id));
    reserve.eligible = settled.replicas.clone();
    let enough = has_enough(image, topic, &settled, &partition.adding);
    reserve.eligible.retain(|id| {
        let waits = complete.contains(id) && !settled.in_sync.contains(id);
        !enough && waits && !reserve.failed.contains(id)
    });
    let mut integrity = integrity.clone();
    integrity.follow(&settled, enough || is_forced);
    if is_forced && change.rules.tracks_integrity {
        integrity.unclean_epoch = Some(settled.leader_epoch);
    }
    Partition {
        final_log: None,
        record: settled,
        reserve,
        integrity,
        recovery: partition.recovery,
        adding: partition.adding,
    }
}

/// The live replica with the newest records if that is known; otherwise the first one, preferably not one that has lost records.
fn unclean_leader(
    image: &MetadataImage,
    partition: &Partition,
    candidates: &[BrokerId],
) -> Option<BrokerId> {
    let replicas = candidates.iter().copied();
    let ready: Vec<_> = replicas
        .filter(|id| may_lead(image, partition, *id))
        .collect();
    let kept_its_log = |id: &&BrokerId| !partition.reserve.emptied.contains(id);
    let first = ready.iter().find(kept_its_log).or(ready.first()).copied();
    // A replica that has not reported may have any log. One that has must not be preferred to a newer one.
    let mut compared = ready;
    compared.retain(|id| Some(*id) == first || partition.integrity.logs.contains_key(id));
    // The other replicas would delete the records that the winner has lost at its start.
    if first.is_some_and(|id| kept_its_log(&&id)) {
        let logs = &partition.integrity.logs;
        compared.retain(|id| logs.get(id).is_none_or(|log| !log.lacks_prefix));
    }
    partition.integrity.newest_log(&compared).or(first)
}

fn remaining(
    image: &MetadataImage,
    in_sync: &[BrokerId],
    writes: impl Fn(&BrokerId) -> bool,
    ready: impl Fn(&BrokerId) -> bool,
) -> Vec<BrokerId> {
    let those = |stays: &dyn Fn(&BrokerId) -> bool| {
        let members = in_sync.iter().copied();
        let left: Vec<_> = members.filter(stays).collect();
        (!left.is_empty()).then_some(left)
    };
    let left = those(&writes).or_else(|| those(&ready));
    let left = left.or_else(|| those(&|id| is_live(image, *id)));
    left.unwrap_or_else(|| in_sync.to_vec())
}

impl PartitionIntegrity {
    /// The replica whose log contains every other replica's log and everything known to be committed. Electing it loses no record that a
    /// replica still holds, except those that an unclean election gave up. There is none until all replicas have reported, or while a
    /// complete disk may return.
    fn longest_log(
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
    fn newest_log(&self, candidates: &[BrokerId]) -> Option<BrokerId> {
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
