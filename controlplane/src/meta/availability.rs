//! Which brokers may lead or be in an ISR.

use super::unpublished::Partition;
use control_api::ids::BrokerId;
use control_api::image::MetadataImage;

/// Whether the broker is available and its log of the partition has not failed.
pub(super) fn may_lead(image: &MetadataImage, partition: &Partition, id: BrokerId) -> bool {
    is_available(image, id) && !partition.reserve.failed.contains(&id)
}

/// Whether the broker is registered and not fenced.
pub(super) fn is_live(image: &MetadataImage, id: BrokerId) -> bool {
    image.brokers.get(&id).is_some_and(|broker| !broker.fenced)
}

/// Whether the broker is live and not shutting down.
pub(super) fn is_available(image: &MetadataImage, id: BrokerId) -> bool {
    let broker = image.brokers.get(&id);
    broker.is_some_and(|broker| !broker.fenced && !broker.shutting_down)
}
