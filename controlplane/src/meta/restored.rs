//! Keeps what a restore of the controllers needs in the image, and records what it could not know
//! (feature level 13).

use super::integrity::Integrity;
use super::unpublished::Partition;
use super::{Change, partition, storage_health};
use control_api::ids::{BrokerId, DiskId, LeaderEpoch, TopicId};
use control_api::image::{MetadataEvent, MetadataImage};
use control_api::partitions::in_sync_needed;
use control_api::recovery::RecoveryState;
use control_api::replica_health::{DiskGeneration, LogPosition};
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

/// Restored controllers know no disks. They do know that a former broker had used its own, so a
/// directory that has never been used counts as an older copy.
pub(super) fn note_disk(change: &mut Change, broker: BrokerId, disk: DiskId) {
    if forget_absence(change, broker) && expects_logs(change.image) {
        let used = DiskGeneration {
            sequence: 1,
            ..DiskGeneration::default()
        };
        change.integrity.raise_generation(broker, disk, used);
    }
}

/// Returns whether the broker had not come back from a restore.
pub(super) fn forget_absence(change: &mut Change, broker: BrokerId) -> bool {
    let was_absent = change.image.restore.absent_brokers.contains(&broker);
    if was_absent {
        let mut restore = change.image.restore.clone();
        restore.absent_brokers.retain(|id| *id != broker);
        change.push(MetadataEvent::RestoreChanged(restore));
    }
    was_absent
}

/// Whether the first election after a restore finds every acknowledged record, although no holder
/// is known: each was on `min.insync.replicas` disks, and fewer were lost.
pub(super) fn has_intact_copy(image: &MetadataImage, topic: TopicId, known: &Partition) -> bool {
    let needed = |topic| in_sync_needed(image, topic, known.record.replicas.len());
    expects_logs(image)
        && known.recovery.chain.last_epoch().is_none()
        && Some(known.reserve.emptied.len()) < image.topics.get(&topic).map(needed)
}

/// Whether the broker is registered, or has not come back from a restore yet.
pub(super) fn is_member(image: &MetadataImage, broker: BrokerId) -> bool {
    image.brokers.contains_key(&broker) || image.restore.absent_brokers.contains(&broker)
}

/// Whether the last restore was from brokers that had kept their logs.
fn expects_logs(image: &MetadataImage) -> bool {
    image.restore.retired_producers_end > 0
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
