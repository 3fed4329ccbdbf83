//! The part of a topic's protection that is checked when a command is applied.

use super::configs;
use control_api::ids::TopicId;
use control_api::image::{MetadataImage, TopicRecord};
use control_api::message::{ConfigChange, ConfigResource, ControlError};
use std::collections::BTreeMap;

const PROTECTION: &str = "deletion.protection";
pub(crate) const REVERSAL: &str = "reverse it, which truncates it";

/// `action` completes the sentence "... before you ...".
pub fn check_unprotected(
    image: &MetadataImage,
    topic: TopicId,
    action: &str,
) -> Result<(), ControlError> {
    let protected = image.topics.get(&topic);
    let protected = protected.filter(|it| is_guarded(image, it));
    protected.map_or(Ok(()), |it| Err(refusal(it, action)))
}

/// A mirror's copy follows its source, so its protection begins at its promotion.
pub(crate) fn is_guarded(image: &MetadataImage, topic: &TopicRecord) -> bool {
    let value = topic.configs.get(PROTECTION);
    // The config tables also trim control characters.
    let is_set = value.is_some_and(|it| configs::is_true(it.trim_matches(|it| it <= ' ')));
    is_set && (image.mirrors.topics.get(&topic.id)).is_none_or(|it| it.is_promoted())
}

pub(crate) fn refusal(topic: &TopicRecord, action: &str) -> ControlError {
    ControlError::PolicyViolation(format!(
        "Topic {} is protected. Set {PROTECTION}=false in a request of its own before you {action}.",
        topic.name
    ))
}

/// A checksum of everything that the protection of these changes depends on.
///
/// Whether a change keeps fewer records follows from the config tables, which `apply` must not use.
/// So the leader checks that, and the command is applied only if this value is still the same.
pub(crate) fn fingerprint(image: &MetadataImage, changes: &[ConfigChange]) -> u32 {
    let is_of_broker = |it: &ConfigChange| matches!(it.resource, ConfigResource::Broker(_));
    let mut topics = Vec::new();
    if changes.iter().any(is_of_broker) {
        topics.extend(image.topics.values());
    } else {
        topics.extend(changes.iter().filter_map(|it| match &it.resource {
            ConfigResource::Topic(id) => image.topics.get(id),
            ConfigResource::Broker(_) | ConfigResource::Group(_) => None,
        }));
    }
    topics.retain(|it| is_guarded(image, it));
    if topics.is_empty() {
        return 0;
    }
    let of_topics = topics.iter().map(|it| (it.id.0.to_vec(), &it.configs));
    let of_brokers = image.broker_configs.iter().map(|(broker, configs)| {
        let id = broker.map_or(-1, |it| it.0);
        (id.to_le_bytes().to_vec(), configs)
    });
    let append = |crc, (key, configs): (Vec<u8>, &BTreeMap<String, String>)| {
        let texts = configs
            .iter()
            .flat_map(|(name, value)| [name, "=", value, "\n"]);
        let crc = crc32c::crc32c_append(crc, &key);
        texts.fold(crc, |crc, it| crc32c::crc32c_append(crc, it.as_bytes()))
    };
    of_topics.chain(of_brokers).fold(1, append)
}
