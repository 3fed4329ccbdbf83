//! Decides which brokers may take replicas, which must give theirs up, and whether so many are down that nothing should move.

use super::monitor::{BrokerView, Observations};
use control_api::balancing::BrokerState;
use control_api::cordon::is_cordoned;
use control_api::ids::BrokerId;
use control_api::image::MetadataImage;
use control_api::replica_health::PartitionHealth;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    Open,
    /// It is up, but cordoned, in maintenance or on a bad disk.
    Closed,
    /// It is expected to return.
    Down,
    Dead,
    /// An operator has decommissioned or removed it.
    Dismissed,
}

impl Standing {
    pub(super) fn of(
        image: &MetadataImage,
        id: BrokerId,
        view: &BrokerView,
        replace_after: Duration,
    ) -> Self {
        match BrokerState::of(image, id) {
            BrokerState::Decommission | BrokerState::Removed => Standing::Dismissed,
            BrokerState::Maintenance if view.is_up => Standing::Closed,
            BrokerState::Maintenance => Standing::Down,
            BrokerState::Active if view.is_up && is_cordoned(image, id) => Standing::Closed,
            BrokerState::Active if view.is_up => Standing::Open,
            BrokerState::Active if view.duration >= replace_after => Standing::Dead,
            BrokerState::Active => Standing::Down,
        }
    }
}

/// The brokers whose replica has failed, or is on a disk that hangs.
pub(super) fn on_bad_disks(health: &PartitionHealth) -> impl Iterator<Item = BrokerId> {
    let hung = health
        .conditions
        .iter()
        .filter(|(_, it)| it.stalled && !it.disk_full);
    hung.map(|(id, _)| id).chain(&health.failed).copied()
}

/// Describes a failure that probably has one cause, such as a network partition. Copying would overload the brokers that are left.
pub(super) fn outage(
    image: &MetadataImage,
    seen: &Observations,
    holders: &BTreeSet<BrokerId>,
    standings: &BTreeMap<BrokerId, Standing>,
) -> Option<String> {
    // By rack, how many brokers there are and how many of them are down.
    let mut racks: BTreeMap<Option<&str>, (usize, usize)> = BTreeMap::new();
    for (id, view) in &seen.brokers {
        if view.is_up || (holders.contains(id) && standings[id] != Standing::Dismissed) {
            let rack = image.brokers.get(id).and_then(|it| it.rack.as_deref());
            let counts = racks.entry(rack).or_default();
            let has_failed = !view.is_up && BrokerState::of(image, *id) != BrokerState::Maintenance;
            *counts = (counts.0 + 1, counts.1 + usize::from(has_failed));
        }
    }
    let (all, down) = (racks.values()).fold((0, 0), |sum, it| (sum.0 + it.0, sum.1 + it.1));
    if 3 * down > all {
        return Some(format!("{down} of {all} brokers are down"));
    }
    let mut failed = racks.iter().filter(|(_, it)| it.0 > 1 && it.0 == it.1);
    let rack = failed.find_map(|(rack, _)| *rack)?;
    Some(format!("all brokers of rack {rack} are down"))
}
