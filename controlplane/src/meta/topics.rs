//! Creating, deleting and extending topics.

use super::{Change, balancing, deleted_topics, eviction, placement, retained};
use control_api::backup::REPLACEMENT_PREFIX;
use control_api::ids::{LeaderEpoch, TopicId};
use control_api::image::{MetadataEvent, MetadataImage, PartitionRecord, TopicRecord};
use control_api::level::Level;
use control_api::message::{ControlError, NewPartitions, NewTopic};
use control_api::partitions::new_topic_min_isr;
use control_api::retained::Deleter;

/// Kafka's longest topic name.
const NAME_BYTES_MAX: usize = 249;

/// Repeated with the same id, it answers with the topic that is there, and does not bring back one that is not there any more.
pub(super) fn create(change: &mut Change, new: &NewTopic) -> Result<TopicRecord, ControlError> {
    create_named(change, new, &[], check_name)
}

/// As [`create`], with the first leader epoch of each partition.
pub(super) fn create_in_epochs(
    change: &mut Change,
    new: &NewTopic,
    epochs: &[LeaderEpoch],
) -> Result<TopicRecord, ControlError> {
    create_named(change, new, epochs, check_loaded_name)
}

fn create_named(
    change: &mut Change,
    new: &NewTopic,
    epochs: &[LeaderEpoch],
    check_name: fn(&MetadataImage, &str) -> Result<(), ControlError>,
) -> Result<TopicRecord, ControlError> {
    if let Some(known) = change.image.topics.get(&new.id) {
        return match known.name == new.name {
            true => Ok(known.clone()),
            false => Err(ControlError::InvalidRequest(
                "the topic id is already used by another topic".to_owned(),
            )),
        };
    }
    if change.unpublished.deleted.contains(&new.id) {
        return Err(ControlError::InvalidRequest(
            "a topic with this id was already created and deleted".to_owned(),
        ));
    }
    check_name(change.image, &new.name)?;
    if new.id == TopicId::ZERO {
        return Err(ControlError::InvalidRequest(
            "the topic id must not be zero".to_owned(),
        ));
    }
    check_topic_count(change)?;
    let mut partitions = match new.assignment.is_empty() {
        true => {
            let count = check_count(change, 0, new.partitions)?;
            let factor = super::short_topics::first_factor(change, new);
            placement::place(change, count, factor)?
        }
        false => {
            let count = i32::try_from(new.assignment.len()).unwrap_or(i32::MAX);
            check_count(change, 0, count)?;
            placement::assigned(change, &new.assignment, None)?
        }
    };
    for (partition, epoch) in partitions.iter_mut().zip(epochs) {
        partition.leader_epoch = *epoch;
    }
    let record = TopicRecord {
        id: new.id,
        name: new.name.clone(),
        partitions,
        configs: new.configs.clone(),
    };
    change.push(MetadataEvent::TopicCreated(record.clone()));
    let min_isr = new_topic_min_isr(
        change.image.feature_level,
        replication_factor(change, &record),
    );
    if min_isr > 1 {
        let topic = record.id;
        change.push(MetadataEvent::DefaultMinIsrSet { topic, min_isr });
    }
    super::short_topics::note_creation(change, new, replication_factor(change, &record));
    super::recovery::note_creation(change, record.id, 0, &record.partitions);
    if !new.assignment.is_empty() {
        balancing::mark_manual(change, new.id);
    }
    Ok(record)
}

fn check_topic_count(change: &Change) -> Result<(), ControlError> {
    let topics_max = change.rules.topics_max;
    if change.image.topics.len() >= topics_max {
        return Err(ControlError::InvalidRequest(format!(
            "The cluster can have at most {topics_max} topics."
        )));
    }
    Ok(())
}

/// Whether the cluster can have another topic with so many partitions.
pub(super) fn check_capacity(change: &Change, partitions: usize) -> Result<(), ControlError> {
    check_topic_count(change)?;
    check_count(change, 0, i32::try_from(partitions).unwrap_or(i32::MAX)).map(drop)
}

/// Whether the cluster can have so many more partitions.
pub(super) fn check_growth(change: &Change, partitions: usize) -> Result<(), ControlError> {
    if partitions > 0 {
        check_count(change, 0, i32::try_from(partitions).unwrap_or(i32::MAX))?;
    }
    Ok(())
}

/// Answers with the record that was deleted. With a time, the topic can be undeleted.
pub(super) fn delete(
    change: &mut Change,
    id: TopicId,
    retained_from_ms: Option<i64>,
) -> Result<TopicRecord, ControlError> {
    let record = remove(change, id, retained_from_ms, None)?;
    eviction::enforce_limits(change);
    Ok(record)
}

/// As [`delete`], but the caller enforces the limits of deleted topics.
pub(super) fn remove(
    change: &mut Change,
    id: TopicId,
    retained_from_ms: Option<i64>,
    by: Option<&Deleter>,
) -> Result<TopicRecord, ControlError> {
    let known = change.image.topics.get(&id).cloned();
    let record = known.ok_or(ControlError::UnknownTopic)?;
    if let Some(deleted_ms) = retained_from_ms {
        retained::retain(change, &record, deleted_ms);
    }
    deleted_topics::keep(change, &record);
    if let Some(by) = by {
        deleted_topics::note_deletion(change, id, by);
    }
    super::stale_names::note_deletion(change, &record);
    if change.image.mirrors.topics.contains_key(&id) {
        change.push(MetadataEvent::MirroredTopicChanged {
            topic: id,
            record: None,
        });
    }
    change.push(MetadataEvent::TopicDeleted(id));
    let deleted_max = change.rules.deleted_topics_max;
    change.unpublished.forget_topic(id, deleted_max);
    change.integrity.forget_topic(id);
    if !change.image.deleted_topics.is_retained(id) {
        retained::forget(change, id);
    }
    Ok(record)
}

/// Answers with the record after the change.
pub(super) fn extend(
    change: &mut Change,
    new: &NewPartitions,
) -> Result<TopicRecord, ControlError> {
    let invalid = |text: String| Err(ControlError::InvalidPartitions(text));
    let topic = change
        .image
        .topics
        .get(&new.topic)
        .ok_or(ControlError::UnknownTopic)?;
    let existing = topic.partitions.len();
    if new.count < 1 || new.count as usize <= existing {
        let count = new.count;
        return match count as usize == existing {
            true => invalid(format!("Topic already has {existing} partition(s).")),
            false => invalid(format!(
                "The topic {} currently has {existing} partition(s); {count} would not be an increase.",
                topic.name
            )),
        };
    }
    let added = check_count(change, existing, new.count)?;
    let factor = replication_factor(change, topic);
    let mut records: Vec<PartitionRecord> = match new.assignment.is_empty() {
        true => placement::place(change, added, i16::try_from(factor).unwrap_or(i16::MAX))?,
        false if new.assignment.len() == added => {
            let required = change.rules.keeps_replication_factor.then_some(factor);
            placement::assigned(change, &new.assignment, required)?
        }
        false => {
            return Err(ControlError::InvalidAssignment(format!(
                "Attempted to add {added} additional partition(s), but only {} assignment(s) were specified.",
                new.assignment.len()
            )));
        }
    };
    // Clients may know higher epochs from a topic of this name that had more partitions.
    if let Some(succession) = change.image.successions.get(&new.topic) {
        (records.iter_mut()).for_each(|it| it.leader_epoch = succession.first_epoch);
    }
    let first = u32::try_from(existing).expect("bounded by the partitions a topic may have");
    change.push(MetadataEvent::PartitionsAdded {
        topic: new.topic,
        first,
        records: records.clone(),
    });
    super::recovery::note_creation(change, new.topic, first, &records);
    if !new.assignment.is_empty() {
        balancing::mark_manual(change, new.topic);
    }
    let extended = change.image.topics.get(&new.topic).cloned();
    extended.ok_or(ControlError::UnknownTopic)
}

/// That of the first partition. During a reassignment it is the target's: the partition then lists old and new replicas together.
pub(super) fn replication_factor(change: &Change, topic: &TopicRecord) -> usize {
    let first = topic.partitions.first();
    let replicas = first.map_or(1, |first| first.replicas.len());
    match change.unpublished.moves.get(&(topic.id, 0)) {
        Some(ongoing) if change.rules.keeps_replication_factor => {
            replicas.saturating_sub(ongoing.removing.len())
        }
        Some(_) | None => replicas,
    }
}

/// How many partitions are to be added to `existing` for a total of `count`.
fn check_count(change: &Change, existing: usize, count: i32) -> Result<usize, ControlError> {
    let invalid = |text: String| Err(ControlError::InvalidPartitions(text));
    let Some(count) = usize::try_from(count).ok().filter(|count| *count > 0) else {
        return invalid(
            "Number of partitions was set to an invalid non-positive value.".to_owned(),
        );
    };
    let rules = change.rules;
    if count > rules.partitions_per_topic_max {
        return invalid(format!(
            "A topic can have at most {} partitions.",
            rules.partitions_per_topic_max
        ));
    }
    let added = count - existing;
    if *change.partition_count + added > rules.partitions_max {
        return invalid(format!(
            "The cluster can have at most {} partitions.",
            rules.partitions_max
        ));
    }
    Ok(added)
}

/// As [`check_name`], but from feature level 13 on it may be the hidden name of a replacement.
pub fn check_loaded_name(image: &MetadataImage, name: &str) -> Result<(), ControlError> {
    let replaced = name.strip_prefix(REPLACEMENT_PREFIX);
    match replaced.filter(|_| image.feature_level >= Level::GUARDED_RESTORES) {
        Some(_) if image.topic_ids.contains_key(name) => Err(ControlError::TopicExists),
        Some(replaced) => match check_name(image, replaced) {
            Err(ControlError::TopicExists) => Ok(()),
            checked => checked,
        },
        None => check_name(image, name),
    }
}

/// Whether a new topic may have the name.
pub fn check_name(image: &MetadataImage, name: &str) -> Result<(), ControlError> {
    let invalid = |text: String| {
        Err(ControlError::InvalidTopic(format!(
            "Topic name is invalid: {text}"
        )))
    };
    if name.is_empty() {
        return invalid("the empty string is not allowed".to_owned());
    }
    if name == "." || name == ".." {
        return invalid(format!("'{name}' is not allowed"));
    }
    if name.len() > NAME_BYTES_MAX {
        return invalid(format!(
            "the length of '{name}' is longer than the max allowed length {NAME_BYTES_MAX}"
        ));
    }
    let legal = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    if !name.bytes().all(legal) {
        return invalid(format!(
            "'{name}' contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'"
        ));
    }
    if image.topic_ids.contains_key(name) {
        return Err(ControlError::TopicExists);
    }
    match colliding(image, name) {
        Some(other) => Err(ControlError::InvalidTopic(format!(
            "Topic '{name}' collides with existing topic: {other}"
        ))),
        None => Ok(()),
    }
}

/// Kafka's metric names turn '.' into '_', so two topics that differ in nothing else would share theirs. Only those spellings are followed
/// that some topic begins with: to look at all topics for each new one keeps a controller from its heartbeats.
fn colliding(image: &MetadataImage, name: &str) -> Option<String> {
    const ALIKE: [char; 2] = ['.', '_'];
    let begins_a_name = |start: &String| {
        let next = image.topic_ids.key_from(start.clone());
        next.is_some_and(|next| next.starts_with(start))
    };
    let mut words = name.split(ALIKE);
    let mut spellings = vec![words.next()?.to_owned()];
    for word in words {
        let longer = |start| ALIKE.map(|between| format!("{start}{between}{word}"));
        let all = spellings.into_iter().flat_map(longer);
        spellings = all.filter(begins_a_name).collect();
    }
    let mut spellings = spellings.into_iter();
    spellings.find(|other| image.topic_ids.contains_key(other))
}
