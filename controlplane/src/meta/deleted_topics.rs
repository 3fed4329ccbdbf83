//! Keeps the remote tiers of deleted topics for a while, and restores topics from them (feature level 10).

use super::{Change, eviction, placement, retained, tiering, topics};
use control_api::ids::{LeaderEpoch, TopicId};
use control_api::image::{MetadataEvent, MetadataImage, TopicRecord};
use control_api::level::Level;
use control_api::message::{ControlError, NewTopic};
use control_api::readers::Readers;
use control_api::retained::{Deleter, Deletion};
use control_api::succession::NameAssignment;
use control_api::tiering::{TieredTopic, TopicRestore};

const NAMES_SHOWN_MAX: usize = 20;

/// Call it before the topic is deleted. It has no effect unless the store has records of the topic.
pub(super) fn keep(change: &mut Change, topic: &TopicRecord) {
    let partitions = Vec::from_iter((0..).zip(&topic.partitions).map(|(number, record)| {
        let state = change.image.replica_state(topic.id, number);
        (record.leader_epoch, state.and_then(|it| it.remote))
    }));
    let mut tiers = partitions.iter().filter_map(|(_, remote)| *remote);
    if tiers.all(|it| it.is_empty()) {
        return;
    }
    let factor = topics::replication_factor(change, topic);
    let record = TieredTopic {
        name: topic.name.clone(),
        configs: topic.configs.clone(),
        replication_factor: i16::try_from(factor).unwrap_or(i16::MAX),
        index: change.at.index,
        deleted_ms: change.image.store_claims.elapsed_ms,
        partitions,
    };
    set(change, topic.id, Some(record));
    if change.image.feature_level < Level::GUARDED_RESTORES {
        eviction::evict_tiered(change);
    }
}

/// Gives up the topics whose restore window and retention have ended. Brokers then delete the objects.
pub(super) fn expire(change: &mut Change, window_ms: u64) {
    let now_ms = change.image.store_claims.elapsed_ms;
    let has_ended = |it: &TieredTopic| it.deleted_ms.saturating_add(window_ms) <= now_ms;
    for (id, topic) in change.image.deleted_topics.clone().iter() {
        if topic.retained.is_none() && topic.tiered.as_ref().is_some_and(has_ended) {
            set(change, id, None);
        }
    }
}

/// The result of an earlier command with this token, if there was one.
pub(super) fn repeated(
    image: &MetadataImage,
    token: TopicId,
) -> Option<Result<TopicRecord, ControlError>> {
    if let Some(restored) = image.topics.get(&token) {
        return Some(Ok(restored.clone()));
    }
    let (topic, _) = image.undeletions.iter().find(|it| it.1.token == token)?;
    let record = image.topics.get(topic).cloned();
    Some(record.ok_or(ControlError::UnknownTopic))
}

/// The undeletion below feature level 13.
pub(super) fn restore(
    change: &mut Change,
    wanted: &TopicRestore,
) -> Result<TopicRecord, ControlError> {
    if let Some(result) = repeated(change.image, wanted.new_id) {
        return result;
    }
    let found = change.image.find_deleted(&wanted.name);
    let (topic, _) = found.ok_or_else(|| not_found(change.image))?;
    if let Some(retained) = change.image.deleted_topics.retained(topic) {
        topics::check_name(change.image, &wanted.new_name)?;
        topics::check_capacity(change, retained.record.partitions.len())?;
    }
    bring_back(change, &NameAssignment::of(wanted, topic), None)
}

/// Whether there are enough brokers for a topic that has only its remote tier.
pub(super) fn check_placement(change: &Change, topic: TopicId) -> Result<(), ControlError> {
    let deleted = change.image.deleted_topics.tiered(topic);
    let deleted = deleted.ok_or(ControlError::UnknownTopic)?;
    placement::place(change, 1, deleted.replication_factor).map(drop)
}

/// Undeletes a retained topic. Any other gets a new id, so no replica of the deleted one is taken
/// for one of its own, and its leaders continue after the remote ends.
pub(super) fn bring_back(
    change: &mut Change,
    wanted: &NameAssignment,
    first_epoch: Option<LeaderEpoch>,
) -> Result<TopicRecord, ControlError> {
    let id = wanted.topic;
    if let Some(mut retained) = change.image.deleted_topics.retained(id).cloned() {
        if let Some(configs) = &wanted.configs {
            retained.record.configs.clone_from(configs);
        }
        return retained::undelete(change, retained, &wanted.name, wanted.token, first_epoch);
    }
    let deleted = change.image.deleted_topics.tiered(id).cloned();
    let deleted = deleted.ok_or(ControlError::UnknownTopic)?;
    let new = NewTopic {
        name: wanted.name.clone(),
        id: wanted.token,
        partitions: i32::try_from(deleted.partitions.len()).unwrap_or(i32::MAX),
        replication_factor: deleted.replication_factor,
        assignment: Vec::new(),
        configs: deleted.configs.clone(),
    };
    let next =
        |(last, _): &(LeaderEpoch, _)| first_epoch.unwrap_or(LeaderEpoch(last.0.saturating_add(1)));
    let epochs = Vec::from_iter(deleted.partitions.iter().map(next));
    let topic = topics::create_in_epochs(change, &new, &epochs)?;
    for (number, (_, remote)) in (0..).zip(&deleted.partitions) {
        tiering::set(change, (topic.id, number), *remote);
    }
    set(change, id, None);
    Ok(topic)
}

fn not_found(image: &MetadataImage) -> ControlError {
    let mut all = Vec::from_iter(image.restorable_topics());
    all.sort_by_key(|(.., index)| std::cmp::Reverse(*index));
    let names = Vec::from_iter(all.iter().take(NAMES_SHOWN_MAX).map(|(_, name, _)| *name));
    let reason = "it was not deleted, or its restore window has ended";
    ControlError::InvalidRequest(match names.is_empty() {
        true => reason.to_owned(),
        false => format!("{reason}; these can be restored: {}", names.join(", ")),
    })
}

pub(super) fn set(change: &mut Change, topic: TopicId, record: Option<TieredTopic>) {
    change.push(MetadataEvent::DeletedTopicChanged { topic, record });
}

/// Stores who may read the topic now. It has no effect unless the topic can come back.
pub(super) fn note_deletion(change: &mut Change, topic: TopicId, by: &Deleter) {
    let record = change.image.deleted_name(topic).map(|name| Deletion {
        by: by.clone(),
        readers: Readers::of_name(change.image, name).bounded(),
    });
    if let Some(record) = record {
        change.push(MetadataEvent::DeletionChanged { topic, record });
    }
}
