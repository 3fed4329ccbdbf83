//! Publishes the reassignments and the eligible and failed replicas in the metadata image.

use super::Change;
use control_api::ids::TopicId;
use control_api::image::MetadataEvent;
use control_api::level::Level;
use control_api::replica_state::ReplicaState;
use std::collections::BTreeSet;

/// Call it after a change of the partition's entry in `moves` or `reserves`, or of its log start.
pub(super) fn publish(change: &mut Change, key: (TopicId, u32)) {
    if change.image.feature_level < Level::REPLICA_STATE {
        return;
    }
    let mut state = ReplicaState::default();
    if let Some(reassignment) = change.unpublished.moves.get(&key) {
        state.adding.clone_from(&reassignment.adding);
        state.removing.clone_from(&reassignment.removing);
        state.is_automatic = change.unpublished.automatic_moves.contains_key(&key);
    }
    if let Some(reserve) = change.unpublished.reserves.get(&key) {
        state.eligible.clone_from(&reserve.eligible);
        state.failed.clone_from(&reserve.failed);
    }
    if change.image.feature_level >= Level::GUARDED_RESTORES {
        let recovery = change.integrity.recoveries.get(&key);
        state.log_start = recovery
            .and_then(|it| it.log_start)
            .map_or(0, |it| it.offset);
    }
    let (topic, partition) = key;
    let published = change.image.replica_state(topic, partition);
    state.remote = published.and_then(|it| it.remote);
    state.damage_index = published.map_or(0, |it| it.damage_index);
    state.missed_markers = published.map_or_else(Vec::new, |it| it.missed_markers.clone());
    if state != *published.unwrap_or(&ReplicaState::default()) {
        change.push(MetadataEvent::ReplicaStateChanged {
            topic,
            partition,
            state,
        });
    }
}

/// For a raise of the feature level.
pub(super) fn publish_all(change: &mut Change) {
    let recoveries = change.integrity.recoveries.iter();
    let trimmed = recoveries.filter(|(_, it)| it.log_start.is_some());
    let keys = (change.unpublished.moves.keys())
        .chain(change.unpublished.reserves.keys())
        .chain(trimmed.map(|(key, _)| key))
        .copied();
    for key in keys.collect::<BTreeSet<_>>() {
        publish(change, key);
    }
}
