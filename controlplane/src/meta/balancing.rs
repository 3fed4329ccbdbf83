//! The balancer's stored state: its moves, the topics that it leaves alone, and the brokers that it empties (feature level 10).

use super::{Change, availability, election, partition, placement, reassignment, replica_state};
use control_api::balancing::{
    AutomaticMove, BROKER_STATE, BrokerState, KEY_PREFIX, MODE, MoveReason,
};
use control_api::cordon::{self, ALL_LOG_DIRS, CORDONED_LOG_DIRS};
use control_api::ids::{BrokerId, TopicId};
use control_api::image::MetadataEvent;
use control_api::level::Level;
use control_api::message::ControlError;
use control_api::partitions::{Reassignment, ReassignmentRefusal};
use std::collections::{BTreeMap, BTreeSet};

type Configs = BTreeMap<String, String>;

/// Starts or redirects a move. A move that only reorders replicas also elects the new preferred leader.
pub(super) fn start(change: &mut Change, wanted: &AutomaticMove) -> Result<(), ControlError> {
    let refuse = |why: &str| Err(ControlError::InvalidRequest(why.to_owned()));
    let key = (wanted.topic, wanted.partition);
    let record = partition(change.image, key).ok_or(ControlError::UnknownTopic)?;
    if record.partition_epoch != wanted.partition_epoch {
        return refuse("the partition has changed");
    }
    let state = &*change.unpublished;
    let is_redirected = state.automatic_moves.contains_key(&key);
    if state.moves.contains_key(&key) && !is_redirected {
        return refuse("an operator's reassignment is in progress");
    }
    let is_manual = state.manual_topics.contains(&wanted.topic);
    let had_racks = state.lost_racks.get(&key).copied();
    let restores_rack = wanted.reason == MoveReason::Racks && had_racks.is_some();
    let had_racks =
        had_racks.unwrap_or_else(|| placement::rack_count(change.image, &record.replicas));
    if !is_redirected && !wanted.reason.is_required() && is_manual && !restores_rack {
        return refuse("the topic is assigned manually");
    }
    let accepts = |id: &BrokerId| {
        availability::is_available(change.image, *id) && !cordon::is_cordoned(change.image, *id)
    };
    let may_hold = |id: &BrokerId| record.replicas.contains(id) || accepts(id);
    if !wanted.replicas.iter().all(may_hold) {
        return refuse("a destination is down or cordoned");
    }
    if let Err(why) = reassignment::retarget(change, key, &wanted.replicas, wanted.reason) {
        return refuse(&why.to_string());
    }
    change.unpublished.lost_racks.remove(&key);
    if is_manual
        && change.image.feature_level >= Level::PARTIAL_FAILURES
        && placement::rack_count(change.image, &wanted.replicas) < had_racks
    {
        change.unpublished.lost_racks.insert(key, had_racks);
    }
    if !change.unpublished.moves.contains_key(&key) {
        // It fails if the first replica leads already or may not lead, and then nothing changes.
        let _ = election::elect(change, key, false);
    }
    Ok(())
}

/// An operator's reassignment takes over a move of the balancer, and makes the topic manual.
pub(super) fn reassign(
    change: &mut Change,
    wanted: &Reassignment,
) -> Result<(), ReassignmentRefusal> {
    reassignment::begin(change, wanted)?;
    let key = (wanted.topic, wanted.partition);
    change.unpublished.lost_racks.remove(&key);
    if change.unpublished.automatic_moves.remove(&key).is_some() {
        replica_state::publish(change, key);
    }
    mark_manual(change, wanted.topic);
    Ok(())
}

pub(super) fn mark_manual(change: &mut Change, topic: TopicId) {
    if change.image.feature_level >= Level::BALANCING {
        change.unpublished.manual_topics.insert(topic);
        publish_manual(change, topic);
    }
}

pub(super) fn publish_manual(change: &mut Change, topic: TopicId) {
    let is_manual = change.unpublished.manual_topics.contains(&topic);
    if change.image.feature_level >= Level::SAFE_DEFAULTS
        && change.image.manual_topics.contains_key(&topic) != is_manual
    {
        change.push(MetadataEvent::ManualTopicSet { topic, is_manual });
    }
}

pub(super) fn set_manual(
    change: &mut Change,
    topic: TopicId,
    is_manual: bool,
) -> Result<(), ControlError> {
    if !change.image.topics.contains_key(&topic) {
        return Err(ControlError::UnknownTopic);
    }
    change.unpublished.manual_topics.remove(&topic);
    if is_manual {
        mark_manual(change, topic);
    }
    publish_manual(change, topic);
    Ok(())
}

/// What a change that replaces all configs of a broker starts from. Tools that send one do not know the balancer's keys.
pub(super) fn kept_configs(current: &Configs) -> Configs {
    let mut kept = current.clone();
    kept.retain(|name, _| name.starts_with(KEY_PREFIX));
    kept
}

/// A decommission begins with a cordon, and ends when the cordon is removed.
pub(super) fn link_cordon(current: &Configs, changed: &mut Configs) {
    let is_leaving =
        |it: &Configs| BrokerState::parse(it.get(BROKER_STATE)) == BrokerState::Decommission;
    let cordon = changed.get(CORDONED_LOG_DIRS);
    if !is_leaving(changed) || cordon.is_some_and(|it| cordon::log_dirs(it).next().is_some()) {
        return;
    }
    match is_leaving(current) {
        true => changed.remove(BROKER_STATE),
        false => changed.insert(CORDONED_LOG_DIRS.to_owned(), ALL_LOG_DIRS.to_owned()),
    };
}

/// Earlier releases did not record which topics were assigned manually, so an upgraded cluster moves nothing until its operator agrees.
pub(super) fn note_upgrade(change: &mut Change) {
    set_config(change, None, MODE, Some("plan"));
    let records = change.image.topics.values().flat_map(|it| &it.partitions);
    let holders = records.flat_map(|it| it.replicas.iter().copied());
    let removed = holders.filter(|id| !change.image.brokers.contains_key(id));
    for broker in removed.collect::<BTreeSet<_>>() {
        set_config(
            change,
            Some(broker),
            BROKER_STATE,
            Some(BrokerState::Removed.name()),
        );
    }
}

/// The replicas of a removed broker are replaced without a delay. That it is unregistered is not enough: after a restore, all are.
pub(super) fn note_removal(change: &mut Change, broker: BrokerId) {
    if change.image.feature_level < Level::BALANCING {
        return;
    }
    let has_replicas = (change.image.topics.values())
        .flat_map(|topic| &topic.partitions)
        .any(|record| record.replicas.contains(&broker));
    let state = has_replicas.then_some(BrokerState::Removed.name());
    set_config(change, Some(broker), BROKER_STATE, state);
}

pub(super) fn note_registration(change: &mut Change, broker: BrokerId) {
    if BrokerState::of(change.image, broker) == BrokerState::Removed {
        set_config(change, Some(broker), BROKER_STATE, None);
    }
}

fn set_config(change: &mut Change, broker: Option<BrokerId>, name: &str, value: Option<&str>) {
    let configs = change.image.broker_configs.get(&broker).cloned();
    let mut configs = configs.unwrap_or_default();
    let before = match value {
        Some(value) => configs.insert(name.to_owned(), value.to_owned()),
        None => configs.remove(name),
    };
    if before.as_deref() != value {
        change.push(MetadataEvent::BrokerConfigsChanged { broker, configs });
    }
}
