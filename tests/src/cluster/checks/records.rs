//! Nothing acknowledged is lost or doubled, order holds in each partition, no offset is acknowledged twice, whichever process did it, and
//! what a consumer has seen at an offset stays there, as far as it was told that the partition goes.
//!
//! A record says who produced it and as which of his: `producer:number:...`. Producers are idempotent and number what they send, so in a
//! partition the numbers of each grow. Where a topic allows it, an unclean election gives up what was known of a partition: only what
//! leaders say in that epoch or later counts from then on. A record before the log start is not lost if `log_start.rs` justifies that,
//! nor is one that compaction has removed if `table.rs` does. Transactional records and markers count like any other, except that
//! `transactions.rs` judges their compaction.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

use control_api::ids::{BrokerId, TopicId};
use control_api::image::TopicRecord;

use super::log_start::{DeletedRecord, Deletion, LogStart};
use super::table::Table;
use crate::cluster::by_id::Place;
use crate::cluster::client::Produced;
use crate::cluster::coverage::Coverage;
use crate::cluster::customer::Leader;
use crate::cluster::keyed::Label;
use crate::cluster::transactional::{is_marker, is_transactional};

/// What clients were told, by topic. One that is to be deleted goes before anybody is asked to.
#[derive(Clone, Default)]
pub struct Records {
    topics: RefCell<BTreeMap<TopicId, Topic>>,
    /// Names that topics have ever had.
    names: RefCell<BTreeSet<Rc<str>>>,
    acknowledged: Cell<usize>,
    /// The most that any broker's clock has been ahead of the clients'.
    clock_ahead_ms: Cell<i64>,
    /// The most that any has been behind.
    clock_behind_ms: Cell<i64>,
    pub coverage: Coverage,
}

#[derive(Clone)]
struct Topic {
    name: Rc<str>,
    /// None had its name before.
    is_first: bool,
    partitions: Vec<Partition>,
}

#[derive(Clone, Default)]
struct Partition {
    /// What there is, by offset.
    known: BTreeMap<i64, Known>,
    /// Somebody was told that it reaches up to here.
    end: i64,
    may_lose: bool,
    /// The leader epoch of the last unclean election; 0 if there was none.
    counts_from: i32,
    log_start: LogStart,
    /// If its records have keys.
    table: Option<Table>,
}

#[derive(Clone)]
struct Known {
    value: Vec<u8>,
    is_acknowledged: bool,
    /// The leader that appended it, if it is the one that acknowledged it.
    leader: Option<BrokerId>,
    /// Its timestamp is no earlier than this.
    created_ms: Option<i64>,
    /// It is known to have been appended after the last unclean election.
    is_new: bool,
}

/// How a producer came to send a batch.
#[derive(Clone, Copy)]
pub struct Attempt {
    /// No broker was asked to append it before, so the one that acknowledges it appended it.
    pub is_first: bool,
    /// When its records were made.
    pub created_ms: i64,
}

impl Records {
    pub fn add_topic(&self, record: &TopicRecord) {
        let config = record.configs.get("unclean.leader.election.enable");
        let may_lose = config.is_some_and(|value| value == "true");
        let partition = |_| Partition {
            may_lose,
            log_start: LogStart::new(record),
            table: Table::new(record),
            ..Partition::default()
        };
        let name: Rc<str> = record.name.as_str().into();
        let topic = Topic {
            is_first: self.names.borrow_mut().insert(name.clone()),
            name,
            partitions: record.partitions.iter().map(partition).collect(),
        };
        self.topics.borrow_mut().insert(record.id, topic);
    }

    pub fn remove_topic(&self, id: TopicId) {
        self.topics.borrow_mut().remove(&id);
    }

    /// All partitions of all topics.
    pub fn places(&self) -> Vec<Place> {
        let topics = self.topics.borrow();
        let places = topics.iter().flat_map(|(id, topic)| {
            (0..topic.partitions.len() as i32).map(|partition| Place {
                id: *id,
                topic: topic.name.clone(),
                partition,
            })
        });
        places.collect()
    }

    /// Whether the topic's name can mean no other, not even to a broker that is behind.
    pub fn is_first(&self, place: &Place) -> bool {
        let topics = self.topics.borrow();
        topics.get(&place.id).is_some_and(|topic| topic.is_first)
    }

    pub fn has(&self, place: &Place) -> bool {
        self.topics.borrow().contains_key(&place.id)
    }

    /// All that ever were.
    pub fn acknowledged(&self) -> usize {
        self.acknowledged.get()
    }

    /// How far the partition goes at least.
    pub fn end(&self, place: &Place) -> i64 {
        self.with(place, |partition| partition.end).unwrap_or(0)
    }

    /// Whether an unclean election may take what is known.
    pub fn may_lose(&self, place: &Place) -> bool {
        self.with(place, |it| it.may_lose).unwrap_or(false)
    }

    /// The first leader epoch whose word counts.
    pub fn counts_from(&self, place: &Place) -> i32 {
        self.with(place, |it| it.counts_from).unwrap_or(0)
    }

    /// Runs an operator's unclean election, which may lose records whatever the topic's configuration says.
    pub fn allowing_loss<R>(&self, place: &Place, elect: impl FnOnce() -> R) -> R {
        let before = self.with(place, |it| std::mem::replace(&mut it.may_lose, true));
        let result = elect();
        self.with(place, |it| it.may_lose = before == Some(true));
        result
    }

    /// What the checks know of a partition's log start; `None` if its topic is gone.
    pub fn log_start<R>(&self, place: &Place, work: impl FnOnce(&mut LogStart) -> R) -> Option<R> {
        self.with(place, |it| work(&mut it.log_start))
    }

    pub fn log_start_may_move(&self, place: &Place) -> bool {
        self.log_start(place, |it| it.may_move() || it.lost_before() > 0) == Some(true)
    }

    pub fn log_start_may_regress(&self, place: &Place) {
        self.log_start(place, LogStart::allow_regress);
    }

    pub fn note_clock(&self, ahead_ms: i64) {
        self.clock_ahead_ms
            .set(self.clock_ahead_ms.get().max(ahead_ms));
        self.clock_behind_ms
            .set(self.clock_behind_ms.get().max(-ahead_ms));
    }

    pub fn clock_ahead_ms(&self) -> i64 {
        self.clock_ahead_ms.get()
    }

    /// The furthest that a broker's clock can have jumped.
    pub fn clock_spread_ms(&self) -> i64 {
        self.clock_ahead_ms.get() + self.clock_behind_ms.get()
    }

    /// The model of a partition; `None` if its records have no keys, or its topic is gone.
    pub fn table<R>(&self, place: &Place, work: impl FnOnce(&mut Table) -> R) -> Option<R> {
        self.with(place, |it| it.table.as_mut().map(work))?
    }

    pub fn is_keyed(&self, place: &Place) -> bool {
        self.table(place, |_| ()).is_some()
    }

    /// Whether its `cleanup.policy` has ever included `compact`.
    pub fn may_be_compacted(&self, place: &Place) -> bool {
        self.table(place, |it| it.may_compact()) == Some(true)
    }

    /// A leader said where the log starts, in response to a request that was sent after `deleted` was acknowledged.
    pub fn hear_start(
        &self,
        place: &Place,
        leader: Leader,
        start: i64,
        deleted: Deletion,
        now_ms: i64,
    ) {
        let Some(still) = self.log_start(place, |it| it.acknowledged()) else {
            return;
        };
        if leader.epoch < self.counts_from(place) {
            return;
        }
        assert!(
            start >= deleted.before.min(still.before) || leader.epoch < deleted.leader_epoch,
            "{place} starts at {start} after {deleted:?}: {leader:?}"
        );
        self.check_log_start(place, start, now_ms);
    }

    /// Every known record before this log start was allowed to go.
    pub fn check_log_start(&self, place: &Place, start: i64, now_ms: i64) {
        let cleaner_ms = now_ms + self.clock_spread_ms();
        let now_ms = now_ms + self.clock_ahead_ms.get();
        self.with(place, |partition| {
            let table = partition.table.as_ref();
            let may_move = partition.log_start.may_move() && table.is_none_or(Table::may_delete);
            assert!(
                start <= partition.log_start.lost_before() || may_move,
                "{place} starts at {start}"
            );
            let verified = partition.log_start.verified().min(start);
            for (&offset, known) in partition.known.range(verified..start) {
                let record = DeletedRecord {
                    offset,
                    value_bytes: known.value.len(),
                    age_ms: known.created_ms.map(|created_ms| now_ms - created_ms),
                    is_new: known.is_new,
                };
                match partition.log_start.justify(&record) {
                    Ok(rule) => rule.into_iter().for_each(|it| self.coverage.count(it)),
                    // A removed record does not keep its segment from expiring.
                    Err(_) if table.is_some_and(|it| it.may_be_removed(offset, cleaner_ms)) => {}
                    Err(why) => panic!("{place} starts at {start}, so {offset} is lost: {why}"),
                }
            }
        });
    }

    pub fn elected_outside_isr(&self, topic: TopicId, partition: u32) {
        if let Some(topic) = self.topics.borrow_mut().get_mut(&topic) {
            let log_start = &mut topic.partitions[partition as usize].log_start;
            log_start.note_leader_outside_isr();
        }
    }

    /// A replica was elected in this epoch that may lack anything. True if the topic allows that.
    pub fn give_up(&self, topic: TopicId, partition: u32, leader_epoch: i32) -> bool {
        let mut topics = self.topics.borrow_mut();
        let topic = topics.get_mut(&topic);
        let partition = topic.and_then(|topic| topic.partitions.get_mut(partition as usize));
        // Of a topic that is not known yet, or not any more, nobody was told anything.
        partition.is_none_or(|partition| {
            if partition.may_lose {
                partition.known.clear();
                partition.end = 0;
                partition.log_start.note_unclean_election();
                (partition.table.iter_mut()).for_each(Table::note_unclean_election);
                partition.counts_from = leader_epoch;
            }
            partition.may_lose
        })
    }

    pub fn acknowledge(
        &self,
        place: &Place,
        leader: Leader,
        offset: i64,
        value: &[u8],
        attempt: Attempt,
    ) {
        self.acknowledged.set(self.acknowledged.get() + 1);
        self.with_word_of(place, leader, |partition| {
            let known = partition.know(place, offset, value, attempt.is_first);
            let before = std::mem::replace(&mut known.is_acknowledged, true);
            assert!(!before, "{place}@{offset} was acknowledged twice");
            known.leader = attempt.is_first.then_some(leader.broker);
            known.created_ms = Some(attempt.created_ms);
            if let Some(table) = partition
                .table
                .as_mut()
                .filter(|_| !is_transactional(value))
            {
                table.note_acknowledged(offset, attempt.created_ms);
            }
        });
    }

    /// A leader gave these to a consumer.
    pub fn see(&self, place: &Place, leader: Leader, records: &[Produced]) {
        self.with_word_of(place, leader, |partition| {
            for record in records {
                let is_new = record.leader_epoch >= partition.counts_from;
                partition.know(place, record.offset, &record.value, is_new);
            }
        });
    }

    /// A leader gave a consumer only `found` of these offsets.
    pub fn check_gaps(
        &self,
        place: &Place,
        leader: Leader,
        offsets: Range<i64>,
        found: &[Produced],
        now_ms: i64,
    ) {
        let now_ms = now_ms + self.clock_spread_ms();
        let checked = self.table(place, |it| it.check_gaps(offsets.clone(), found, now_ms));
        // Nobody knows any more whether a deleted topic was compacted, but its records tell.
        let has_key =
            |it: &Produced| Label::parse(&it.value).is_some() || is_transactional(&it.value);
        let may_have_keys = !self.has(place) && found.iter().all(has_key);
        match checked {
            Some(result) => assert_eq!(result, Ok(()), "{place}: {leader:?}"),
            None => assert!(
                may_have_keys || found.iter().map(|it| it.offset).eq(offsets),
                "a gap in {place}: {leader:?}"
            ),
        }
    }

    /// `found` is what a replica of a partition with keys holds of these committed offsets, all at one moment.
    pub fn check_replica(
        &self,
        place: &Place,
        broker: BrokerId,
        offsets: Range<i64>,
        found: &[Produced],
        now_ms: i64,
    ) {
        let now_ms = now_ms + self.clock_spread_ms();
        self.with(place, |partition| {
            for Produced { offset, value, .. } in found {
                let known = partition.known.get(offset);
                assert!(
                    known.is_none_or(|known| known.value == *value),
                    "{place}@{offset} is another record on broker {broker}"
                );
            }
            let table = partition.table.as_ref().unwrap();
            let checked = table.check_replay(offsets.clone(), found);
            let checked = checked.and_then(|()| table.check_gaps(offsets, found, now_ms));
            assert_eq!(checked, Ok(()), "{place} on broker {broker}");
        });
    }

    /// A consumer that has seen the partition up to `seen` was told by a leader that it ends here.
    pub fn hear_end(&self, place: &Place, leader: Leader, seen: i64, end: i64) {
        self.with_word_of(place, leader, |partition| {
            assert!(
                end >= seen,
                "{place} ends at {end} for a consumer that has seen it up to {seen}: {leader:?}"
            );
            partition.end = partition.end.max(end);
        });
    }

    /// A consumer that has seen the partition up to there was told by a leader that there is no such offset.
    pub fn miss(&self, place: &Place, leader: Leader, seen: i64) {
        self.with_word_of(place, leader, |_| {
            panic!("{place} does not reach {seen} any more: {leader:?}")
        });
    }

    /// What a partition holds from its log start on, up to where it was known to go at least.
    pub fn check_all(&self, place: &Place, start: i64, found: &[Produced]) {
        self.with(place, |partition| partition.check_all(place, start, found));
    }

    /// `found` is what a restore has of these offsets. It forgets the later ones, so use a clone.
    pub fn check_restored(
        &self,
        place: &Place,
        offsets: Range<i64>,
        found: &[Produced],
        now_ms: i64,
    ) {
        self.check_log_start(place, offsets.start, now_ms);
        let now_ms = now_ms + self.clock_spread_ms();
        self.with(place, |partition| {
            for Produced { offset, value, .. } in found {
                let known = partition.known.get(offset);
                assert!(
                    known.is_none_or(|known| known.value == *value),
                    "{place}@{offset} is another record after the restore"
                );
            }
            partition.check_all(place, offsets.start, found);
            let Some(table) = &mut partition.table else {
                let is_whole = found.iter().map(|it| it.offset).eq(offsets.clone());
                return assert!(
                    is_whole,
                    "the restore lacks records of {place} in {offsets:?}"
                );
            };
            table.truncate(offsets.end);
            let keyed = found.iter().filter(|it| !is_transactional(&it.value));
            let checked = table.check_replay(offsets.clone(), &Vec::from_iter(keyed.cloned()));
            let checked = checked.and_then(|()| table.check_gaps(offsets, found, now_ms));
            assert_eq!(checked, Ok(()), "{place} after the restore");
        });
    }

    /// Unless it was said before everything was given up.
    fn with_word_of(&self, place: &Place, leader: Leader, work: impl FnOnce(&mut Partition)) {
        self.with(place, |partition| {
            if leader.epoch >= partition.counts_from {
                work(partition);
            }
        });
    }

    fn with<R>(&self, place: &Place, work: impl FnOnce(&mut Partition) -> R) -> Option<R> {
        let mut topics = self.topics.borrow_mut();
        let topic = topics.get_mut(&place.id)?;
        Some(work(&mut topic.partitions[place.partition as usize]))
    }
}

impl Partition {
    fn know(&mut self, place: &Place, offset: i64, value: &[u8], is_new: bool) -> &mut Known {
        self.end = self.end.max(offset + 1);
        let new = || Known {
            value: value.to_vec(),
            is_acknowledged: false,
            leader: None,
            created_ms: None,
            is_new: false,
        };
        let known = self.known.entry(offset).or_insert_with(new);
        assert!(
            known.value == value,
            "{place}@{offset} was another record before"
        );
        known.is_new |= is_new;
        if let Some(table) = self.table.as_mut().filter(|_| !is_transactional(value)) {
            table.note_stored(offset, value, is_new);
        }
        known
    }

    fn check_all(&self, place: &Place, start: i64, found: &[Produced]) {
        let mut numbers: BTreeMap<&[u8], u64> = BTreeMap::new();
        let mut leaders: BTreeMap<i32, BrokerId> = BTreeMap::new();
        let may_have_gaps = self.table.as_ref().is_some_and(Table::may_compact);
        for (expected, record) in (start..).zip(found) {
            let offset = record.offset;
            assert!(offset == expected || may_have_gaps, "a gap in {place}");
            if is_marker(&record.value) {
                continue;
            }
            let (producer, number) = author(&record.value);
            let last = numbers.insert(producer, number);
            // What was sent to a log that was given up may have been sent again, and that log may be back.
            assert!(
                last.is_none_or(|last| last < number) || self.counts_from > 0,
                "{place}@{offset} is number {number} of a producer, after {last:?}"
            );
            let known = self.known.get(&offset);
            if let Some(leader) = known.and_then(|known| known.leader) {
                let epoch = record.leader_epoch;
                let first = *leaders.entry(epoch).or_insert(leader);
                assert!(
                    first == leader,
                    "{place}: brokers {first} and {leader} acknowledged in epoch {epoch}"
                );
            }
        }
    }
}

/// Who produced a record, and as which of his.
fn author(value: &[u8]) -> (&[u8], u64) {
    let mut parts = value.splitn(3, |byte| *byte == b':');
    let producer = parts.next().unwrap();
    let number = std::str::from_utf8(parts.next().unwrap()).unwrap();
    (producer, number.parse().unwrap())
}
