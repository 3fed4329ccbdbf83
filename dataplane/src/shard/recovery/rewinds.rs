//! The elected replicas that must truncate before they lead, because their topic was reversed.
//! `mirror/handover.rs` does it.

use control_api::image::MetadataImage;

use crate::io::Io;
use crate::log::Offset;
use crate::partition::Partition;
use crate::partition::placement::routes::PartitionKey;

/// Where the log must be truncated. No transaction may stay open, because its marker would take an
/// offset of the source.
pub(crate) fn pending_rewind<I: Io>(
    image: &MetadataImage,
    key: PartitionKey,
    partition: &Partition<I>,
) -> Option<Offset> {
    let record = image
        .mirrors
        .topics
        .get(&key.topic)
        .filter(|it| !it.is_promoted())?;
    let rewind = record.rewind(key.partition.unsigned_abs())?;
    let log = partition.log();
    let newest_epoch = log.latest_epoch().or(log.checkpoint_epoch());
    if newest_epoch >= Some(rewind.epoch) {
        return None;
    }
    let open = log.producer_table().open_transactions().into_iter();
    let to = open
        .map(|it| it.first_offset)
        .fold(Offset(rewind.offset), Offset::min);
    (to < log.log_end() || partition.is_being_cut()).then_some(to)
}
