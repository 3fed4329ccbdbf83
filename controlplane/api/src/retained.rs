//! Deleted topics whose files the brokers retain, so that they can be undeleted (feature level 12).
//!
//! An undeleted topic keeps its id, and with it its directories, its groups' offsets, its remote
//! tier and its backup. See `docs/internals/deleted-topics.md`.

use crate::backup::REPLACEMENT_PREFIX;
use crate::ids::TopicId;
use crate::image::{MetadataImage, TopicRecord};
use crate::mirror::MirroredTopic;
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
        self.topics.contains_key(&topic) || self.retained_topics.contains_key(&topic)
    }

    /// Whether this deleted topic is a restored one that is about to get the name of another.
    pub fn is_pending_replacement(&self, topic: TopicId) -> bool {
        let load = self.backup.loads.get(&topic);
        let is_pending = load.is_some_and(|it| it.at_ms.is_some() && it.is_pending());
        let deleted = self.retained_topics.get(&topic).filter(|_| is_pending);
        let wanted = deleted.and_then(|it| it.record.name.strip_prefix(REPLACEMENT_PREFIX));
        wanted.is_some_and(|name| !self.topic_ids.contains_key(name))
    }

    /// The name in the topic's directories, which stays when it is undeleted under another one.
    pub fn directory_name<'a>(&'a self, topic: TopicId, name: &'a str) -> &'a str {
        let undeletion = self.undeletions.get(&topic);
        undeletion.map_or(name, |it| &it.directory_name)
    }

    /// The deleted topics that can come back, each with its name and the index of its deletion.
    /// Those that are not retained have only their records in tiered storage.
    pub fn restorable_topics(&self) -> impl Iterator<Item = (TopicId, &str, u64)> {
        let retained = self.retained_topics.iter();
        let retained = retained.map(|(id, it)| (*id, it.record.name.as_str(), it.index));
        let tiered = self.deleted_topics.iter();
        let tiered = tiered.filter(|(id, _)| !self.retained_topics.contains_key(id));
        retained.chain(tiered.map(|(id, it)| (*id, it.name.as_str(), it.index)))
    }
}
