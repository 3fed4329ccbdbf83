//! The list of deleted topics that can come back. See `docs/internals/deleted-topics.md`.

use crate::ids::TopicId;
use crate::map::Map;
use crate::retained::{Deletion, RetainedTopic};
use crate::tiering::TieredTopic;

/// Its records are in one or two places, each with a deadline of its own.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeletedTopic {
    /// On the brokers' disks, for `deleted.topic.retention.ms`.
    pub retained: Option<RetainedTopic>,
    /// In the remote tier, for `--tiered-restore-window` and at least as long as on the disks.
    pub tiered: Option<TieredTopic>,
    /// `None` below feature level 13.
    pub deletion: Option<Deletion>,
}

impl DeletedTopic {
    /// The name that it had, and the index of the metadata entry that deleted it.
    pub fn name_and_index(&self) -> (&str, u64) {
        match (&self.retained, &self.tiered) {
            (Some(retained), _) => (&retained.record.name, retained.index),
            (None, Some(tiered)) => (&tiered.name, tiered.index),
            (None, None) => unreachable!("the list drops a topic whose records are nowhere"),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeletedTopics(Map<TopicId, DeletedTopic>);

impl DeletedTopics {
    pub fn get(&self, topic: TopicId) -> Option<&DeletedTopic> {
        self.0.get(&topic)
    }

    pub fn contains(&self, topic: TopicId) -> bool {
        self.0.contains_key(&topic)
    }

    pub fn iter(&self) -> impl Iterator<Item = (TopicId, &DeletedTopic)> {
        self.0.iter().map(|(id, it)| (*id, it))
    }

    pub fn is_retained(&self, topic: TopicId) -> bool {
        self.retained(topic).is_some()
    }

    pub fn retained(&self, topic: TopicId) -> Option<&RetainedTopic> {
        self.get(topic)?.retained.as_ref()
    }

    pub fn tiered(&self, topic: TopicId) -> Option<&TieredTopic> {
        self.get(topic)?.tiered.as_ref()
    }

    pub fn deletion(&self, topic: TopicId) -> Option<&Deletion> {
        self.get(topic)?.deletion.as_ref()
    }

    pub fn all_retained(&self) -> impl Iterator<Item = &RetainedTopic> {
        self.0.values().filter_map(|it| it.retained.as_ref())
    }

    pub fn all_tiered(&self) -> impl Iterator<Item = (TopicId, &TieredTopic)> {
        self.iter()
            .filter_map(|(id, it)| Some((id, it.tiered.as_ref()?)))
    }

    /// Adds the topic if it is missing, and drops it if its records are nowhere afterwards.
    pub fn change(&mut self, topic: TopicId, change: impl FnOnce(&mut DeletedTopic)) {
        let entry = self.0.get_or_default(topic);
        change(entry);
        if entry.retained.is_none() && entry.tiered.is_none() {
            self.0.remove(&topic);
        }
    }
}
