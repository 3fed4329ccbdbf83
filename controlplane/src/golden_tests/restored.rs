//! Samples of what a restore of the controllers keeps and reports (feature level 13).

use super::golden;
use super::values::{TOPIC, image};
use crate::command::MetaCommand;
use control_api::balancing::{AutomaticMove, MoveReason};
use control_api::codec;
use control_api::ids::{BrokerId, PartitionEpoch};
use control_api::image::MetadataEvent;
use control_api::level::Level;
use control_api::message::Request;
use control_api::replica_state::ReplicaState;
use control_api::restored::RestoreImage;
use control_api::transactions::{Marker, Producer};

pub(super) const IMAGE: &str = "image-MetadataImage-Restored.3";
pub(super) const MOVE: &str = "meta-command-MoveReplicas-MissingReplica.1";

const MARKER: Marker = Marker {
    producer: Producer { id: 7, epoch: 2 },
    number: 5,
    commit: true,
};

pub(super) fn request() -> Request {
    Request::ReportUnknownTransactions {
        broker: BrokerId(1),
        partitions: vec![(TOPIC, 2)],
    }
}

pub(super) fn commands() -> Vec<MetaCommand> {
    vec![
        MetaCommand::SetStalledMarkers(vec![((TOPIC, 2), MARKER)]),
        MetaCommand::RecordUnknownTransactions {
            broker: BrokerId(1),
            partitions: vec![(TOPIC, 2)],
        },
    ]
}

pub(super) fn events() -> Vec<MetadataEvent> {
    vec![
        MetadataEvent::WantedFactorSet {
            topic: TOPIC,
            factor: Some(3),
        },
        MetadataEvent::RestoreChanged(RestoreImage {
            retired_producers_end: 1 << 32,
            absent_brokers: vec![BrokerId(3)],
            stalled_markers: vec![((TOPIC, 2), MARKER)],
        }),
    ]
}

#[test]
fn the_sections_for_a_restore_never_change() {
    let mut image = image();
    image.feature_level = Level::GUARDED_RESTORES;
    let mut events = events();
    events.push(MetadataEvent::ReplicaStateChanged {
        topic: TOPIC,
        partition: 0,
        state: ReplicaState {
            log_start: 25,
            ..ReplicaState::default()
        },
    });
    let before = image.digest();
    let growth = image.apply(image.position(), &events);
    assert_eq!(before.wrapping_add(growth), image.digest());
    let bytes = codec::encode_at(Level::GUARDED_RESTORES, &image);
    assert_eq!(golden(IMAGE, || bytes.clone()), bytes);
    assert_eq!(codec::decode(&bytes), Ok(image));
}

#[test]
fn a_move_for_a_missing_replica_is_still_read() {
    let command = MetaCommand::MoveReplicas(vec![AutomaticMove {
        topic: TOPIC,
        partition: 0,
        partition_epoch: PartitionEpoch(4),
        replicas: vec![BrokerId(1), BrokerId(2)],
        reason: MoveReason::MissingReplica,
    }]);
    let bytes = codec::encode_at(Level::GUARDED_RESTORES, &command);
    assert_eq!(golden(MOVE, || bytes.clone()), bytes);
    assert_eq!(codec::decode(&bytes), Ok(command));
}
