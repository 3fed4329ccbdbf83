//! Finds the running groups that could not follow a name to another log.

use super::{ConsumerGroup, OffsetsState};
use control_api::groups::StoredMembers;
use control_api::ids::TopicId;

impl OffsetsState {
    /// The groups whose members `read` the name, but that have no offset on `topic` to rejoin at.
    pub(crate) fn groups_without_offsets(
        &self,
        topic: TopicId,
        read: impl Fn(&StoredMembers) -> bool,
    ) -> Vec<String> {
        self.find_groups(|group| {
            let mut offsets = group.offsets.range((topic, 0)..=(topic, u32::MAX));
            offsets.next().is_none() && group.completed.as_ref().is_some_and(|it| read(&it.members))
        })
    }

    /// The groups that have committed on `topic` after this time, and after their last member left.
    /// Their consumers assign partitions to themselves, so no coordinator can make them rejoin.
    pub(crate) fn groups_committing_without_members(
        &self,
        topic: TopicId,
        after_ms: i64,
    ) -> Vec<String> {
        self.find_groups(|group| {
            let completed = group.completed.as_ref();
            let mut offsets = group.offsets.range((topic, 0)..=(topic, u32::MAX));
            completed.is_none_or(|it| it.members.is_empty())
                && offsets.any(|(_, offset)| {
                    offset.timestamp_ms > after_ms
                        && offset.by > completed.map_or(group.offsets_deleted, |it| it.by)
                })
        })
    }

    fn find_groups(&self, is_wanted: impl Fn(&ConsumerGroup) -> bool) -> Vec<String> {
        let groups = self.groups.iter().filter(|(_, it)| is_wanted(it));
        groups.map(|(name, _)| name.to_string()).collect()
    }
}
