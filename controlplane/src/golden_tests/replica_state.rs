//! Samples of a partition's replica state (feature level 10).

use super::values::TOPIC;
use control_api::ids::BrokerId;
use control_api::image::MetadataEvent;
use control_api::replica_state::ReplicaState;

pub(super) const IMAGE: &str = "image-MetadataImage-ReplicaState.3";

pub(super) fn event() -> MetadataEvent {
    MetadataEvent::ReplicaStateChanged {
        topic: TOPIC,
        partition: 1,
        state: ReplicaState {
            missed_markers: Vec::new(),
            damage_index: 0,
            log_start: 0,
            adding: vec![BrokerId(4), BrokerId(5)],
            removing: vec![BrokerId(3)],
            eligible: vec![BrokerId(2)],
            failed: vec![BrokerId(1)],
            is_automatic: false,
            remote: None,
        },
    }
}
