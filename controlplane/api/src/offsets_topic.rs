//! The read-only `__consumer_offsets` topic: how it is recognized, and how its leader learns of changed offsets. Needs feature level 10.
//!
//! Early releases let users create a topic of that name. Every other topic's id is a version 4 UUID, so this one gets version 8.

use crate::ids::TopicId;
use crate::image::MetadataImage;
use crate::level::Level;
use crate::tiering::OffsetPage;
use config_tables::topic_config::{OFFSETS_TOPIC, OFFSETS_TOPIC_ENABLE, broker_value};
use rkyv::{Archive, Deserialize, Serialize};

const VERSION_BYTE: usize = 6;
const UUID_VERSION: u8 = 8;

/// The reply to `ListChangedOffsets`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct ChangedOffsets {
    /// For the next call.
    pub cursor: u64,
    /// All offsets of each group that may have changed. A deleted group has none. `None` if the caller must read every group, because
    /// its cursor is unknown or too much has changed.
    pub groups: Option<OffsetPage>,
}

pub fn is_enabled(image: &MetadataImage) -> bool {
    let configs = image.broker_configs.get(&None);
    image.feature_level >= Level::SHARE_GROUPS
        && configs.is_some_and(|it| broker_value(it, OFFSETS_TOPIC_ENABLE) == "true")
}

/// Turns a random topic id into one for the offsets topic.
pub fn mark(mut id: TopicId) -> TopicId {
    id.0[VERSION_BYTE] = id.0[VERSION_BYTE] & 0x0f | UUID_VERSION << 4;
    id
}

pub fn is_offsets_topic(name: &str, id: TopicId) -> bool {
    name == OFFSETS_TOPIC && id.0[VERSION_BYTE] >> 4 == UUID_VERSION
}
