//! The model of a partition with keys: which records compaction may remove, and which table a replica must replay to.
//!
//! A record may be missing if a later one has its key, or if it is a tombstone older than `delete.retention.ms`. The model learns offsets
//! from acknowledgements and fetches. While a record is unacknowledged it may be anywhere, so its key is not judged.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use control_api::image::TopicRecord;

use crate::cluster::client::Produced;
use crate::cluster::keyed::Label;

#[derive(Clone)]
pub struct Table {
    /// What `cleanup.policy` has ever included.
    may_compact: bool,
    may_delete: bool,
    delete_retention_ms: i64,
    entries: BTreeMap<i64, Entry>,
    /// The highest known offset of each key.
    newest: BTreeMap<u64, i64>,
    /// The keys of unacknowledged records, by producer and number.
    pending: BTreeMap<(i64, u64), u64>,
    /// An unclean election has left records in the log that the model does not know.
    has_forgotten: bool,
}

#[derive(Clone)]
struct Entry {
    label: Label,
    created_ms: Option<i64>,
    /// Every later record is known or pending.
    has_known_successors: bool,
}

impl Table {
    /// `None` for a topic whose records have no keys.
    pub fn new(topic: &TopicRecord) -> Option<Table> {
        let mut table = Table {
            may_compact: false,
            may_delete: false,
            delete_retention_ms: topic.configs.get("delete.retention.ms")?.parse().unwrap(),
            entries: BTreeMap::new(),
            newest: BTreeMap::new(),
            pending: BTreeMap::new(),
            has_forgotten: false,
        };
        table.note_policy(&topic.configs["cleanup.policy"]);
        Some(table)
    }

    pub fn note_policy(&mut self, policy: &str) {
        self.may_compact |= policy.contains("compact");
        self.may_delete |= policy.contains("delete");
    }

    pub fn may_compact(&self) -> bool {
        self.may_compact
    }

    pub fn may_delete(&self) -> bool {
        self.may_delete
    }

    pub fn note_sent(&mut self, value: &[u8]) {
        let label = Label::parse(value).unwrap();
        let id = (label.producer, label.number);
        self.pending.insert(id, label.key);
    }

    pub fn note_acknowledged(&mut self, offset: i64, created_ms: i64) {
        let entry = self.entries.get_mut(&offset).unwrap();
        entry.created_ms = Some(created_ms);
        let id = (entry.label.producer, entry.label.number);
        self.pending.remove(&id);
    }

    /// `is_new`: the record was appended after the last unclean election.
    pub fn note_stored(&mut self, offset: i64, value: &[u8], is_new: bool) {
        let label = Label::parse(value).unwrap();
        let entry = self.entries.entry(offset).or_insert(Entry {
            label,
            created_ms: None,
            has_known_successors: !self.has_forgotten,
        });
        entry.has_known_successors |= is_new;
        let newest = self.newest.entry(label.key).or_default();
        *newest = offset.max(*newest);
    }

    pub fn note_unclean_election(&mut self) {
        self.entries.clear();
        self.newest.clear();
        self.has_forgotten = true;
    }

    /// Forgets the records from this offset on.
    pub fn truncate(&mut self, end: i64) {
        self.entries.split_off(&end);
        let keys = self
            .entries
            .iter()
            .map(|(offset, it)| (it.label.key, *offset));
        self.newest.clear();
        self.newest.extend(keys);
    }

    /// Whether compaction may have removed the record at this offset, by a clock that shows at most `now_ms`.
    pub fn may_be_removed(&self, offset: i64, now_ms: i64) -> bool {
        let is_obsolete = |entry: &Entry| {
            let is_due = |created_ms| now_ms - created_ms >= self.delete_retention_ms;
            !entry.has_known_successors
                || self.newest[&entry.label.key] > offset
                || self.is_pending(entry.label.key)
                || entry.label.is_tombstone && entry.created_ms.is_none_or(is_due)
        };
        self.may_compact && self.entries.get(&offset).is_none_or(is_obsolete)
    }

    /// `found` is all that a log has of these offsets.
    pub fn check_gaps(
        &self,
        offsets: Range<i64>,
        found: &[Produced],
        now_ms: i64,
    ) -> Result<(), String> {
        if !found.is_sorted_by(|one, next| one.offset < next.offset) {
            return Err("the offsets do not increase".to_owned());
        }
        let present: BTreeSet<i64> = found.iter().map(|record| record.offset).collect();
        let mut missing = offsets.filter(|offset| !present.contains(offset));
        match missing.find(|offset| !self.may_be_removed(*offset, now_ms)) {
            Some(offset) => {
                let label = self.entries.get(&offset).map(|entry| entry.label);
                Err(format!("offset {offset} is lost: {label:?}"))
            }
            None => Ok(()),
        }
    }

    /// `found` is a snapshot of these offsets of a replica. No key whose last record lies among them may replay to an earlier value.
    pub fn check_replay(&self, offsets: Range<i64>, found: &[Produced]) -> Result<(), String> {
        let key = |record: &Produced| Label::parse(&record.value).unwrap().key;
        let replayed: BTreeMap<u64, i64> = found.iter().map(|it| (key(it), it.offset)).collect();
        for (key, offset) in replayed {
            let Some(newest) = self.newest.get(&key).filter(|it| offsets.contains(it)) else {
                continue;
            };
            let entry = &self.entries[newest];
            if offset < *newest && entry.has_known_successors && !self.is_pending(key) {
                let label = entry.label;
                return Err(format!(
                    "key {key} is back at offset {offset}, and {label:?} at {newest} is gone"
                ));
            }
        }
        Ok(())
    }

    /// Once every record is acknowledged, each offset must belong to one, in its producer's order. Compaction hides a duplicate from
    /// consumers, but the duplicate still takes an offset. `is_shared`: transactions have taken an unknown number of offsets too.
    pub fn check_idempotence(&self, end: i64, is_shared: bool) -> Result<(), String> {
        let mut numbers = BTreeMap::new();
        for offset in 0..end {
            let entry = self.entries.get(&offset);
            if entry.is_none() && is_shared {
                continue;
            }
            let Some(Entry { label, .. }) = entry.filter(|it| it.created_ms.is_some()) else {
                return Err(format!("offset {offset} was never acknowledged"));
            };
            let last = numbers.insert(label.producer, label.number);
            if last.is_some_and(|last| last >= label.number) {
                return Err(format!("{label:?} at {offset} follows number {last:?}"));
            }
        }
        Ok(())
    }

    fn is_pending(&self, key: u64) -> bool {
        self.pending.values().any(|pending| *pending == key)
    }
}
