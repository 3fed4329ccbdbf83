//! A transaction is atomic: all of its records and offsets take effect or none, and which it is agrees with what its producer was told.
//!
//! Clients report evidence for either outcome, and evidence for both fails the history:
//!
//! | Evidence of a commit | Evidence of an abort |
//! |---|---|
//! | EndTxn(commit) succeeded | EndTxn(commit) failed with a definite error |
//! | A `read_committed` consumer got a record | Such a consumer passed an acknowledged record without getting it |
//! | OffsetFetch returned its offset | The last stable offset passed a record before the producer asked to commit |
//!
//! Evidence of a commit also fails unless the producer asked for one before it was fenced. Clients report nothing about a partition
//! after an unclean election, which may lose records and markers. Transactions need not be serializable.
//!
//! A restore of the controllers may abort an earlier transaction only in a partition for which a
//! loss was recorded before.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use control_api::ids::BrokerId;
use control_api::transactions::PartitionId;

use crate::cluster::by_id::Place;
use crate::cluster::transactional::RecordId;
use crate::cluster::transactional::consumer::CommittedRead;

/// What a producer was told about its commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Committed,
    Refused,
}

/// What clients know of one transaction.
pub struct Summary {
    pub is_committed: bool,
    pub may_be_committed: bool,
    pub input: Option<Range<i64>>,
    /// The records whose offsets are known.
    pub records: Vec<Stored>,
}

pub struct Stored {
    pub id: RecordId,
    pub place: Place,
    pub offset: i64,
}

#[derive(Default)]
pub struct Transactions(RefCell<Model>);

#[derive(Default)]
struct Model {
    transactions: Vec<Transaction>,
    /// The records whose offsets are known.
    stored: BTreeMap<Place, BTreeMap<i64, RecordId>>,
    /// Records that a replica of a compacted partition no longer had.
    removed: BTreeSet<RecordId>,
    /// The committed transactions that consumed input, by their first input offset.
    consumers: BTreeMap<i64, usize>,
    /// The end of the input that committed transactions have consumed.
    position: i64,
    /// The transactions below this number began before a restore of the controllers.
    restored_from: usize,
    restores: usize,
    /// The same for a restore that lost committed offsets.
    offsets_from: usize,
    /// The partitions with a reported loss, each with `restored_from` at that time.
    reported: BTreeMap<PartitionId, usize>,
}

#[derive(Default)]
struct Transaction {
    records: Vec<Record>,
    input: Option<Range<i64>>,
    may_commit: bool,
    told: Option<Outcome>,
    /// The first evidence of each outcome, other than what the producer was told.
    visible: Option<String>,
    hidden: Option<String>,
}

struct Record {
    place: Place,
    key: u64,
    offset: Option<i64>,
}

impl Transactions {
    /// Returns the number of a new transaction.
    pub fn begin(&self) -> usize {
        let transactions = &mut self.0.borrow_mut().transactions;
        transactions.push(Transaction::default());
        transactions.len() - 1
    }

    pub fn note_sent(&self, transaction: usize, place: &Place, key: u64) -> RecordId {
        let records = &mut self.0.borrow_mut().transactions[transaction].records;
        let index = records.len();
        records.push(Record {
            place: place.clone(),
            key,
            offset: None,
        });
        RecordId { transaction, index }
    }

    pub fn note_stored(&self, place: &Place, id: RecordId, offset: i64) {
        self.0.borrow_mut().store(place, id, offset);
    }

    /// The transaction's records are the output for these input offsets.
    pub fn note_input(&self, transaction: usize, input: Range<i64>) {
        self.0.borrow_mut().transactions[transaction].input = Some(input);
    }

    /// Its producer is about to ask for a commit, and may not be fenced yet.
    pub fn allow_commit(&self, transaction: usize) {
        self.0.borrow_mut().transactions[transaction].may_commit = true;
    }

    pub fn tell(&self, transaction: usize, outcome: Outcome) {
        let mut model = self.0.borrow_mut();
        // Restored controllers refuse the retry of a commit that may have succeeded.
        if outcome == Outcome::Refused && transaction < model.restored_from {
            return;
        }
        model.transactions[transaction].told = Some(outcome);
        model.judge(transaction);
    }

    pub fn note_restore(&self, keeps_offsets: bool) {
        let mut model = self.0.borrow_mut();
        model.restores += 1;
        model.restored_from = model.transactions.len();
        if !keeps_offsets {
            model.offsets_from = model.transactions.len();
            model.consumers.clear();
            model.position = 0;
        }
    }

    /// How often the controllers were restored.
    pub fn restores(&self) -> usize {
        self.0.borrow().restores
    }

    pub fn note_reported_loss(&self, partitions: &[PartitionId]) {
        let mut model = self.0.borrow_mut();
        let restored_from = model.restored_from;
        (model.reported).extend(partitions.iter().map(|it| (*it, restored_from)));
    }

    /// A replica gave this to a `read_committed` consumer that fetched from an offset on.
    pub fn note_read(
        &self,
        place: &Place,
        broker: BrokerId,
        from: i64,
        read: &CommittedRead,
        is_compacted: bool,
    ) {
        let mut model = self.0.borrow_mut();
        let at = |verb: &str, offset| format!("broker {broker} {verb} {place}@{offset}");
        for &(offset, id) in &read.delivered {
            model.store(place, id, offset);
            model.show(id.transaction, || at("delivered", offset));
        }
        for &(offset, id) in &read.skipped {
            model.store(place, id, offset);
            if !model.may_be_lost(place, id.transaction) {
                model.hide(id.transaction, || at("listed an abort for", offset));
            }
        }
        let mut absent = model.stored_in(place, from..read.next_offset);
        absent.retain(|it| !read.delivered.contains(it) && !read.skipped.contains(it));
        for (offset, id) in absent {
            assert!(is_compacted, "{}", at("has lost", offset));
            model.removed.insert(id);
        }
        model.stabilize(place, read.log_start..read.last_stable_offset);
    }

    /// A `read_committed` share group got the record.
    pub fn note_delivered(&self, place: &Place, offset: i64, id: RecordId) {
        let mut model = self.0.borrow_mut();
        model.store(place, id, offset);
        model.show(id.transaction, || {
            format!("a share group got {place}@{offset}")
        });
    }

    /// A replica reported the end of these offsets as its last stable offset. Its log start is not beyond their start.
    pub fn note_stable(&self, place: &Place, offsets: Range<i64>) {
        self.0.borrow_mut().stabilize(place, offsets);
    }

    /// The offset that the group has at least.
    pub fn position(&self) -> i64 {
        self.0.borrow().position
    }

    /// OffsetFetch returned the offset of this transaction. `at_least` is [`Transactions::position`] from before the request.
    pub fn note_position(&self, offset: i64, transaction: Option<usize>, at_least: i64) {
        // A restore may have come during the request.
        let at_least = at_least.min(self.position());
        assert!(
            offset >= at_least,
            "offsets disagree with output: the group is at {offset}, but the output for input up to {at_least} is committed"
        );
        let mut model = self.0.borrow_mut();
        let input = transaction.and_then(|number| model.transactions[number].input.clone());
        let end = input.map_or(0, |input| input.end);
        assert_eq!(offset, end, "the offset of transaction {transaction:?}");
        if let Some(number) = transaction {
            model.show(number, || format!("the group is at its offset {offset}"));
        }
    }

    /// Whether any transaction has written to the partition, or tried to.
    pub fn has_written(&self, place: &Place) -> bool {
        let model = self.0.borrow();
        let mut records = model.transactions.iter().flat_map(|it| &it.records);
        records.any(|record| record.place == *place)
    }

    /// The numbers of the transactions that are known to be committed.
    pub fn committed(&self) -> Vec<usize> {
        let model = self.0.borrow();
        let numbers = 0..model.transactions.len();
        Vec::from_iter(numbers.filter(|it| model.transactions[*it].is_committed()))
    }

    /// By number.
    pub fn summaries(&self) -> Vec<Summary> {
        let summarize = |(transaction, it): (usize, &Transaction)| {
            let records = it.records.iter().enumerate().filter_map(|(index, record)| {
                Some(Stored {
                    id: RecordId { transaction, index },
                    place: record.place.clone(),
                    offset: record.offset?,
                })
            });
            Summary {
                is_committed: it.is_committed(),
                may_be_committed: it.may_be_committed(),
                input: it.input.clone(),
                records: records.collect(),
            }
        };
        let model = self.0.borrow();
        Vec::from_iter(model.transactions.iter().enumerate().map(summarize))
    }

    pub fn key_of(&self, id: RecordId) -> u64 {
        self.0.borrow().record(id).key
    }

    /// Once everything has been read: compaction removed a committed record only in favour of a later committed one. Returns how many
    /// records of other transactions it removed.
    pub fn check_removed(&self, is_intact: impl Fn(&Place) -> bool) -> u64 {
        let model = self.0.borrow();
        let mut aborted = 0;
        for id in &model.removed {
            let Record { place, key, offset } = model.record(*id);
            if !model.transactions[id.transaction].is_committed() {
                aborted += 1;
                continue;
            }
            let mut later = model.stored[place].range(offset.unwrap() + 1..);
            let is_superseded = later.any(|(_, other)| {
                model.record(*other).key == *key
                    && model.transactions[other.transaction].may_be_committed()
            });
            assert!(
                is_superseded || !is_intact(place) || model.may_be_lost(place, id.transaction),
                "lost transaction: compaction removed {id:?} at {place}@{offset:?}, the last committed record of its key"
            );
        }
        aborted
    }
}

impl Transaction {
    fn is_committed(&self) -> bool {
        self.visible.is_some() || self.told == Some(Outcome::Committed)
    }

    fn may_be_committed(&self) -> bool {
        self.may_commit && self.hidden.is_none() && self.told != Some(Outcome::Refused)
    }

    /// The anomaly that the evidence proves, if any.
    fn anomaly(&self) -> Option<&'static str> {
        let (is_visible, is_hidden) = (self.visible.is_some(), self.hidden.is_some());
        match self.told {
            Some(Outcome::Committed) if !self.may_commit => Some("a zombie committed"),
            Some(Outcome::Committed) if is_hidden => Some("lost transaction"),
            _ if is_visible && !self.may_commit => Some("aborted read"),
            Some(Outcome::Refused) if is_visible => Some("definite error for a commit"),
            _ if is_visible && is_hidden => Some("torn transaction"),
            _ => None,
        }
    }
}

impl Model {
    fn record(&self, id: RecordId) -> &Record {
        &self.transactions[id.transaction].records[id.index]
    }

    fn may_be_lost(&self, place: &Place, transaction: usize) -> bool {
        let reported = self.reported.get(&(place.id, place.partition as u32));
        reported.is_some_and(|restored_from| transaction < *restored_from)
    }

    fn store(&mut self, place: &Place, id: RecordId, offset: i64) {
        let record = &mut self.transactions[id.transaction].records[id.index];
        let first = *record.offset.get_or_insert(offset);
        assert!(
            record.place == *place && first == offset,
            "duplicate: {id:?} is at {}@{first} and at {place}@{offset}",
            record.place
        );
        let stored = self.stored.entry(place.clone()).or_default();
        let known = *stored.entry(offset).or_insert(id);
        assert_eq!(known, id, "two records at {place}@{offset}");
    }

    fn stored_in(&self, place: &Place, offsets: Range<i64>) -> Vec<(i64, RecordId)> {
        let stored = self.stored.get(place).filter(|_| !offsets.is_empty());
        let stored = stored.into_iter().flat_map(|it| it.range(offsets.clone()));
        stored.map(|(offset, id)| (*offset, *id)).collect()
    }

    /// Every transaction with a record between the log start and the last stable offset has ended.
    fn stabilize(&mut self, place: &Place, offsets: Range<i64>) {
        let end = offsets.end;
        for (offset, id) in self.stored_in(place, offsets) {
            if !self.transactions[id.transaction].may_commit {
                let evidence = || format!("{place} was stable up to {end} with {offset} open");
                self.hide(id.transaction, evidence);
            }
        }
    }

    fn show(&mut self, number: usize, evidence: impl FnOnce() -> String) {
        (self.transactions[number].visible).get_or_insert_with(evidence);
        self.judge(number);
    }

    fn hide(&mut self, number: usize, evidence: impl FnOnce() -> String) {
        (self.transactions[number].hidden).get_or_insert_with(evidence);
        self.judge(number);
    }

    fn judge(&mut self, number: usize) {
        let it = &self.transactions[number];
        if let Some(anomaly) = it.anomaly() {
            panic!(
                "{anomaly}: transaction {number}; its producer was told {:?}; visible: {:?}; hidden: {:?}",
                it.told, it.visible, it.hidden
            );
        }
        // Each transaction starts at a committed position, so two that overlap have the same start.
        let has_offsets = it.is_committed() && number >= self.offsets_from;
        if let Some(input) = it.input.as_ref().filter(|_| has_offsets) {
            let first = *self.consumers.entry(input.start).or_insert(number);
            assert!(
                first == number,
                "offsets disagree with output: transactions {first} and {number} both committed the output for input {}",
                input.start
            );
            self.position = self.position.max(input.end);
        }
    }
}

#[cfg(test)]
mod tests {
    use control_api::ids::TopicId;

    use super::*;

    fn place() -> Place {
        Place {
            id: TopicId([1; 16]),
            topic: "t".into(),
            partition: 0,
        }
    }

    /// Transaction 0, with one key at offsets 0 and 1.
    fn written(may_commit: bool) -> Transactions {
        let model = Transactions::default();
        let transaction = model.begin();
        for offset in 0..2 {
            let id = model.note_sent(transaction, &place(), 7);
            model.note_stored(&place(), id, offset);
        }
        if may_commit {
            model.allow_commit(transaction);
        }
        model
    }

    fn read(model: &Transactions, delivered: &[usize], skipped: &[usize]) {
        let transaction = 0;
        let record = |&index: &usize| (index as i64, RecordId { transaction, index });
        let read = CommittedRead {
            delivered: delivered.iter().map(record).collect(),
            skipped: skipped.iter().map(record).collect(),
            next_offset: 2,
            ..CommittedRead::default()
        };
        model.note_read(&place(), BrokerId(1), 0, &read, true);
    }

    #[test]
    #[should_panic(expected = "aborted read")]
    fn a_record_is_visible_without_a_commit() {
        read(&written(false), &[0, 1], &[]);
    }

    #[test]
    #[should_panic(expected = "torn transaction")]
    fn half_of_a_transaction_is_visible() {
        read(&written(true), &[0], &[1]);
    }

    #[test]
    #[should_panic(expected = "lost transaction")]
    fn a_committed_transaction_is_skipped() {
        let model = written(true);
        model.tell(0, Outcome::Committed);
        read(&model, &[], &[0, 1]);
    }

    #[test]
    #[should_panic(expected = "definite error for a commit")]
    fn a_refused_commit_is_visible() {
        let model = written(true);
        model.tell(0, Outcome::Refused);
        read(&model, &[0, 1], &[]);
    }

    #[test]
    #[should_panic(expected = "duplicate")]
    fn a_record_has_two_offsets() {
        let (transaction, index) = (0, 0);
        written(true).note_stored(&place(), RecordId { transaction, index }, 2);
    }

    #[test]
    #[should_panic(expected = "offsets disagree with output")]
    fn output_is_visible_without_its_offset() {
        let model = written(true);
        model.note_input(0, 0..3);
        read(&model, &[0, 1], &[]);
        model.note_position(0, None, model.position());
    }

    #[test]
    #[should_panic(expected = "the last committed record of its key")]
    fn compaction_removes_the_newer_record() {
        let model = written(true);
        read(&model, &[0], &[]);
        model.check_removed(|_| true);
    }
}
