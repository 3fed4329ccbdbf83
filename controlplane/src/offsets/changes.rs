//! Finds the groups that have changed between two looks at the state, for the offsets topic.
//!
//! A group is changed through `Arc::make_mut`, which moves it away from its weak references. So comparing addresses finds every
//! change, and `apply` does no extra work.

use super::{ConsumerGroup, OffsetsState};
use control_api::message::{CommittedOffset, OffsetSelection};
use control_api::offsets_topic::ChangedOffsets;
use control_api::tiering::OffsetPage;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// A larger reply tells the caller to read all groups in pages instead.
const REPLY_BYTES_MAX: usize = 2 << 20;

#[derive(Default)]
pub(crate) struct ChangeTracker {
    cursor: Option<u64>,
    seen: BTreeMap<Arc<str>, Weak<ConsumerGroup>>,
    looks: u32,
}

impl ChangeTracker {
    /// `term` is that of the Raft leader, which makes the cursors of different processes differ.
    pub(crate) fn look(
        &mut self,
        state: &OffsetsState,
        term: u64,
        cursor: Option<u64>,
    ) -> ChangedOffsets {
        let gone = self
            .seen
            .keys()
            .filter(|name| !state.groups.contains_key(*name));
        let mut changed = Vec::from_iter(gone.cloned());
        for name in &changed {
            self.seen.remove(name);
        }
        for (name, group) in state.groups.iter() {
            let seen = self.seen.get(name);
            if seen.is_none_or(|seen| seen.as_ptr() != Arc::as_ptr(group)) {
                self.seen.insert(name.clone(), Arc::downgrade(group));
                changed.push(name.clone());
            }
        }
        let is_known = cursor.is_some() && cursor == self.cursor;
        self.looks = self.looks.wrapping_add(1);
        let cursor = *self.cursor.insert(term << 32 | u64::from(self.looks));
        let groups = is_known.then(|| offsets_of(state, &changed)).flatten();
        ChangedOffsets { cursor, groups }
    }
}

fn offsets_of(state: &OffsetsState, groups: &[Arc<str>]) -> Option<OffsetPage> {
    let (mut page, mut bytes) = (OffsetPage::default(), 0);
    for name in groups {
        let offsets = state.fetch(name, &OffsetSelection::All);
        let metadata_bytes: usize = offsets.iter().map(|it| it.metadata.len()).sum();
        bytes += name.len() + metadata_bytes + (1 + offsets.len()) * size_of::<CommittedOffset>();
        if bytes > REPLY_BYTES_MAX {
            return None;
        }
        page.0.push((name.to_string(), offsets));
    }
    Some(page)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::offsets::export::import;
    use control_api::ids::TopicId;
    use control_api::level::Level;

    #[test]
    fn only_changed_and_deleted_groups_are_reported_and_only_for_the_last_cursor() {
        let offset = CommittedOffset {
            topic: TopicId([1; 16]),
            partition: 0,
            offset: 1,
            leader_epoch: 0,
            metadata: String::new(),
            timestamp_ms: 0,
        };
        let groups = ["changed", "deleted", "idle"].map(|name| (name, offset.clone()));
        let mut state = import(Level::SHARE_GROUPS, groups.into_iter());
        let mut tracker = ChangeTracker::default();
        let first = tracker.look(&state, 1, None);
        assert_eq!(first.groups, None);
        state.remove_offsets("changed", &[(offset.topic, 0)]);
        state.remove_group("deleted");
        let second = tracker.look(&state, 1, Some(first.cursor));
        let expected = ["deleted", "changed"].map(|name| (name.to_owned(), Vec::new()));
        assert_eq!(second.groups, Some(OffsetPage(expected.into())));
        assert_eq!(tracker.look(&state, 1, Some(first.cursor)).groups, None);
    }
}
