//! A restored backup has everything that clients knew of before its recovery point, at its offset.
//!
//! Unless it says that a partition is behind, it is also consistent: no transaction is there in
//! part, a group's offset agrees with its output, and no offset lies beyond its log. It serves
//! nothing that the leader had deleted or compacted away by then.

use std::collections::{BTreeMap, BTreeSet};

use control_api::ids::LeaderEpoch;
use control_api::share::PartitionId;
use dataplane::broker::restore::Snapshot;

use super::transactions::Stored;
use crate::cluster::by_id::Place;
use crate::cluster::client::Produced;
use crate::cluster::committed::Committed;
use crate::cluster::coverage::Effect;
use crate::cluster::keyed::Label;
use crate::cluster::stored;
use crate::cluster::transactional::calls::GROUP;
use crate::cluster::transactional::{RecordId, is_marker};
use crate::cluster::workload::Work;

/// Since when clients have known what, by their own clock.
#[derive(Default)]
pub struct Timeline {
    ends: BTreeMap<Place, Vec<KnownEnd>>,
    commits: BTreeMap<usize, i64>,
    erasures: BTreeMap<Place, Vec<(i64, Erasure)>>,
}

/// What a leader no longer serves.
#[derive(Clone, Copy, PartialEq)]
struct Erasure {
    leader_epoch: LeaderEpoch,
    start: i64,
    /// Each key occurs once below this offset.
    cleaned: i64,
}

impl Erasure {
    fn of(work: &Work, place: &Place) -> Option<Erasure> {
        let control = work.control.borrow();
        let topic = control.image().topics.get(&place.id)?;
        let leader = topic.partitions.get(place.partition as usize)?.leader?;
        let replica = stored::replica_in(&work.processes, leader, place)?;
        // The local log of a tiered partition starts later, and counts as cleaned up to there.
        let cleaned = Some(replica.log().cleaner().cleaned());
        let cleaned = cleaned.filter(|it| *it > replica.log_start());
        replica.leads().then(|| Erasure {
            leader_epoch: replica.epoch(),
            start: replica.earliest_offset().0,
            cleaned: cleaned.map_or(0, |it| it.0),
        })
    }

    fn check(self, place: &Place, log: &RestoredLog) {
        let start = log.committed.start;
        assert!(
            start >= self.start || log.uncommitted.is_empty(),
            "the restore of {place} starts at {start}, but its source started at {}",
            self.start
        );
        let mut offsets = BTreeMap::new();
        let records = log.uncommitted.iter();
        for record in records.filter(|it| (start..self.cleaned).contains(&it.offset)) {
            let label = Label::parse(&record.value);
            let earlier = label.and_then(|it| offsets.insert(it.key, record.offset));
            assert_eq!(
                earlier, None,
                "the restore of {place} has a record that was removed in favour of {}",
                record.offset
            );
        }
    }
}

struct KnownEnd {
    since_ms: i64,
    end: i64,
    counts_from: i32,
}

/// What a restored cluster serves.
pub struct Restore {
    pub snapshot: Snapshot,
    pub logs: BTreeMap<Place, RestoredLog>,
    /// The committed offset of the consume-transform-produce loop.
    pub position: i64,
}

pub struct RestoredLog {
    pub uncommitted: Vec<Produced>,
    pub committed: Committed,
}

/// The offset and the value at the end of each partition in the previous restore.
#[derive(Default)]
pub struct LastRecords(BTreeMap<Place, (i64, Vec<u8>)>);

impl LastRecords {
    /// A record that the backup has had stays in it, also if its leader loses it.
    pub fn check(&mut self, work: &Work, restore: &Restore) {
        let backup = restore.snapshot.backup().unwrap_or_default();
        let lost = restore.snapshot.partitions_with_lost_copies();
        for (place, log) in &restore.logs {
            let id = id_of(place);
            let Some(copy) = backup.get(&id).filter(|it| it.behind_since_ms.is_none()) else {
                continue;
            };
            if let Some((offset, value)) = self.0.remove(place) {
                let found = log.uncommitted.iter().find(|it| it.offset == offset);
                let is_kept = offset < copy.offsets.end && found.is_none_or(|it| it.value == value);
                // The copies of a deleted topic remain only in the history.
                let began_anew = work.undeleted.borrow().contains(&place.id);
                assert!(
                    is_kept || lost.contains(&id) || began_anew && !work.is_intact(place),
                    "the backup has given up offset {offset} of {place}"
                );
            }
            let last = log
                .uncommitted
                .iter()
                .rfind(|it| copy.offsets.contains(&it.offset));
            self.0
                .extend(last.map(|it| (place.clone(), (it.offset, it.value.clone()))));
        }
    }
}

impl Timeline {
    pub fn note(&mut self, work: &Work, now_ms: i64) {
        for place in work.records.places() {
            let known = KnownEnd {
                since_ms: now_ms,
                end: work.records.end(&place),
                counts_from: work.records.counts_from(&place),
            };
            if let Some(erasure) = Erasure::of(work, &place) {
                let erasures = self.erasures.entry(place.clone()).or_default();
                if erasures.last().is_none_or(|it| it.1 != erasure) {
                    erasures.push((now_ms, erasure));
                }
            }
            let ends = self.ends.entry(place).or_default();
            let is_same =
                |it: &KnownEnd| it.end == known.end && it.counts_from == known.counts_from;
            if !ends.last().is_some_and(is_same) {
                ends.push(known);
            }
        }
        for number in work.transactions.committed() {
            self.commits.entry(number).or_insert(now_ms);
        }
    }

    /// Only the leader of the cut counts, because replicas clean and expire at different times.
    fn erasure_before(&self, place: &Place, epoch: LeaderEpoch, before_ms: i64) -> Option<Erasure> {
        let erasures = self.erasures.get(place)?;
        let (_, last) = erasures.iter().rfind(|it| it.0 < before_ms)?;
        (last.leader_epoch == epoch).then_some(*last)
    }

    /// What an unclean election has given up does not count.
    fn end_before(&self, work: &Work, place: &Place, before_ms: i64) -> i64 {
        let ends = self.ends.get(place).into_iter().flatten();
        let last = ends.take_while(|it| it.since_ms < before_ms).last();
        let valid = last.filter(|it| it.counts_from == work.records.counts_from(place));
        valid.map_or(0, |it| it.end)
    }
}

fn id_of(place: &Place) -> PartitionId {
    (place.id, place.partition as u32)
}

impl Restore {
    /// By the clock of the broker that took the cut. 0 if there is none.
    pub fn recovery_point_ms(&self) -> i64 {
        self.snapshot.recovery_point_ms().unwrap_or(0)
    }

    /// `work` is as it was when the bucket was copied, at `now_ms`.
    pub fn check(&self, work: &Work, timeline: &Timeline, now_ms: i64) {
        let before_ms = self.recovery_point_ms() - work.records.clock_ahead_ms();
        let model = work.records.clone();
        let coverage = &work.records.coverage;
        for place in model.places() {
            let promised = timeline.end_before(work, &place, before_ms);
            let end = self.end(id_of(&place));
            assert!(
                end >= promised || self.may_be_deleted(work, &place),
                "the restore of {place} ends at {end}, but at {promised} before the recovery point"
            );
            let Some(log) = self.logs.get(&place) else {
                continue;
            };
            let topic = &self.snapshot.image.topics[&place.id];
            let epoch = topic.partitions[place.partition as usize].leader_epoch;
            if let Some(erasure) = timeline.erasure_before(&place, epoch, before_ms) {
                erasure.check(&place, log);
            }
            let own = log.uncommitted.partition_point(|it| it.offset < end);
            let (found, added) = log.uncommitted.split_at(own);
            assert!(
                log.committed.end == end + added.len() as i64
                    && added.iter().all(|it| is_marker(&it.value)),
                "the restore of {place} ends at {}, not at {end}",
                log.committed.end
            );
            coverage.add(Effect::RestoreWroteMarker, added.len() as u64);
            if self.is_comparable(work, &place) {
                model.check_restored(&place, log.committed.start..end, found, now_ms);
                coverage.add(Effect::RestoredRecordCompared, found.len() as u64);
            }
        }
        self.check_transactions(work, timeline, before_ms);
        if self.is_consistent() {
            self.check_offsets(work);
        } else {
            coverage.count(Effect::PartitionBehindCut);
        }
    }

    /// Whether the topic was deleted at the cut that this partition is restored to.
    fn may_be_deleted(&self, work: &Work, place: &Place) -> bool {
        let copies = self.snapshot.backup().unwrap_or_default();
        let is_behind = (copies.get(&id_of(place))).is_some_and(|it| it.behind_since_ms.is_some());
        self.snapshot.image.deleted_topics.is_retained(place.id)
            || is_behind && work.undeleted.borrow().contains(&place.id)
    }

    /// Without the markers that the restore adds.
    fn end(&self, id: PartitionId) -> i64 {
        let state = self.snapshot.image.replica_state(id.0, id.1);
        let remote_end = state.and_then(|it| it.remote).map(|it| it.end());
        let backup_end = self.snapshot.backup_ends().get(&id).copied();
        remote_end.max(backup_end).unwrap_or(0)
    }

    fn is_consistent(&self) -> bool {
        let partitions = self.snapshot.backup();
        partitions.is_some_and(|it| it.values().all(|it| it.behind_since_ms.is_none()))
    }

    /// Whether the model describes this log: the copy is from after the last unclean election.
    fn is_comparable(&self, work: &Work, place: &Place) -> bool {
        let backed_up = &self.snapshot.backup().unwrap()[&id_of(place)];
        let record = &self.snapshot.image.topics[&place.id].partitions[place.partition as usize];
        match backed_up.behind_since_ms {
            None => work.records.counts_from(place) <= record.leader_epoch.0,
            Some(since_ms) => since_ms > 0 && work.is_intact(place),
        }
    }

    fn check_transactions(&self, work: &Work, timeline: &Timeline, before_ms: i64) {
        let intact = self.logs.iter().filter(|(place, _)| work.is_intact(place));
        let records = intact.flat_map(|(_, log)| log.committed.records.values());
        let delivered = records.filter_map(|it| RecordId::parse(it.value.as_ref()?));
        let visible = BTreeSet::from_iter(delivered.map(|it| it.transaction));
        let is_consistent = self.is_consistent();
        for (number, it) in work.transactions.summaries().iter().enumerate() {
            let is_visible = visible.contains(&number);
            assert!(
                it.may_be_committed || !is_visible,
                "the restore has committed transaction {number}, which was not"
            );
            let has_offset = it.input.as_ref().is_some_and(|it| it.end <= self.position);
            let is_promised = (timeline.commits.get(&number)).is_some_and(|ms| *ms < before_ms);
            if !(is_promised || is_consistent && (is_visible || has_offset && it.is_committed)) {
                continue;
            }
            assert!(
                has_offset || it.input.is_none(),
                "the restore has the output of transaction {number} without its offset"
            );
            for record in it.records.iter().filter(|it| work.is_intact(&it.place)) {
                assert!(
                    self.has(work, record) || self.may_be_deleted(work, &record.place),
                    "the restore lacks {:?} at {}@{}; before the recovery point: {is_promised}",
                    record.id,
                    record.place,
                    record.offset
                );
            }
            (work.records.coverage).count(Effect::RestoredTransactionCompared);
        }
    }

    /// Whether a `read_committed` consumer gets the record, or the one that has replaced it.
    fn has(&self, work: &Work, record: &Stored) -> bool {
        let Some(log) = self.logs.get(&record.place) else {
            return false;
        };
        let is_compacted = work.records.may_be_compacted(&record.place);
        let key_of = |id| work.transactions.key_of(id);
        let later = log.committed.records.range(record.offset..);
        let mut later = later.filter_map(|(_, it)| RecordId::parse(it.value.as_ref()?));
        let is_stored = log.uncommitted.iter().any(|it| it.offset == record.offset);
        match is_stored {
            true => later.next() == Some(record.id),
            false if record.offset < log.committed.start => true,
            false => is_compacted && later.any(|it| key_of(it) == key_of(record.id)),
        }
    }

    /// As they are stored, because a restore lowers those that lie beyond their logs.
    fn check_offsets(&self, work: &Work) {
        let check = |group: &str, id, offset: i64| {
            let place = self.logs.keys().find(|it| id_of(it) == id);
            let is_judged = |it: &Place| group == GROUP || work.is_intact(it);
            assert!(
                offset <= self.end(id) || !place.is_some_and(is_judged),
                "group {group} is at {offset}, beyond the restored log of {id:?}"
            );
        };
        for page in &self.snapshot.offsets {
            // The other groups commit offsets that they have not read.
            for (group, offsets) in page.offsets.0.iter().filter(|it| it.0 == GROUP) {
                for it in offsets {
                    check(group, (it.topic, it.partition), it.offset);
                }
            }
            for (group, starts) in &page.share_starts {
                for it in starts {
                    check(group, it.partition, it.start);
                }
            }
        }
    }
}
