//! Records lost data and stray partitions for operators (feature level 10). No election depends on this state.

use super::integrity::Integrity;
use super::{Change, backup, partition};
use control_api::ids::{BrokerId, TopicId};
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::message::ControlError;
use control_api::storage_health::{DataLoss, LossCause, StorageChange, StrayTotals};
use std::collections::BTreeSet;

pub(super) fn apply(change: &mut Change, wanted: StorageChange) -> Result<(), ControlError> {
    let integrity = &mut *change.integrity;
    match wanted {
        StorageChange::AcknowledgeLosses { topic, index_max } => {
            integrity.forget_losses(topic, index_max);
        }
        StorageChange::ReportStrays { broker, totals } if totals == StrayTotals::default() => {
            integrity.strays.remove(&broker);
        }
        StorageChange::ReportStrays { broker, totals } => {
            if !change.image.brokers.contains_key(&broker) {
                return Err(ControlError::UnknownBroker);
            }
            integrity.strays.insert(broker, totals);
        }
    }
    Ok(())
}

pub(super) fn record_loss(
    change: &mut Change,
    place: (TopicId, u32),
    broker: BrokerId,
    cause: LossCause,
) {
    if change.image.feature_level >= Level::RESOURCE_LIMITS {
        let index = change.at.index;
        let loss = DataLoss {
            broker,
            cause,
            index,
        };
        change.integrity.losses.insert(place, loss);
        backup::note_loss(change, place, cause);
    }
}

pub(super) fn record_restore_losses(
    image: &MetadataImage,
    integrity: &mut Integrity,
    places: &BTreeSet<(TopicId, u32)>,
) {
    let cause = if image.feature_level >= Level::SAFE_DEFAULTS {
        LossCause::IncompleteBackup
    } else {
        LossCause::OlderCopy
    };
    for place in places {
        if let Some(broker) = partition(image, *place).and_then(|it| it.replicas.first()) {
            let loss = DataLoss {
                broker: *broker,
                cause,
                index: image.index,
            };
            integrity.losses.insert(*place, loss);
        }
    }
}

/// Records a loss for each partition whose only replica is on this broker.
pub(super) fn record_sole_replicas(change: &mut Change, broker: BrokerId, cause: LossCause) {
    for topic in change.image.topics.clone().values() {
        for (number, record) in (0..).zip(&topic.partitions) {
            if record.replicas == [broker] {
                record_loss(change, (topic.id, number), broker, cause);
            }
        }
    }
}
