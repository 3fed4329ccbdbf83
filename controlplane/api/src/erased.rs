//! Topics that are gone for good (feature level 13).
//!
//! The metadata remembers them, so a broker that was stopped erases their files instead of taking
//! them for strays, and a purge outlasts every restart. See `docs/internals/deleted-topics.md`.

use crate::ids::TopicId;
use crate::image::MetadataImage;
use rkyv::{Archive, Deserialize, Serialize};

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ErasedTopic {
    /// Its ACLs say who may purge the topic.
    pub name: String,
    /// The topic from whose backup it was loaded. A purge of that one covers it.
    pub source: Option<TopicId>,
    pub stage: ErasureStage,
    /// That of the command that erased it, or purged it. One purge may cover several topics.
    pub index: u64,
    /// [`crate::tiering::StoreClaims::elapsed_ms`] at that command.
    pub elapsed_ms: u64,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErasureStage {
    /// Its directories go. Other copies of its records stay until they are overwritten or expire.
    Expired,
    /// Every copy goes, and the object store may still have some.
    Purging,
    /// The object store has none. Each broker knows whether its own files have any.
    Purged,
}

impl MetadataImage {
    /// Whether the topic is known to have been deleted, whether or not it can come back.
    pub fn is_deleted(&self, topic: TopicId) -> bool {
        self.deleted_topics.contains(topic) || self.erased_topics.contains_key(&topic)
    }

    pub fn knows_topic(&self, topic: TopicId) -> bool {
        self.topics.contains_key(&topic) || self.is_deleted(topic)
    }

    /// Whether a purge was asked for, however far it has come.
    pub fn is_purged(&self, topic: TopicId) -> bool {
        (self.erased_topics.get(&topic)).is_some_and(|it| it.stage != ErasureStage::Expired)
    }

    pub fn is_purging(&self, topic: TopicId) -> bool {
        (self.erased_topics.get(&topic)).is_some_and(|it| it.stage == ErasureStage::Purging)
    }

    pub fn purged_topics(&self) -> impl Iterator<Item = (TopicId, &ErasedTopic)> {
        let all = self.erased_topics.iter().map(|(id, it)| (*id, it));
        all.filter(|(_, it)| it.stage != ErasureStage::Expired)
    }

    /// The purged topics that the object store may still have.
    pub fn pending_purges(&self) -> impl Iterator<Item = (TopicId, &ErasedTopic)> {
        self.purged_topics()
            .filter(|(_, it)| it.stage == ErasureStage::Purging)
    }

    /// Whether a purge waits for a snapshot that has it.
    pub fn has_unstored_purge(&self) -> bool {
        (self.pending_purges()).any(|(_, it)| it.index > self.store_claims.current.index)
    }
}
