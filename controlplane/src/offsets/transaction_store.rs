//! The records of all transactional ids, with their index by producer id and their size.

use super::packed::PackedIds;
use crate::rules::Rules;
use control_api::groups::Authority;
use control_api::ids::TopicId;
use control_api::image::coordinator_shard;
use control_api::map::Map;
use control_api::message::ControlError;
use control_api::transactions::record::{TransactionAction, TransactionChange, TransactionRecord};
use control_api::transactions::{
    PARTITIONS_MAX, PartitionId, Resolution, TransactionPage, TransactionSummary,
};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

/// From feature level 11 on, the leader refuses an `Add` by proposing it with only this partition.
/// A refusal must be in the log, so that a delayed copy of the change is refused too.
pub(crate) const REFUSED_PARTITIONS: [PartitionId; 1] = [(TopicId([0; 16]), u32::MAX)];

/// A clone takes constant time, so long scans run on one, without the lock of the state.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct TransactionStore {
    pub(super) records: Map<Arc<str>, TransactionRecord>,
    /// The transactional id of each current producer id, and of each one in an unfinished marker.
    by_producer: Map<i64, Arc<str>>,
    /// By coordinator shard: its last `Expire`. A delayed `Init` must not bring an expired id back.
    pub(super) expired: BTreeMap<u32, Authority>,
    /// By coordinator shard: its last change that hit a limit. A delayed copy of it must not succeed once there is space.
    pub(super) refused: BTreeMap<u32, Authority>,
    /// The size of the records, and of the names under which offsets are staged.
    pub(super) bytes: usize,
    /// The part of `bytes` that [`idle_bytes`] counts.
    pub(super) idle_bytes: usize,
    pub(super) active_name_bytes: usize,
    pub(super) packed: PackedIds,
    pub(super) staged_offsets: usize,
    pub(super) staged_metadata_bytes: usize,
}

impl TransactionStore {
    pub(crate) fn page(
        &self,
        shards: &[u32],
        after: Option<&str>,
        page_bytes: usize,
    ) -> TransactionPage {
        let shards: BTreeSet<u32> = shards.iter().copied().collect();
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let all = self.records.range::<str, _>((from, Bound::Unbounded));
        let mut wanted = all.filter(|(id, _)| shards.contains(&coordinator_shard(id)));
        let (mut records, mut bytes) = (Vec::new(), 0);
        for (_, record) in wanted.by_ref() {
            records.push(record.clone());
            bytes += record.bytes();
            if bytes >= page_bytes {
                break;
            }
        }
        let is_last = wanted.next().is_none();
        TransactionPage { records, is_last }
    }

    pub(crate) fn page_of_one(&self, id: &str) -> TransactionPage {
        let packed = || Some(self.packed.get(id)?.record);
        TransactionPage {
            records: Vec::from_iter(self.records.get(id).cloned().or_else(packed)),
            is_last: true,
        }
    }

    /// Visits every record.
    pub(crate) fn summary(&self) -> TransactionSummary {
        let mut summary = TransactionSummary {
            ids: (self.records.len() + self.packed.usage().packed_ids) as u64,
            bytes: self.bytes as u64,
            staged_offsets: self.staged_offsets as u64,
            ..TransactionSummary::default()
        };
        let keep_older = |oldest: &mut Option<(i64, String)>, started_ms: i64, id: &str| {
            if oldest.as_ref().is_none_or(|(ms, _)| started_ms < *ms) {
                *oldest = Some((started_ms, id.to_owned()));
            }
        };
        for (id, record) in self.records.iter() {
            if let Some(open) = record.ongoing() {
                summary.open += 1;
                keep_older(&mut summary.oldest_open, open.started_ms, id);
            }
            for decided in &record.unfinished {
                summary.unfinished += 1;
                keep_older(&mut summary.oldest_unfinished, decided.started_ms, id);
            }
        }
        summary
    }

    pub(super) fn insert(&mut self, record: TransactionRecord) {
        let id: Arc<str> = record.id.as_str().into();
        for producer_id in producer_ids(&record) {
            self.by_producer.insert(producer_id, id.clone());
        }
        self.bytes += record.bytes();
        self.idle_bytes += idle_bytes(&record);
        self.active_name_bytes += active_name_bytes(&record);
        self.records.insert(id, record);
    }

    pub(super) fn check_bytes(&self, rules: &Rules) -> Result<(), ControlError> {
        if self.bytes < rules.transaction_bytes_max {
            return Ok(());
        }
        Err(ControlError::LimitReached(format!(
            "the limit of {} bytes of transaction state is reached",
            rules.transaction_bytes_max
        )))
    }

    pub(super) fn of_producer(&self, producer_id: i64) -> Option<&TransactionRecord> {
        self.records.get(self.by_producer.get(&producer_id)?)
    }

    pub(super) fn resolve(&self, producer_id: i64, partition: &PartitionId) -> Option<Resolution> {
        let record = self.of_producer(producer_id)?;
        let mut unfinished = record.unfinished.iter();
        let decided = unfinished
            .find(|it| it.marker.producer.id == producer_id && it.partitions.contains(partition));
        if let Some(decided) = decided {
            return Some(Resolution::Decided(decided.marker));
        }
        let open = record.open.as_ref()?;
        let is_open = record.producer.id == producer_id && open.partitions.contains(partition);
        is_open.then_some(Resolution::Open)
    }

    /// Applies a change to an id without a record.
    pub(super) fn create(
        &mut self,
        change: &TransactionChange,
        shard: u32,
        rules: &Rules,
    ) -> Result<(), ControlError> {
        if matches!(change.action, TransactionAction::Expire) {
            return Ok(());
        }
        let is_late = self.expired.get(&shard) > Some(&change.by);
        let record = TransactionRecord::create(change).filter(|_| !is_late);
        let record = record.ok_or(ControlError::FencedCommit)?;
        let exceeded = if change.id.len() > rules.transactional_id_bytes_max {
            let most = rules.transactional_id_bytes_max;
            Some(format!("a transactional id may have at most {most} bytes"))
        } else if self.records.len() >= rules.transactional_ids_max {
            let most = rules.transactional_ids_max;
            Some(format!("the limit of {most} transactional ids is reached"))
        } else if self.bytes + rules.transaction_bytes_reserved >= rules.transaction_bytes_max {
            Some("the transaction state has no room for a new transactional id".to_owned())
        } else {
            None
        };
        self.check_growth(shard, change.by, exceeded, rules)?;
        self.insert(record);
        Ok(())
    }

    /// Refuses a change that needs space, and remembers the refusal. `exceeded` describes a limit that the caller found exceeded.
    pub(super) fn check_growth(
        &mut self,
        shard: u32,
        by: Authority,
        exceeded: Option<String>,
        rules: &Rules,
    ) -> Result<(), ControlError> {
        let was_refused = self.refused.get(&shard) == Some(&by);
        let earlier = || "a limit on transaction state was reached".to_owned();
        let result = match exceeded.or_else(|| was_refused.then(earlier)) {
            Some(text) => Err(ControlError::LimitReached(text)),
            None => self.check_bytes(rules),
        };
        result.inspect_err(|_| raise(&mut self.refused, shard, by))?;
        // Either a delayed copy of a refused change, or a sound one that another id's refusal overtook. Its producer must get a retry.
        match self.refused.get(&shard) > Some(&by) {
            true => Err(ControlError::FencedCommit),
            false => Ok(()),
        }
    }

    pub(super) fn update(&mut self, change: &TransactionChange) {
        let Some(record) = self.records.get_mut(change.id.as_str()) else {
            return;
        };
        let before = producer_ids(record);
        self.bytes -= record.bytes();
        self.idle_bytes -= idle_bytes(record);
        self.active_name_bytes -= active_name_bytes(record);
        record.apply(change);
        self.idle_bytes += idle_bytes(record);
        self.active_name_bytes += active_name_bytes(record);
        self.bytes += record.bytes();
        let after = producer_ids(record);
        for producer_id in before.difference(&after) {
            self.by_producer.remove(producer_id);
        }
        for producer_id in after.difference(&before) {
            let id = change.id.as_str().into();
            self.by_producer.insert(*producer_id, id);
        }
    }

    pub(super) fn remove(&mut self, id: &str) {
        let Some(record) = self.records.get(id) else {
            return;
        };
        self.bytes -= record.bytes();
        self.idle_bytes -= idle_bytes(record);
        self.active_name_bytes -= active_name_bytes(record);
        for producer_id in producer_ids(record) {
            self.by_producer.remove(&producer_id);
        }
        self.records.remove(id);
    }
}

/// The size of a record that has no transaction and no reservation, and otherwise zero.
pub(super) fn idle_bytes(record: &TransactionRecord) -> usize {
    match record.open.is_none() && record.unfinished.is_empty() {
        true => record.bytes(),
        false => 0,
    }
}

/// The length of the name, unless [`idle_bytes`] counts the record.
pub(super) fn active_name_bytes(record: &TransactionRecord) -> usize {
    match idle_bytes(record) {
        0 => record.id.len(),
        _ => 0,
    }
}

fn producer_ids(record: &TransactionRecord) -> BTreeSet<i64> {
    let unfinished = record.unfinished.iter().map(|it| it.marker.producer.id);
    unfinished.chain([record.producer.id]).collect()
}

/// Opening a transaction within its reservation needs no space.
pub(super) fn is_reserved(record: &TransactionRecord, added: &[PartitionId]) -> bool {
    (record.reservation()).is_some_and(|reserved| added.iter().all(|it| reserved.contains(it)))
}

pub(super) fn exceeds_partitions(record: &TransactionRecord, added: &[PartitionId]) -> bool {
    let none = BTreeSet::new();
    let present = record.ongoing().map_or(&none, |open| &open.partitions);
    if present.len() + added.len() <= PARTITIONS_MAX {
        return false;
    }
    let new: BTreeSet<_> = added.iter().filter(|it| !present.contains(it)).collect();
    present.len() + new.len() > PARTITIONS_MAX
}

pub(super) fn raise(by_shard: &mut BTreeMap<u32, Authority>, shard: u32, by: Authority) {
    let last = by_shard.entry(shard).or_insert(by);
    *last = by.max(*last);
}
