//! Deleted topics whose files the brokers retain, so that they can be undeleted (feature level 12).
//!
//! An undeleted topic keeps its id, and with it its directories, its groups' offsets, its remote
//! tier and its backup. See `docs/internals/deleted-topics.md`.

use crate::ids::TopicId;
use crate::image::{MetadataImage, TopicRecord};
use crate::level::Level;
use crate::mirror::MirroredTopic;
use crate::readers::Readers;
use crate::transactions::Marker;
use rkyv::{Archive, Deserialize, Serialize};

/// The most markers or topics in one call.
pub const ITEMS_MAX: usize = 4_096;

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct RetainedTopic {
    /// As it was at its deletion, except that each ISR also has the eligible leader replicas.
    pub record: TopicRecord,
    pub default_min_isr: u32,
    /// Of a promoted mirror, whose logs have the source's gaps.
    pub mirrored: Option<MirroredTopic>,
    /// The index of the metadata entry that deleted it.
    pub index: u64,
    pub deleted_ms: i64,
    /// Those that coordinators could not write, in their order, each with its partition. They are
    /// in the image so that a restore of the controllers keeps them.
    pub missed_markers: Vec<(u32, Marker)>,
}

/// From feature level 13 on: who deleted a topic, and who could read it then. It stays while the
/// topic can come back.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Deletion {
    pub by: Deleter,
    pub readers: Readers,
}

/// Both are empty for a command of the controllers.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Deleter {
    pub principal: String,
    /// Its host and client id, which tell the users of one principal apart.
    pub client: String,
}

/// The last time that a topic was undeleted. It stays while the topic is live or retained.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Undeletion {
    /// The name that the topic was created with.
    pub directory_name: String,
    pub index: u64,
    /// Random, so that a repeated command is recognized.
    pub token: TopicId,
}

/// Ends the retention of deleted topics. It has no effect on live ones.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Purge {
    pub topics: Vec<TopicId>,
    /// A topic that was deleted after this index stays, because the caller has not seen that.
    pub index_max: u64,
    /// Whether the records in tiered storage go too, instead of at the end of their own window.
    pub includes_tiers: bool,
}

impl MetadataImage {
    /// Whether the topic exists or can be undeleted.
    pub fn is_live_or_retained(&self, topic: TopicId) -> bool {
        self.topics.contains_key(&topic) || self.deleted_topics.is_retained(topic)
    }

    /// The name that a deleted topic had, if it can come back.
    pub fn deleted_name(&self, topic: TopicId) -> Option<&str> {
        Some(self.deleted_topics.get(topic)?.name_and_index().0)
    }

    /// The last deleted topic with this name or id, and the index of its deletion.
    pub fn find_deleted(&self, name_or_id: &str) -> Option<(TopicId, u64)> {
        let takes_ids = self.feature_level >= Level::RETAINED_TOPICS;
        let is_named = |(id, name, _): &(TopicId, &str, u64)| {
            *name == name_or_id || takes_ids && id.to_string() == name_or_id
        };
        let named = self.restorable_topics().filter(is_named);
        named
            .map(|(id, _, index)| (id, index))
            .max_by_key(|it| it.1)
    }

    /// The name in the topic's directories, which stays when it is undeleted under another one.
    pub fn directory_name<'a>(&'a self, topic: TopicId, name: &'a str) -> &'a str {
        let undeletion = self.undeletions.get(&topic);
        undeletion.map_or(name, |it| &it.directory_name)
    }

    /// The deleted topics that can come back, each with its name and the index of its deletion.
    /// Those that are not retained have only their records in tiered storage.
    pub fn restorable_topics(&self) -> impl Iterator<Item = (TopicId, &str, u64)> {
        self.deleted_topics.iter().map(|(id, topic)| {
            let (name, index) = topic.name_and_index();
            (id, name, index)
        })
    }
}
