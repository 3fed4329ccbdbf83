//! Where the replicas of new partitions go.

use super::{Change, availability};
use control_api::cordon;
use control_api::ids::{BrokerId, LeaderEpoch, PartitionEpoch};
use control_api::image::{MetadataImage, PartitionRecord};
use control_api::message::ControlError;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// `count` new partitions, round robin over the available brokers. The start goes on from the number of partitions there
/// are, so that leaders spread evenly over topics too.
pub(super) fn place(
    change: &Change,
    count: usize,
    replication_factor: i16,
) -> Result<Vec<PartitionRecord>, ControlError> {
    check_replication_factor(change, replication_factor)?;
    let mut brokers = Brokers::of(change);
    let replicas = replication_factor as usize;
    brokers.avoid(|id| change.integrity.failed_disks.contains(id), replicas);
    brokers.avoid(|id| change.unpublished.avoided.unfit.contains(id), replicas);
    if brokers.ring.is_empty() || brokers.ring.len() + brokers.fenced.len() < replicas {
        let text = match brokers.ring.is_empty() {
            true if has_cordoned(change) => {
                "All brokers are currently fenced, or have all their log directories cordoned."
            }
            true => "All brokers are currently fenced.",
            false => "Too many brokers are shutting down.",
        };
        return Err(ControlError::InvalidReplicationFactor(format!(
            "Unable to replicate the partition {replicas} time(s): {text}"
        )));
    }
    // Nothing is known of a new topic's load, so every broker gets an equal part of it. Only the
    // partitions that are left over avoid the loaded brokers.
    let start = *change.partition_count;
    let remainder = start + count - count % brokers.ring.len();
    let mut placed = brokers.place(start..remainder, replicas);
    for loaded in &change.unpublished.avoided.loaded {
        brokers.avoid(|id| id == loaded, replicas);
    }
    placed.extend(brokers.place(remainder..start + count, replicas));
    Ok(placed)
}

/// Those that may be given a replica, in order of their ids.
struct Brokers<'a> {
    image: &'a MetadataImage,
    ring: Vec<BrokerId>,
    /// They take part once they are back, and are chosen only where there are too few others, as in Kafka.
    fenced: Vec<BrokerId>,
}

impl Brokers<'_> {
    fn of<'a>(change: &'a Change<'_>) -> Brokers<'a> {
        let image = &*change.image;
        // A broker keeps its `shutting_down` flag until its next process registers.
        let (fenced, ring) = (image.brokers.values())
            .filter(|one| change.rules.places_on_stopped_brokers || !one.shutting_down)
            .map(|broker| broker.id)
            .filter(|id| !is_cordoned(change, *id))
            .partition(|id| !availability::is_available(image, *id));
        Brokers {
            image,
            ring,
            fenced,
        }
    }

    fn place(&self, turns: Range<usize>, replicas: usize) -> Vec<PartitionRecord> {
        // One replica needs no other rack, and released levels place it in order of the ids.
        let ring = match replicas {
            1 => self.ring.clone(),
            _ => self.alternating_racks(),
        };
        turns
            .map(|turn| partition_of(self.image, self.replicas(&ring, turn, replicas)))
            .collect()
    }

    /// Leaves out these brokers, unless the replication factor or the rack spread needs them.
    fn avoid(&mut self, is_avoided: impl Fn(&BrokerId) -> bool, replicas: usize) {
        let others = Vec::from_iter(self.ring.iter().copied().filter(|id| !is_avoided(id)));
        let racks = |ids: &[BrokerId]| rack_count(self.image, ids).min(replicas as u32);
        if others.len() >= replicas && racks(&others) == racks(&self.ring) {
            self.ring = others;
        }
    }

    fn rack(&self, id: BrokerId) -> Option<&str> {
        self.image.brokers.get(&id)?.rack.as_deref()
    }

    /// The first of each rack, then the second of each, and so on, so that neighbours are in different racks.
    fn alternating_racks(&self) -> Vec<BrokerId> {
        let mut seen = BTreeMap::new();
        let mut placed: Vec<_> = self
            .ring
            .iter()
            .map(|id| {
                let rack = self.rack(*id);
                let nth = seen.entry(rack).or_insert(0_usize);
                *nth += 1;
                (*nth, rack, *id)
            })
            .collect();
        placed.sort_unstable();
        placed.into_iter().map(|(_, _, id)| id).collect()
    }

    /// The leader is the next one of the ring. After each turn of it the others begin one place further, so that the partitions which
    /// one broker leads have followers everywhere. Each goes to a rack that has the fewest replicas of the partition yet.
    fn replicas(&self, ring: &[BrokerId], partition: usize, count: usize) -> Vec<BrokerId> {
        let (turn, place) = (partition / ring.len(), partition % ring.len());
        let mut replicas = vec![ring[place]];
        let mut others: Vec<_> = [&ring[place + 1..], &ring[..place]].concat();
        if !others.is_empty() {
            let further = turn % others.len();
            others.rotate_left(further);
        }
        while replicas.len() < count && !others.is_empty() {
            let in_rack_of = |id: &BrokerId| {
                let rack = self.rack(*id);
                replicas
                    .iter()
                    .filter(|one| self.rack(**one) == rack)
                    .count()
            };
            let places = 0..others.len();
            let next = places.min_by_key(|place| in_rack_of(&others[*place]));
            replicas.push(others.remove(next.unwrap_or(0)));
        }
        let missing = count - replicas.len();
        replicas.extend(
            self.fenced
                .iter()
                .cycle()
                .skip(partition % self.fenced.len().max(1))
                .take(missing),
        );
        replicas
    }
}

/// Brokers without a rack, and unregistered ones, count as one rack.
pub(super) fn rack_count(image: &MetadataImage, brokers: &[BrokerId]) -> u32 {
    let racks = brokers
        .iter()
        .map(|id| image.brokers.get(id)?.rack.as_deref());
    BTreeSet::from_iter(racks).len() as u32
}

pub(super) fn is_cordoned(change: &Change, broker: BrokerId) -> bool {
    change.rules.cordons && cordon::is_cordoned(change.image, broker)
}

fn has_cordoned(change: &Change) -> bool {
    let mut brokers = change.image.brokers.keys();
    brokers.any(|id| is_cordoned(change, *id))
}

/// The partitions of an explicit assignment. Each must have `factor` replicas, or without one as many as the first.
pub(super) fn assigned(
    change: &Change,
    assignment: &[Vec<BrokerId>],
    factor: Option<usize>,
) -> Result<Vec<PartitionRecord>, ControlError> {
    let invalid = |text: String| Err(ControlError::InvalidAssignment(text));
    for replicas in assignment {
        if replicas.is_empty() {
            let text = "The manual partition assignment includes an empty replica list.";
            return invalid(text.to_owned());
        }
        let mut distinct = BTreeSet::new();
        if let Some(repeated) = replicas.iter().find(|id| !distinct.insert(**id)) {
            return invalid(format!(
                "The manual partition assignment includes the broker {repeated} more than once."
            ));
        }
        if let Some(unknown) = replicas
            .iter()
            .find(|id| !change.image.brokers.contains_key(id))
        {
            return invalid(format!(
                "The manual partition assignment includes broker {unknown}, but no such broker is registered."
            ));
        }
        if let Some(cordoned) = replicas.iter().find(|id| is_cordoned(change, **id)) {
            return invalid(cordon::assignment_error(*cordoned));
        }
        let factor = factor.unwrap_or(assignment[0].len());
        if replicas.len() != factor {
            return invalid(format!(
                "The manual partition assignment includes a partition with {} replica(s), but this is not consistent with previous \
                 partitions, which have {factor} replica(s).",
                replicas.len()
            ));
        }
        check_replication_factor(change, i16::try_from(factor).unwrap_or(i16::MAX))?;
    }
    let is_available = |id: &BrokerId| availability::is_available(change.image, *id);
    let leaderless = assignment
        .iter()
        .position(|replicas| !replicas.iter().any(is_available));
    if let Some(index) = leaderless.filter(|_| change.rules.places_on_stopped_brokers) {
        return invalid(format!(
            "All brokers in entry {index} of the manual partition assignment are fenced or shutting down."
        ));
    }
    let records = assignment
        .iter()
        .map(|replicas| partition_of(change.image, replicas.clone()));
    Ok(records.collect())
}

fn check_replication_factor(change: &Change, factor: i16) -> Result<(), ControlError> {
    let invalid = |text: String| Err(ControlError::InvalidReplicationFactor(text));
    let brokers = change.image.brokers.keys();
    let brokers = brokers.filter(|id| !is_cordoned(change, **id)).count();
    let most = change.rules.replicas_max;
    match factor {
        ..1 => invalid(
            "Replication factor must be larger than 0, or -1 to use the default value.".to_owned(),
        ),
        1 => Ok(()),
        _ if factor as usize > brokers => invalid(format!(
            "Unable to replicate the partition {factor} time(s): The target replication factor of {factor} cannot be \
             reached because only {brokers} broker(s) are registered or some brokers have all their log directories cordoned."
        )),
        _ if factor > most => invalid(format!(
            "Unable to replicate the partition {factor} time(s): at this feature level a partition has at most {most} replica(s)."
        )),
        _ => Ok(()),
    }
}

/// All replicas are equally empty, so those that are there are in sync; if none is, the first one that comes will do.
fn partition_of(image: &MetadataImage, replicas: Vec<BrokerId>) -> PartitionRecord {
    let ids = replicas.iter().copied();
    let available: Vec<_> = ids
        .filter(|id| availability::is_available(image, *id))
        .collect();
    PartitionRecord {
        leader: available.first().copied(),
        in_sync: match available.is_empty() {
            true => replicas.clone(),
            false => available,
        },
        replicas,
        leader_epoch: LeaderEpoch(0),
        partition_epoch: PartitionEpoch(0),
    }
}
