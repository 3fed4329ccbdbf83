//! Remembers the topics that are gone for good, and the purges among them (feature level 13).

use super::{Change, retained, topics};
use control_api::backup::{TopicLoad, is_hidden, replacement_name};
use control_api::erased::{ErasedTopic, ErasureStage};
use control_api::ids::TopicId;
use control_api::image::{MetadataEvent, MetadataImage};
use control_api::level::Level;
use control_api::message::ControlError;
use control_api::retained::Purge;
use std::collections::BTreeSet;

/// For each stage. Beyond it the oldest are forgotten, but no pending purge is.
const TOPICS_MAX: usize = 1_000;

/// The topic that this event takes off one of the image's lists, with its name.
pub(super) fn departure(image: &MetadataImage, event: &MetadataEvent) -> Option<(TopicId, String)> {
    let (MetadataEvent::TopicDeleted(topic)
    | MetadataEvent::RetainedTopicChanged {
        topic,
        record: None,
    }
    | MetadataEvent::DeletedTopicChanged {
        topic,
        record: None,
    }) = event
    else {
        return None;
    };
    let live = image.topics.get(topic).map(|it| &*it.name);
    let name = live.or_else(|| image.deleted_name(*topic))?;
    (image.feature_level >= Level::GUARDED_RESTORES).then(|| (*topic, name.to_owned()))
}

/// For the end of every command. Only then is it clear which topics have left all lists.
pub(super) fn finish_command(change: &mut Change) {
    if !change.departures.is_empty() {
        record_departures(change);
        forget_oldest(change, ErasureStage::Expired);
    }
}

fn record_departures(change: &mut Change) {
    for (topic, name) in change.departures.clone() {
        if !change.image.knows_topic(topic) {
            set(change, topic, name, ErasureStage::Expired);
        }
    }
}

pub(super) fn purge(change: &mut Change, wanted: &Purge) -> Result<(), ControlError> {
    if change.image.feature_level < Level::GUARDED_RESTORES || !wanted.includes_tiers {
        retained::purge(change, wanted);
        return Ok(());
    }
    if change.image.pending_purges().count() >= TOPICS_MAX {
        return Err(ControlError::LimitReached(format!(
            "the object store has yet to erase {TOPICS_MAX} purged topics; purge this deleted topic later"
        )));
    }
    let origins = find_origins(change.image, &wanted.topics);
    retained::purge(change, wanted);
    record_departures(change);
    let erased = &change.image.erased_topics;
    let named = wanted.topics.iter().filter_map(|id| erased.get(id));
    // An earlier topic of the name, or a cancelled replacement, may have had the same records.
    let names = named.flat_map(|it| [it.name.clone(), replacement_name(&it.name)]);
    let names = BTreeSet::from_iter(names);
    let is_wanted =
        |it: &ErasedTopic| it.stage == ErasureStage::Expired && names.contains(&it.name);
    let found = erased.iter().filter(|(_, it)| is_wanted(it));
    let mut topics = Vec::from_iter(found.map(|(id, it)| (*id, it.name.clone())));
    topics.extend(origins.into_iter().filter_map(|(topic, origin)| {
        let name = erased.get(&topic)?.name.clone();
        Some((origin, name))
    }));
    let mut sources = BTreeSet::from_iter(topics.iter().map(|(id, _)| *id));
    let mut unvisited = Vec::from_iter(sources.iter().copied());
    // A copy may have had copies of its own.
    while let Some(source) = unvisited.pop() {
        for (id, it) in erased.iter().filter(|(_, it)| it.source == Some(source)) {
            if it.stage == ErasureStage::Expired && sources.insert(*id) {
                topics.push((*id, it.name.clone()));
                unvisited.push(*id);
            }
        }
    }
    topics.extend(cancel_loads(change, &sources));
    let has_store = change.image.store_claims.current.sequence > 0;
    let stage = if has_store {
        ErasureStage::Purging
    } else {
        ErasureStage::Purged
    };
    for (topic, name) in topics {
        set(change, topic, name, stage);
    }
    forget_oldest(change, ErasureStage::Purged);
    Ok(())
}

/// A topic that came back from its remote tier has its objects under the id that it had before.
/// Returns each such topic with that id.
fn find_origins(image: &MetadataImage, topics: &[TopicId]) -> BTreeSet<(TopicId, TopicId)> {
    let mut origins = BTreeSet::new();
    for topic in topics {
        let deleted = image.deleted_topics.tiered(*topic).into_iter();
        let tiers = deleted
            .flat_map(|it| &it.partitions)
            .filter_map(|(_, remote)| *remote);
        origins.extend(tiers.map(|it| (*topic, it.origin)));
    }
    let is_gone =
        |id: &TopicId| !image.topics.contains_key(id) && image.deleted_name(*id).is_none();
    origins.retain(|(_, origin)| is_gone(origin));
    origins
}

/// Erases the topics that are still being restored from these. Returns them with their names.
/// A copy that clients can use may have records of its own, whether or not its command has ended.
fn cancel_loads(change: &mut Change, sources: &BTreeSet<TopicId>) -> Vec<(TopicId, String)> {
    let mut backup = change.image.backup.clone();
    let is_cancelled = |(topic, load): &(&TopicId, &TopicLoad)| {
        let record = change.image.topics.get(*topic);
        let is_unusable = !load.is_finished || record.is_some_and(|it| is_hidden(&it.name));
        is_unusable && sources.contains(&load.source)
    };
    let cancelled = backup.loads.iter().filter(is_cancelled);
    let cancelled = Vec::from_iter(cancelled.map(|(topic, _)| *topic));
    backup.loads.retain(|topic, _| !cancelled.contains(topic));
    if cancelled.is_empty() {
        return Vec::new();
    }
    change.push(MetadataEvent::BackupChanged(backup));
    for topic in &cancelled {
        // It may have been deleted before.
        let _ = topics::delete(change, *topic, None);
    }
    let purge = Purge {
        topics: cancelled,
        index_max: u64::MAX,
        includes_tiers: true,
    };
    retained::purge(change, &purge);
    record_departures(change);
    let with_name = |id: &TopicId| Some((*id, change.image.erased_topics.get(id)?.name.clone()));
    purge.topics.iter().filter_map(with_name).collect()
}

/// The object store has no records of these topics any more.
pub(super) fn finish_purges(change: &mut Change, topics: &[TopicId]) {
    for topic in topics {
        let known = change.image.erased_topics.get(topic);
        if let Some(known) = known.filter(|it| it.stage == ErasureStage::Purging) {
            let record = Some(ErasedTopic {
                stage: ErasureStage::Purged,
                ..known.clone()
            });
            change.push(MetadataEvent::ErasedTopicChanged {
                topic: *topic,
                record,
            });
        }
    }
    forget_oldest(change, ErasureStage::Purged);
}

fn set(change: &mut Change, topic: TopicId, name: String, stage: ErasureStage) {
    let known = change.image.erased_topics.get(&topic);
    let loaded_from = change.image.backup.loads.get(&topic).map(|it| it.source);
    let record = Some(ErasedTopic {
        name,
        source: known.and_then(|it| it.source).or(loaded_from),
        stage,
        index: change.at.index,
        elapsed_ms: change.image.store_claims.elapsed_ms,
    });
    change.push(MetadataEvent::ErasedTopicChanged { topic, record });
}

fn forget_oldest(change: &mut Change, stage: ErasureStage) {
    let all = change
        .image
        .erased_topics
        .iter()
        .filter(|(_, it)| it.stage == stage);
    let mut all = Vec::from_iter(all.map(|(id, it)| (it.index, *id)));
    all.sort_unstable();
    all.truncate(all.len().saturating_sub(TOPICS_MAX));
    for (_, topic) in all {
        let record = None;
        change.push(MetadataEvent::ErasedTopicChanged { topic, record });
    }
    // They would otherwise be recorded again.
    change
        .departures
        .retain(|(topic, _)| change.image.erased_topics.contains_key(topic));
}
