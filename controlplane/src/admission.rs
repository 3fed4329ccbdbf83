//! Whether there is room for a new consumer group. The leader decides before it proposes, because the answer depends on its memory.
//!
//! New groups are refused before a limit is reached, so that existing ones can still commit, rebalance and stage offsets.

use crate::limits::{MEMORY_BYTES_PER_GROUP, MEMORY_BYTES_PER_OFFSET, MEMORY_PER_STORED_BYTE};
use crate::offsets::OffsetsState;
use crate::rules::Rules;
use control_api::groups::{GroupAction, GroupChange};
use control_api::message::ControlError;

/// An estimate for the time when a snapshot is built.
pub(crate) fn memory_bytes(state: &OffsetsState) -> usize {
    group_memory_bytes(state) + state.transaction_bytes() * MEMORY_PER_STORED_BYTE
}

pub(crate) fn has_room_for_groups(state: &OffsetsState, memory_bytes: usize) -> bool {
    let (rules, size) = (Rules::of(state.feature_level()), state.size());
    let limits = [
        (size.offsets, rules.offsets_max),
        (size.metadata_bytes, rules.offset_metadata_bytes_total_max),
        (size.generation_bytes, rules.generations_bytes_max),
    ];
    limits.iter().all(|(used, max)| *used <= max - max / 16)
        && state.group_count() < rules.groups_max
        && group_memory_bytes(state) <= memory_bytes
}

pub(crate) fn admit(
    state: &OffsetsState,
    change: GroupChange,
    memory_bytes: usize,
) -> Result<GroupChange, ControlError> {
    let removes = matches!(
        change.action,
        GroupAction::Delete | GroupAction::DeleteOffsets(_)
    );
    if !removes {
        admit_group(state, &change.group, memory_bytes)?;
    }
    Ok(change)
}

pub(crate) fn admit_group(
    state: &OffsetsState,
    group: &str,
    memory_bytes: usize,
) -> Result<(), ControlError> {
    if has_room_for_groups(state, memory_bytes) || state.knows(group) {
        return Ok(());
    }
    let text = "the controllers have no room for a new group; delete unused groups, or give the controllers more memory";
    Err(ControlError::LimitReached(text.to_owned()))
}

fn group_memory_bytes(state: &OffsetsState) -> usize {
    let size = state.size();
    state.group_count() * MEMORY_BYTES_PER_GROUP
        + (size.offsets + state.shares().partition_count()) * MEMORY_BYTES_PER_OFFSET
        + (size.metadata_bytes + size.generation_bytes + state.shares().range_bytes())
            * MEMORY_PER_STORED_BYTE
}
