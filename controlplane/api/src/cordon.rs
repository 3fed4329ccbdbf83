//! Cordoned brokers (KIP-1066): they keep the replicas that they have and are given no new ones.
//!
//! A broker has one log directory, so it is cordoned whenever its `cordoned.log.dirs` is not empty.

use crate::ids::BrokerId;
use crate::image::MetadataImage;

pub use config_tables::topic_config::CORDONED_LOG_DIRS;

/// The value that stands for all log directories.
pub const ALL_LOG_DIRS: &str = "*";

/// Applying a command depends on this function, so its result must not change within a feature level.
pub fn is_cordoned(image: &MetadataImage, broker: BrokerId) -> bool {
    let configs = image.broker_configs.get(&Some(broker));
    let value = configs.and_then(|configs| configs.get(CORDONED_LOG_DIRS));
    value.is_some_and(|value| log_dirs(value).next().is_some())
}

/// The entries of a `cordoned.log.dirs` value.
pub fn log_dirs(value: &str) -> impl Iterator<Item = &str> {
    let entries = value.split(',').map(str::trim);
    entries.filter(|entry| !entry.is_empty())
}

/// Kafka's error message for a manual assignment that includes a cordoned broker.
pub fn assignment_error(broker: BrokerId) -> String {
    format!(
        "The manual partition assignment includes broker {broker}, but all its log directories are cordoned."
    )
}
