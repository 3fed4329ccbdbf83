//! Whether there is room for a new consumer group. The leader asks before it proposes, because the answer depends on its memory.
//!
//! New groups are refused before a limit is reached, so that existing ones can still commit, rebalance and stage offsets.

use super::OffsetsState;
use crate::limits::{MEMORY_BYTES_PER_GROUP, MEMORY_BYTES_PER_OFFSET, MEMORY_PER_STORED_BYTE};
use crate::rules::Rules;
use control_api::groups::{GroupAction, GroupChange};
use control_api::message::ControlError;

impl OffsetsState {
    /// An estimate for the time when a snapshot is built.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.group_memory_bytes() + self.transactions.bytes * MEMORY_PER_STORED_BYTE
    }

    pub(crate) fn has_room_for_groups(&self, memory_bytes: usize) -> bool {
        let (rules, size) = (Rules::of(self.feature_level), self.size);
        let limits = [
            (size.offsets, rules.offsets_max),
            (size.metadata_bytes, rules.offset_metadata_bytes_total_max),
            (size.generation_bytes, rules.generations_bytes_max),
        ];
        limits.iter().all(|(used, max)| *used <= max - max / 16)
            && self.groups.len() < rules.groups_max
            && self.group_memory_bytes() <= memory_bytes
    }

    pub(crate) fn admit(
        &self,
        change: &GroupChange,
        memory_bytes: usize,
    ) -> Result<(), ControlError> {
        let removes = matches!(
            change.action,
            GroupAction::Delete | GroupAction::DeleteOffsets(_)
        );
        if removes || self.has_room_for_groups(memory_bytes) || self.knows(&change.group) {
            return Ok(());
        }
        let text = "the controllers have no room for a new group; delete unused groups, or give the controllers more memory";
        Err(ControlError::LimitReached(text.to_owned()))
    }

    fn group_memory_bytes(&self) -> usize {
        self.groups.len() * MEMORY_BYTES_PER_GROUP
            + self.size.offsets * MEMORY_BYTES_PER_OFFSET
            + (self.size.metadata_bytes + self.size.generation_bytes) * MEMORY_PER_STORED_BYTE
    }
}
