//! Transaction records. The coordinator of a transactional id decides every change, and this state applies it exactly once.
//!
//! A change that ends a transaction also commits or drops its staged offsets (`staged.rs`), and never fails for lack of space.

use super::OffsetsState;
use super::ownership::Owner;
use super::packed::{ANONYMOUS, PackedIds};
use super::transaction_store::{
    REFUSED_PARTITIONS, TransactionStore, exceeds_partitions, idle_bytes, is_reserved, raise,
};
use crate::rules::Rules;
use control_api::image::coordinator_shard;
use control_api::level::Level;
use control_api::message::ControlError;
use control_api::owners::{OwnerReport, Subject};
use control_api::transactions::packing::{self, UNKNOWN_ID, UNPACKED};
use control_api::transactions::record::{
    Ending, TransactionAction, TransactionChange, TransactionRecord,
};
use control_api::transactions::{
    PARTITIONS_MAX, PartitionId, ReservationOwner, Resolution, ResolutionsWithOwners,
};

/// Of the transactional ids in one response. A leader asks again about the rest.
const OWNER_BYTES_MAX: usize = 256 * 1024;

impl OffsetsState {
    /// All records but those of packed ids, in the order of their ids.
    pub fn transactions(&self) -> impl Iterator<Item = &TransactionRecord> {
        self.transactions.records.values()
    }

    /// One result for each pair of a producer id and a partition.
    pub fn resolve_transactions(&self, entries: &[(i64, PartitionId)]) -> Vec<Resolution> {
        let resolve = |(producer_id, partition): &(i64, PartitionId)| {
            let resolution = self.transactions.resolve(*producer_id, partition);
            resolution.unwrap_or(Resolution::Unknown)
        };
        entries.iter().map(resolve).collect()
    }

    /// The reply to `ResolveTransactions`.
    pub fn resolutions_with_owners(&self, entries: &[(i64, PartitionId)]) -> ResolutionsWithOwners {
        let resolutions = self.resolve_transactions(entries);
        let (mut owners, mut bytes) = (Vec::new(), 0);
        for ((entry, (producer_id, _)), resolution) in (0..).zip(entries).zip(&resolutions) {
            if *resolution == Resolution::Open
                && let Some(record) = self.transactions.of_producer(*producer_id)
                && record.reservation().is_some()
                && bytes < OWNER_BYTES_MAX
            {
                bytes += record.id.len();
                owners.push(ReservationOwner {
                    entry,
                    transactional_id: record.id.clone(),
                    producer: record.producer,
                });
            }
        }
        ResolutionsWithOwners {
            resolutions,
            owners,
        }
    }

    pub(crate) fn transaction_store(&self) -> TransactionStore {
        self.transactions.clone()
    }

    pub(crate) fn packed_ids(&self) -> &PackedIds {
        &self.transactions.packed
    }

    /// Prepares a backup for service. Partitions may have seen later epochs and transaction numbers than the backup has, so every
    /// transactional id must continue with a new producer id. Decisions stay until their markers are written. Partition leaders abort
    /// the transactions that were open, because they resolve to `Unknown`, and report that as a loss.
    pub fn retire_producers(&mut self) {
        for (id, record) in self.transactions.records.clone().iter() {
            self.end_staged(id, false);
            self.transactions.remove(id);
            if !record.unfinished.is_empty() {
                let mut record = record.clone();
                record.producer.epoch = i16::MAX - 1;
                record.previous = None;
                record.open = None;
                record.last = Some(Ending::Fenced);
                self.transactions.insert(record);
            }
        }
        self.transactions.packed = PackedIds::default();
        self.recount();
    }

    pub(super) fn change_transaction(
        &mut self,
        change: &TransactionChange,
    ) -> Result<(), ControlError> {
        let subject = Subject::TransactionalId(&change.id);
        if self.principal_of(subject).is_none() {
            return self.apply_to_record(change);
        }
        let before = self.usage_of(Owner::Itself(subject));
        let result = self.apply_to_record(change);
        let after = self.usage_of(Owner::Itself(subject));
        self.accounts.charge(subject, before, after);
        result
    }

    fn apply_to_record(&mut self, change: &TransactionChange) -> Result<(), ControlError> {
        let (id, by) = (change.id.as_str(), change.by);
        let shard = coordinator_shard(id);
        if self.claimed.get(&shard) != Some(&by.epoch) {
            return Err(ControlError::FencedCommit);
        }
        let rules = Rules::of(self.feature_level);
        let Some(record) = self.transactions.records.get(id) else {
            self.unpack(change, shard)?;
            return self.transactions.create(change, shard, rules);
        };
        if by == record.by {
            return match change.action {
                TransactionAction::Init { producer, .. }
                    if producer != record.producer && self.feature_level >= Level::PACKED_IDS =>
                {
                    Err(UNPACKED)
                }
                _ => Ok(()),
            };
        }
        if by < record.by {
            return Err(ControlError::FencedCommit);
        }
        match &change.action {
            TransactionAction::Expire => {
                if packing::packs(change) && idle_bytes(record) > 0 {
                    let owner = self.accounts.owner_of(Subject::TransactionalId(id));
                    let owner = owner.map_or(ANONYMOUS, |owner| owner);
                    let record = record.clone();
                    self.transactions.packed.insert(&record, owner);
                }
                self.end_staged(id, false);
                self.transactions.remove(id);
                raise(&mut self.transactions.expired, shard, by);
                return Ok(());
            }
            TransactionAction::Add(partitions)
                if *partitions == REFUSED_PARTITIONS && self.feature_level >= Level::OWNERS =>
            {
                let text = "the controllers have no room for more transactions of this owner";
                return self
                    .transactions
                    .check_growth(shard, by, Some(text.to_owned()), rules);
            }
            TransactionAction::Add(partitions) if is_reserved(record, partitions) => {}
            TransactionAction::Add(partitions) => {
                let exceeded = exceeds_partitions(record, partitions)
                    .then(|| format!("a transaction may have at most {PARTITIONS_MAX} partitions"));
                self.transactions.check_growth(shard, by, exceeded, rules)?;
            }
            action @ (TransactionAction::Decide { .. } | TransactionAction::Conclude(_)) => {
                self.end_staged(id, action.ending() == Some(Ending::Committed));
            }
            TransactionAction::Init { .. } => self.end_staged(id, false),
            TransactionAction::Finish | TransactionAction::Release => {}
        }
        self.transactions.update(change);
        Ok(())
    }

    /// For a change to an id without a record. Fails unless the change is still to be applied.
    fn unpack(&mut self, change: &TransactionChange, shard: u32) -> Result<(), ControlError> {
        let if_unknown = match change.action {
            _ if self.feature_level < Level::PACKED_IDS => return Ok(()),
            TransactionAction::Init { .. } => Ok(()),
            TransactionAction::Finish => Err(UNKNOWN_ID),
            _ => return Ok(()),
        };
        if self.transactions.expired.get(&shard) > Some(&change.by) {
            return Err(ControlError::FencedCommit);
        }
        let Some(unpacked) = self.transactions.packed.take(&change.id, change.by) else {
            return if_unknown;
        };
        self.transactions.insert(unpacked.record);
        if *unpacked.owner != *ANONYMOUS {
            let subject = Subject::TransactionalId(&change.id);
            self.set_owner(OwnerReport::new(subject, &unpacked.owner));
        }
        Err(UNPACKED)
    }
}
