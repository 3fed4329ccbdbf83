//! How much a change would add to the state. Its cost follows the size of the change.

use super::OffsetsState;
use super::members::replaced_by;
use super::ownership::usage_of_id;
use super::staged_index::Offsets;
use super::transaction_store::{active_name_bytes, idle_bytes, is_reserved};
use super::usage::Usage;
use control_api::groups::{
    ConsumersChange, GroupAction, GroupChange, PartitionOffset, StoredConsumers, StoredMember,
    StoredMembers,
};
use control_api::transactions::record::{
    PARTITION_BYTES, TransactionAction, TransactionChange, TransactionRecord,
};
use std::collections::BTreeSet;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Growth {
    /// It stays until it is deleted or expires.
    pub(crate) lasting: Usage,
    /// See [`Usage::transient_bytes`].
    pub(crate) transient: Usage,
}

impl Growth {
    pub(crate) fn of_group(state: &OffsetsState, change: &GroupChange) -> Growth {
        let name = change.group.as_str();
        let mut growth = Growth::default();
        match &change.action {
            GroupAction::Delete | GroupAction::DeleteOffsets(_) => return growth,
            GroupAction::Commit(offsets) => return Growth::of_commit(state, name, offsets),
            GroupAction::Stage(staged) => {
                growth = Growth::of_commit(state, name, &staged.offsets);
                let present = state.staged.get(name, &staged.transactional_id);
                let copy = added_offsets(present, &staged.offsets);
                growth.transient = Usage::of_staged(copy.offsets, copy.metadata_bytes);
                return growth;
            }
            GroupAction::ResetShares(reset) => {
                growth.lasting.share_partitions = state.shares.added_by(name, reset);
            }
            GroupAction::UpdateRoster(update) => {
                // Beyond the limit on partitions, applying the change refuses it.
                let missing = state.shares.missing(name, &update.topics);
                growth.lasting.share_partitions = missing.map_or(0, |it| it.starts.len());
            }
            GroupAction::Complete(_)
            | GroupAction::ChangeConsumers(_)
            | GroupAction::AmendGeneration(_)
            | GroupAction::UpdateConsumers(_) => {}
        }
        growth.transient.member_bytes = added_member_bytes(state.members(name), &change.action);
        if !state.knows(name) {
            growth.lasting = growth.lasting + Usage::of_new_group(name);
        }
        growth
    }

    pub(crate) fn of_commit(
        state: &OffsetsState,
        name: &str,
        offsets: &[PartitionOffset],
    ) -> Growth {
        let lasting = match state.groups.get(name) {
            Some(group) => added_offsets(Some(&group.offsets), offsets),
            None => added_offsets(None, offsets) + Usage::of_new_group(name),
        };
        Growth {
            lasting,
            ..Growth::default()
        }
    }

    pub(crate) fn of_transaction(state: &OffsetsState, change: &TransactionChange) -> Growth {
        let mut growth = Growth::default();
        match (
            state.transactions.records.get(change.id.as_str()),
            &change.action,
        ) {
            (None, _) if state.transactions.packed.contains(&change.id) => {}
            (None, _) => {
                let record = TransactionRecord::create(change);
                growth.lasting = record.as_ref().map(usage_of_id).unwrap_or_default();
            }
            (Some(record), TransactionAction::Add(added)) if !is_reserved(record, added) => {
                growth.transient.transaction_bytes =
                    idle_bytes(record) + added.len() * PARTITION_BYTES;
                growth.transient.active_name_bytes = record.id.len() - active_name_bytes(record);
            }
            (Some(_), _) => {}
        }
        growth
    }
}

fn added_offsets(present: Option<&Offsets>, offsets: &[PartitionOffset]) -> Usage {
    let mut added = Usage::default();
    // A partition that is named twice frees its metadata only once.
    let mut shrunk = BTreeSet::new();
    let mut freed_bytes = 0;
    for offset in offsets {
        let key = (offset.topic, offset.partition);
        let replaced = present.and_then(|present| present.get(&key));
        let old_bytes = replaced.map_or(0, |replaced| replaced.metadata.len());
        added.offsets += usize::from(replaced.is_none());
        added.metadata_bytes += offset.metadata.len().saturating_sub(old_bytes);
        if offset.metadata.len() < old_bytes && shrunk.insert(key) {
            freed_bytes += old_bytes - offset.metadata.len();
        }
    }
    added - Usage::of_offsets(0, freed_bytes)
}

fn added_member_bytes(members: Option<&StoredMembers>, action: &GroupAction) -> usize {
    let none = StoredConsumers::default();
    let consumers = match members {
        Some(StoredMembers::Consumer(consumers)) => consumers,
        Some(StoredMembers::Classic(_) | StoredMembers::Roster(_)) | None => &none,
    };
    let of_consumers = |change: &ConsumersChange| consumers.freed_and_added_bytes(change);
    let (freed, added) = match (action, members) {
        (GroupAction::Complete(generation), _) => {
            (members.map_or(0, StoredMembers::bytes), generation.bytes())
        }
        (GroupAction::AmendGeneration(amendment), Some(StoredMembers::Classic(generation))) => {
            let is_replaced = replaced_by(amendment);
            let replaced = generation.members.iter().filter(|it| is_replaced(it));
            (replaced.map(StoredMember::bytes).sum(), amendment.bytes())
        }
        (GroupAction::ChangeConsumers(change), _) => of_consumers(change),
        (GroupAction::UpdateConsumers(update), _) => {
            (update.resolve(consumers).as_ref()).map_or((0, 0), of_consumers)
        }
        (GroupAction::UpdateRoster(update), Some(StoredMembers::Roster(roster))) => {
            roster.freed_and_added_bytes(update)
        }
        (GroupAction::UpdateRoster(update), _) => (0, update.bytes()),
        _ => (0, 0),
    };
    added.saturating_sub(freed)
}
