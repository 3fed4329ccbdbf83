//! Mirrors, and the states of their topics. Only a reversal makes a promoted topic a copy again.

use super::{Change, handover, topics};
use control_api::compat;
use control_api::handover::Reversal;
use control_api::ids::TopicId;
use control_api::image::MetadataEvent;
use control_api::level::Level;
use control_api::message::ControlError;
use control_api::mirror::{
    Drain, EmptiedPartition, MIRRORS_MAX, Mirror, MirrorChange, MirrorState, MirroredTopic,
    NewMirroredTopic, StopReason,
};
use std::collections::BTreeSet;

const NAME_BYTES_MAX: usize = 64;

type Outcome = Result<(), ControlError>;

pub(super) fn apply(change: &mut Change, name: &str, wanted: &MirrorChange) -> Outcome {
    let has_handovers = change.image.feature_level >= Level::HANDOVERS;
    let upgraded = compat::alteration::upgrade(wanted).filter(|_| has_handovers);
    let wanted = upgraded.as_ref().unwrap_or(wanted);
    let mut mirror = match (change.image.mirrors.by_name.get(name), wanted) {
        (
            _,
            &MirrorChange::SetRolledBack {
                topic,
                is_rolled_back,
            },
        ) => {
            return handover::set_rolled_back(change, topic, is_rolled_back);
        }
        (Some(known), _) => known.clone(),
        (
            None,
            MirrorChange::Create {
                definition,
                bytes_per_second,
                skips_expired,
            },
        ) => {
            check_new(change, name)?;
            Mirror {
                definition: definition.clone(),
                bytes_per_second: *bytes_per_second,
                skips_expired: *skips_expired,
                ..Mirror::default()
            }
        }
        (None, MirrorChange::Delete { .. }) => return Ok(()),
        (None, _) => return Err(unknown(name)),
    };
    match wanted {
        MirrorChange::Create { definition, .. } if *definition != mirror.definition => {
            return Err(invalid(format!("mirror {name} exists with other settings")));
        }
        // The operator asks for a new copy of the promoted topics that were deleted.
        MirrorChange::Create { .. } if has_handovers => {
            mirror
                .promoted
                .retain(|it| change.image.topic(it).is_some());
        }
        MirrorChange::Create { .. } | MirrorChange::SetRolledBack { .. } => {}
        MirrorChange::Alter(definition) => mirror.definition = definition.clone(),
        MirrorChange::Pause => mirror.is_paused = true,
        MirrorChange::Resume {
            bytes_per_second,
            skips_expired,
        } => {
            mirror.is_paused = false;
            mirror.bytes_per_second = bytes_per_second.unwrap_or(mirror.bytes_per_second);
            mirror.skips_expired = skips_expired.unwrap_or(mirror.skips_expired);
            for id in own_topics(change, name) {
                update(change, name, id, |it| {
                    it.state = MirrorState::Mirroring;
                    it.stopped
                        .retain(|_, reason| has_handovers && is_divergence(*reason));
                });
            }
        }
        MirrorChange::Delete { deletes_topics } => return delete(change, name, *deletes_topics),
        MirrorChange::Drain { .. } if mirror.is_paused => {
            return Err(invalid(format!("mirror {name} is paused; resume it first")));
        }
        MirrorChange::Drain {
            topics,
            ignores_groups,
        } => {
            let drain = Drain {
                index: change.at.index,
                ignores_groups: *ignores_groups,
                includes_all: topics.is_none(),
            };
            for id in topics.clone().unwrap_or_else(|| own_topics(change, name)) {
                update(change, name, id, |it| {
                    if !(has_handovers && drain.includes_all && it.is_deleted_at_source()) {
                        it.state = MirrorState::Draining(drain);
                    }
                });
            }
        }
        MirrorChange::CancelDrain(topics) => {
            for id in topics.clone().unwrap_or_else(|| own_topics(change, name)) {
                update(change, name, id, |it| it.state = MirrorState::Mirroring);
            }
        }
        MirrorChange::ForcePromote(topics) => {
            topics
                .iter()
                .for_each(|id| promote(change, name, &mut mirror, *id, None));
        }
        MirrorChange::Promote { drain, topics } => {
            let is_ready = |(id, _): &(TopicId, i64)| {
                let topic = change.image.mirrors.topics.get(id);
                topic.is_some_and(|it| {
                    it.is_promoted()
                        || it.state == MirrorState::Draining(*drain) && it.stopped.is_empty()
                })
            };
            let draining = change
                .image
                .mirrors
                .topics_of(name)
                .filter(|it| it.1.state == MirrorState::Draining(*drain));
            let named = BTreeSet::from_iter(topics.iter().map(|it| it.0));
            if !topics.iter().all(is_ready)
                || !draining.map(|it| it.0).all(|id| named.contains(&id))
            {
                return Err(invalid(
                    "the promotion was cancelled, a topic has joined it, or a partition has stopped".to_owned(),
                ));
            }
            for (id, end_sum) in topics {
                promote(change, name, &mut mirror, *id, Some(*end_sum));
            }
        }
        MirrorChange::SetSourceCluster(id) if mirror.source_cluster_id.is_empty() => {
            mirror.source_cluster_id = id.clone()
        }
        MirrorChange::SetSourceCluster(id) if *id == mirror.source_cluster_id => {}
        MirrorChange::SetSourceCluster(_) => {
            return Err(invalid("the mirror has another source".to_owned()));
        }
        MirrorChange::AddPartitions(new) if change.image.mirrors.is_read_only(new.topic) => {
            topics::extend(change, new)?;
        }
        MirrorChange::AddPartitions(_) => return Err(ControlError::UnknownTopic),
        MirrorChange::Stop(partitions) => {
            for of_topic in partitions.chunk_by(|a, b| a.0 == b.0) {
                update(change, name, of_topic[0].0, |it| {
                    for (_, number, reason) in of_topic {
                        let known = it.stopped.entry(*number).or_insert(*reason);
                        if !(has_handovers && is_divergence(*known)) {
                            *known = *reason;
                        }
                    }
                });
            }
        }
        MirrorChange::NoteCurrent(topics) => {
            for (id, ms) in topics {
                update(change, name, *id, |it| {
                    it.current_as_of_ms = it.current_as_of_ms.max(*ms)
                });
            }
        }
        MirrorChange::NoteEmptied(partitions) => {
            for of_topic in partitions.chunk_by(|a, b| a.topic == b.topic) {
                note_emptied(change, name, of_topic);
            }
        }
        MirrorChange::NoteAcls { added, removed } => {
            mirror.copied_acls.extend(added);
            for hash in removed {
                mirror.copied_acls.remove(hash);
            }
        }
    }
    if change.image.mirrors.by_name.get(name) != Some(&mirror) {
        change.push(MetadataEvent::MirrorChanged {
            name: name.to_owned(),
            record: Some(mirror),
        });
    }
    Ok(())
}

/// Whether the copy differs from the source, which no retry can change.
fn is_divergence(reason: StopReason) -> bool {
    matches!(
        reason,
        StopReason::Truncated | StopReason::Recreated | StopReason::TombstonesMissed
    )
}

pub(super) fn reverse(change: &mut Change, name: &str, reversal: &Reversal) -> Outcome {
    let known = change.image.mirrors.by_name.get(name);
    let mut mirror = known.cloned().ok_or_else(|| unknown(name))?;
    handover::reverse(change, name, reversal)?;
    if mirror.promoted.remove(&reversal.topic_name) {
        change.push(MetadataEvent::MirrorChanged {
            name: name.to_owned(),
            record: Some(mirror),
        });
    }
    Ok(())
}

/// The topic is read-only from the entry that creates it.
pub(super) fn add_topic(change: &mut Change, name: &str, new: &NewMirroredTopic) -> Outcome {
    if change.image.feature_level >= Level::HANDOVERS
        && let Some(reversal) = compat::reversal::upgrade(new)
    {
        return reverse(change, name, &reversal);
    }
    let mirror = change
        .image
        .mirrors
        .by_name
        .get(name)
        .ok_or_else(|| unknown(name))?;
    if change.image.topics.contains_key(&new.topic.id) {
        return Ok(());
    }
    if mirror.promoted.contains(&new.topic.name) {
        return Err(ControlError::TopicExists);
    }
    let mut states = change.image.mirrors.topics_of(name).map(|it| it.1.state);
    let state = states
        .find(|it| matches!(it, MirrorState::Draining(drain) if drain.includes_all))
        .unwrap_or(MirrorState::Mirroring);
    drop(states);
    let topic = topics::create(change, &new.topic)?.id;
    let record = Some(MirroredTopic {
        mirror: name.to_owned(),
        source_id: new.source_id,
        state,
        first_offsets: new.first_offsets.clone(),
        stopped: Default::default(),
        current_as_of_ms: new.created_ms,
        last_epochs: Default::default(),
        awaited_cuts: Default::default(),
        cuts: Default::default(),
        rewinds: Default::default(),
        is_frozen: false,
    });
    change.push(MetadataEvent::MirroredTopicChanged { topic, record });
    Ok(())
}

fn note_emptied(change: &mut Change, name: &str, of_topic: &[EmptiedPartition]) {
    let id = of_topic[0].topic;
    let is_from_leader = |it: &&EmptiedPartition| {
        let topic = change.image.topics.get(&id);
        let partition = topic.and_then(|topic| topic.partitions.get(it.partition as usize));
        partition.is_some_and(|partition| partition.leader_epoch == it.leader_epoch)
    };
    let epochs = Vec::from_iter(
        of_topic
            .iter()
            .filter(is_from_leader)
            .map(|it| (it.partition, it.last)),
    );
    handover::store_cuts(change, id, &epochs);
    update(change, name, id, |it| it.last_epochs.extend(epochs));
}

fn check_new(change: &Change, name: &str) -> Outcome {
    let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.bytes().all(is_legal) {
        return Err(invalid(format!(
            "a mirror's name has 1 to {NAME_BYTES_MAX} ASCII letters, digits, dots, underscores and hyphens"
        )));
    }
    match change.image.mirrors.by_name.len() < MIRRORS_MAX {
        true => Ok(()),
        false => Err(invalid(format!(
            "the cluster can have at most {MIRRORS_MAX} mirrors"
        ))),
    }
}

fn delete(change: &mut Change, name: &str, deletes_topics: bool) -> Outcome {
    let mut copies = own_topics(change, name);
    copies.retain(|id| {
        let record = change.image.mirrors.topics.get(id);
        record.is_some_and(|it| !it.is_promoted()) && change.image.topics.contains_key(id)
    });
    if !copies.is_empty() && !deletes_topics {
        return Err(invalid(format!(
            "{} of its topics are not promoted; promote them, or add --delete-topics",
            copies.len()
        )));
    }
    for id in copies {
        topics::delete(change, id, None)?;
    }
    for topic in own_topics(change, name) {
        let known = change.image.mirrors.topics.get(&topic).cloned();
        let record = known.map(|it| MirroredTopic {
            mirror: String::new(),
            ..it
        });
        change.push(MetadataEvent::MirroredTopicChanged { topic, record });
    }
    change.push(MetadataEvent::MirrorChanged {
        name: name.to_owned(),
        record: None,
    });
    Ok(())
}

fn promote(
    change: &mut Change,
    name: &str,
    mirror: &mut Mirror,
    id: TopicId,
    end_sum: Option<i64>,
) {
    let has_handovers = change.image.feature_level >= Level::HANDOVERS;
    let is_promoted = update(change, name, id, |it| {
        it.state = MirrorState::Promoted { end_sum };
        it.stopped.clear();
        if !has_handovers {
            it.last_epochs.clear();
        }
    });
    if is_promoted && has_handovers {
        handover::await_cuts(change, id);
    }
    let topic = change.image.topics.get(&id).filter(|_| is_promoted);
    mirror.promoted.extend(topic.map(|it| it.name.clone()));
}

/// Changes a topic of this mirror that is not promoted. Returns whether anything changed.
fn update(
    change: &mut Change,
    name: &str,
    topic: TopicId,
    edit: impl FnOnce(&mut MirroredTopic),
) -> bool {
    let known = change.image.mirrors.topics.get(&topic);
    let Some(known) = known.filter(|it| it.mirror == name && !it.is_promoted()) else {
        return false;
    };
    let mut record = known.clone();
    edit(&mut record);
    let has_changed = record != *known;
    if has_changed {
        change.push(MetadataEvent::MirroredTopicChanged {
            topic,
            record: Some(record),
        });
    }
    has_changed
}

fn own_topics(change: &Change, name: &str) -> Vec<TopicId> {
    change
        .image
        .mirrors
        .topics_of(name)
        .map(|(id, _)| id)
        .collect()
}

fn unknown(name: &str) -> ControlError {
    invalid(format!("mirror {name} does not exist"))
}

fn invalid(text: String) -> ControlError {
    ControlError::InvalidRequest(text)
}
