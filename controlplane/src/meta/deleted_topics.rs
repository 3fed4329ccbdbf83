//! Keeps the remote tiers of deleted topics for a while, and restores topics from them (feature level 10).

use super::{Change, retained, tiering, topics};
use control_api::ids::{LeaderEpoch, TopicId};
use control_api::image::{MetadataEvent, MetadataImage, TopicRecord};
use control_api::level::Level;
use control_api::message::{ControlError, NewTopic};
use control_api::tiering::{DeletedTopic, TopicRestore};

/// Beyond either limit the oldest deleted topic is given up. They keep this part of the image below about 10 MB.
const TOPICS_MAX: usize = 1_000;
const PARTITIONS_MAX: usize = 50_000;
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
    let record = DeletedTopic {
        name: topic.name.clone(),
        configs: topic.configs.clone(),
        replication_factor: i16::try_from(factor).unwrap_or(i16::MAX),
        index: change.at.index,
        deleted_ms: change.image.store_claims.elapsed_ms,
        partitions,
    };
    set(change, topic.id, Some(record));
    let sizes = |(id, it): (&TopicId, &DeletedTopic)| (*id, it.index, it.partitions.len());
    while let Some(oldest) = oldest_beyond_limits(change.image.deleted_topics.iter().map(sizes)) {
        set(change, oldest, None);
        retained::forget(change, oldest);
    }
}

/// Each item is a topic, the index of its deletion and its number of partitions.
pub(super) fn oldest_beyond_limits(
    topics: impl Iterator<Item = (TopicId, u64, usize)>,
) -> Option<TopicId> {
    let all = Vec::from_iter(topics);
    let partitions: usize = all.iter().map(|(.., partitions)| partitions).sum();
    let (oldest, ..) = all.iter().min_by_key(|(_, index, _)| *index)?;
    (all.len() > TOPICS_MAX || partitions > PARTITIONS_MAX).then_some(*oldest)
}

/// Gives up the topics whose restore window and retention have ended. Brokers then delete the objects.
pub(super) fn expire(change: &mut Change, window_ms: u64) {
    let now_ms = change.image.store_claims.elapsed_ms;
    for (id, record) in change.image.deleted_topics.clone().iter() {
        if record.deleted_ms.saturating_add(window_ms) <= now_ms
            && !change.image.retained_topics.contains_key(id)
        {
            set(change, *id, None);
        }
    }
}

/// Undeletes a retained topic. Any other gets a new id, so no replica of the deleted one is taken for one of its own. Its leaders continue after the remote ends.
pub(super) fn restore(
    change: &mut Change,
    wanted: &TopicRestore,
) -> Result<TopicRecord, ControlError> {
    if let Some(restored) = change.image.topics.get(&wanted.new_id) {
        return Ok(restored.clone());
    }
    if let Some(result) = retained::repeated(change.image, wanted.new_id) {
        return result;
    }
    let takes_ids = change.image.feature_level >= Level::RETAINED_TOPICS;
    let is_named = |(id, name, _): &(TopicId, &str, u64)| {
        *name == wanted.name || takes_ids && id.to_string() == wanted.name
    };
    let named = change.image.restorable_topics().filter(is_named);
    let newest = named.max_by_key(|(.., index)| *index);
    let (id, ..) = newest.ok_or_else(|| not_found(change.image))?;
    if let Some(retained) = change.image.retained_topics.get(&id).cloned() {
        return retained::undelete(change, retained, wanted);
    }
    let deleted = change.image.deleted_topics[&id].clone();
    let new = NewTopic {
        name: wanted.new_name.clone(),
        id: wanted.new_id,
        partitions: i32::try_from(deleted.partitions.len()).unwrap_or(i32::MAX),
        replication_factor: deleted.replication_factor,
        assignment: Vec::new(),
        configs: deleted.configs.clone(),
    };
    let next = |(last, _): &(LeaderEpoch, _)| LeaderEpoch(last.0.saturating_add(1));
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

pub(super) fn set(change: &mut Change, topic: TopicId, record: Option<DeletedTopic>) {
    change.push(MetadataEvent::DeletedTopicChanged { topic, record });
}
