//! Topics that were created with the default replication factor while brokers were absent or
//! cordoned (feature level 13). The balancer adds their missing replicas.

use super::Change;
use control_api::ids::TopicId;
use control_api::image::{MetadataEvent, TopicRecord};
use control_api::level::Level;
use control_api::message::NewTopic;
use control_api::offsets_topic::is_offsets_topic;
use control_api::partitions::{
    default_replication_factor, new_topic_min_isr, wanted_replication_factor,
};
use std::collections::BTreeSet;

/// The number of replicas that a topic without an assignment starts with.
pub(super) fn first_factor(change: &Change, new: &NewTopic) -> i16 {
    if new.replication_factor == -1 && change.image.feature_level >= Level::GUARDED_RESTORES {
        default_replication_factor(change.image)
    } else {
        new.replication_factor
    }
}

pub(super) fn note_creation(change: &mut Change, new: &NewTopic, replicas: usize) {
    let has_default = new.replication_factor == -1 || is_offsets_topic(&new.name, new.id);
    let wanted = wanted_replication_factor(change.image);
    if change.image.feature_level >= Level::GUARDED_RESTORES
        && has_default
        && new.assignment.is_empty()
        && replicas < usize::from(wanted)
    {
        change.push(MetadataEvent::WantedFactorSet {
            topic: new.id,
            factor: Some(wanted),
        });
    }
}

/// Runs after each command. A topic stops waiting when it has its replicas, when an operator has
/// chosen them, or when it can no longer be undeleted.
pub(super) fn review(change: &mut Change) {
    if change.image.wanted_factors.is_empty() {
        return;
    }
    for topic in BTreeSet::from_iter(change.events.iter().filter_map(affected_topic)) {
        let Some(&wanted) = change.image.wanted_factors.get(&topic) else {
            continue;
        };
        if let Some(record) = change.image.topics.get(&topic) {
            let is_manual = change.unpublished.manual_topics.contains(&topic);
            let factor = settled_factor(change, record);
            let Some(factor) = factor.filter(|it| is_manual || *it >= usize::from(wanted)) else {
                continue;
            };
            let min_isr = new_topic_min_isr(change.image.feature_level, factor);
            if min_isr > change.image.default_min_isr(topic) {
                change.push(MetadataEvent::DefaultMinIsrSet { topic, min_isr });
            }
        } else if change.image.is_live_or_retained(topic) {
            continue;
        }
        let factor = None;
        change.push(MetadataEvent::WantedFactorSet { topic, factor });
    }
}

/// The fewest replicas of any partition. `None` during a reassignment.
fn settled_factor(change: &Change, topic: &TopicRecord) -> Option<usize> {
    let keys = (topic.id, 0)..=(topic.id, u32::MAX);
    if change.unpublished.moves.range(keys).next().is_some() {
        return None;
    }
    topic.partitions.iter().map(|it| it.replicas.len()).min()
}

fn affected_topic(event: &MetadataEvent) -> Option<TopicId> {
    if let MetadataEvent::PartitionChanged { topic, .. }
    | MetadataEvent::TopicDeleted(topic)
    | MetadataEvent::RetainedTopicChanged { topic, .. } = event
    {
        return Some(*topic);
    }
    None
}
