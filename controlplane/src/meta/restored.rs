//! Keeps what a restore of the controllers needs in the image, and records what it could not know
//! (feature level 13).

use super::integrity::Integrity;
use super::{Change, partition, storage_health};
use control_api::ids::{BrokerId, LeaderEpoch};
use control_api::image::{MetadataEvent, MetadataImage};
use control_api::recovery::RecoveryState;
use control_api::replica_health::LogPosition;
use control_api::storage_health::LossCause;
use control_api::transactions::{Marker, PartitionId};

pub(super) fn set_stalled_markers(change: &mut Change, markers: &[(PartitionId, Marker)]) {
    if change.image.restore.stalled_markers != markers {
        let mut restore = change.image.restore.clone();
        restore.stalled_markers = markers.to_vec();
        change.push(MetadataEvent::RestoreChanged(restore));
    }
}

pub(super) fn record_unknown_transactions(
    change: &mut Change,
    broker: BrokerId,
    partitions: &[PartitionId],
) {
    for key in partitions {
        if partition(change.image, *key).is_some() {
            storage_health::record_loss(change, *key, broker, LossCause::UnknownTransaction);
        }
    }
}

pub(super) fn note_registration(change: &mut Change, broker: BrokerId) {
    if change.image.restore.absent_brokers.contains(&broker) {
        let mut restore = change.image.restore.clone();
        restore.absent_brokers.retain(|id| *id != broker);
        change.push(MetadataEvent::RestoreChanged(restore));
    }
}

/// The first leader after a restore deletes up to these offsets before it serves.
pub(super) fn adopt_log_starts(image: &MetadataImage, integrity: &mut Integrity) {
    for (key, state) in image.replica_states.iter() {
        if state.log_start > 0 {
            let start = LogPosition {
                epoch: LeaderEpoch(0),
                offset: state.log_start,
            };
            let recovery = RecoveryState {
                log_start: Some(start),
                ..RecoveryState::default()
            };
            integrity.store_recovery(*key, recovery);
        }
    }
}
