//! What the image holds for a restore of the controllers, and about the last one (feature level 13).

use crate::ids::BrokerId;
use crate::sections::extensible;
use crate::transactions::{Marker, PartitionId};

/// The image has no further stalled markers. A restore reports a loss for the others.
pub const STALLED_MARKERS_MAX: usize = 4_096;

extensible! {
    pub struct RestoreImage {
        /// The controllers may have lost the transactions of the producer ids below this.
        1 retired_producers_end: i64,
        /// The brokers that were registered before a restore, and have not registered since.
        2 absent_brokers: Vec<BrokerId>,
        /// The markers of decided transactions whose partitions cannot take them yet, in their order.
        3 stalled_markers: Vec<(PartitionId, Marker)>,
    }
}
