//! Finds the running groups that could not follow a name to another log.

use super::committed::Committed;
use super::{ConsumerGroup, OffsetsState};
use control_api::groups::StoredMembers;
use control_api::ids::TopicId;
use control_api::image::TopicRecord;
use control_api::share::NO_START;

impl OffsetsState {
    /// The groups whose members `read` the name, but that lack an offset on a partition of `topic`.
    /// They would follow `auto.offset.reset` there, and with `latest` skip new records.
    pub(crate) fn groups_without_offsets(
        &self,
        topic: &TopicRecord,
        read: impl Fn(&StoredMembers) -> bool,
    ) -> Vec<String> {
        self.find_groups(|group| {
            let offsets = group.offsets.range((topic.id, 0)..=(topic.id, u32::MAX));
            offsets.count() < topic.partitions.len()
                && group.completed.as_ref().is_some_and(|it| read(&it.members))
        })
    }

    /// The share groups whose members read one of `others`, but that have not begun a partition of
    /// `topic`. With `latest` they would skip what arrives before their first fetch.
    pub(crate) fn share_groups_without_state(
        &self,
        topic: &TopicRecord,
        others: &[TopicId],
    ) -> Vec<String> {
        let is_running = |group: &ConsumerGroup| {
            let completed = group.completed.as_ref();
            group.is_share_group() && completed.is_some_and(|it| !it.members.is_empty())
        };
        let mut names = self.find_groups(is_running);
        names.retain(|name| {
            let states = || self.shares.summaries(name, None);
            let begun = states().filter(|it| it.partition.0 == topic.id && it.start != NO_START);
            begun.count() < topic.partitions.len()
                && states().any(|it| others.contains(&it.partition.0))
        });
        names
    }

    /// The groups whose consumers assign partitions to themselves, and have committed on `topic`
    /// after this time.
    pub(crate) fn groups_committing_without_members(
        &self,
        topic: TopicId,
        after_ms: i64,
    ) -> Vec<String> {
        self.find_groups(|group| {
            own_commits(group, topic).any(|(_, it)| it.timestamp_ms > after_ms)
        })
    }

    /// The groups whose consumers assign partitions to themselves, and are further in one of
    /// `others` than in `topic`. Such a consumer may be running although it has not committed for long.
    pub(crate) fn groups_ahead_without_members(
        &self,
        topic: TopicId,
        others: &[TopicId],
    ) -> Vec<String> {
        self.find_groups(|group| {
            let mut commits = others.iter().flat_map(|it| own_commits(group, *it));
            commits.any(|(partition, other)| {
                (group.offsets.get(&(topic, partition))).is_some_and(|it| it.offset < other.offset)
            })
        })
    }

    fn find_groups(&self, is_wanted: impl Fn(&ConsumerGroup) -> bool) -> Vec<String> {
        let groups = self.groups.iter().filter(|(_, it)| is_wanted(it));
        groups.map(|(name, _)| name.to_string()).collect()
    }
}

/// The offsets that were committed after the group's last member left. No coordinator can make
/// their consumers rejoin.
fn own_commits(group: &ConsumerGroup, topic: TopicId) -> impl Iterator<Item = (u32, &Committed)> {
    let completed = group.completed.as_ref();
    let is_empty = completed.is_none_or(|it| it.members.is_empty());
    let last = completed.map_or(group.offsets_deleted, |it| it.by);
    let offsets = group.offsets.range((topic, 0)..=(topic, u32::MAX));
    let own = offsets.filter(move |(_, it)| is_empty && it.by > last);
    own.map(|((_, partition), it)| (*partition, it))
}
