//! Replicas that move to other brokers, as in KIP-455.
//!
//! ```text
//!  replicas [1 2 3], wanted [3 4]:   replicas [3 4 1 2], adding [4], removing [1 2]     until 4 is in sync
//!                                    replicas [3 4]                                     from then on
//! ```
//! So nothing is given up before what takes its place is there. Another wish in between begins anew from what there is, and taking it
//! back is to want what there was.

use super::recovery::{self, Unclean};
use super::unpublished::Partition;
use super::{Change, election, partition, placement};
use control_api::balancing::MoveReason;
use control_api::ids::{BrokerId, TopicId};
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::map::Map;
use control_api::partitions::{OngoingReassignment, Reassignment, ReassignmentRefusal};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeSet;

/// By topic and partition.
pub(super) type Moves = Map<(TopicId, u32), Move>;

/// What is under way of a partition.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Move {
    pub(super) adding: Vec<BrokerId>,
    pub(super) removing: Vec<BrokerId>,
}

/// An operator's request. Where it was asked for already, nothing changes.
pub(super) fn begin(change: &mut Change, wanted: &Reassignment) -> Result<(), ReassignmentRefusal> {
    let place = (wanted.topic, wanted.partition);
    set_target(change, place, wanted.replicas.as_deref(), None)
}

/// The balancer's request. Its target may keep replicas on cordoned and unregistered brokers.
pub(super) fn retarget(
    change: &mut Change,
    place: (TopicId, u32),
    replicas: &[BrokerId],
    reason: MoveReason,
) -> Result<(), ReassignmentRefusal> {
    set_target(change, place, Some(replicas), Some(reason))
}

/// Without `wanted`, cancels the reassignment in progress.
fn set_target(
    change: &mut Change,
    place: (TopicId, u32),
    wanted: Option<&[BrokerId]>,
    automatic: Option<MoveReason>,
) -> Result<(), ReassignmentRefusal> {
    let known = change.partition(place);
    let mut known = known.ok_or(ReassignmentRefusal::UnknownPartition)?;
    let record = &known.record;
    let under_way = change.unpublished.moves.get(&place).cloned();
    let before = match &under_way {
        Some(under_way) => without(&record.replicas, &under_way.adding),
        None => record.replicas.clone(),
    };
    let target = match wanted {
        Some(replicas) => replicas.to_vec(),
        None if under_way.is_none() => return Err(ReassignmentRefusal::NotUnderWay),
        None => before.clone(),
    };
    let mut begun = Move {
        adding: without(&target, &before),
        removing: without(&record.replicas, &target),
    };
    if automatic.is_some() && record.leader.is_some() {
        // An abandoned destination stops copying at once, unless it is a holder already.
        let is_kept = |id: &BrokerId| before.contains(id) || known.complete().any(|it| it == *id);
        begun.removing.retain(is_kept);
    }
    let replicas = [&target[..], &begun.removing].concat();
    if change.image.feature_level >= Level::INCOMING_REPLICAS {
        // An abandoned destination is in both lists, so it never counts as an original replica.
        begun.adding = without(&replicas, &before);
    }
    // Until it is over there are more replicas than before.
    let most = usize::try_from(change.rules.replicas_max).unwrap_or(0);
    if wanted.is_some() && (replicas.len() > most || !is_replica_list(&target)) {
        return Err(ReassignmentRefusal::InvalidReplicas);
    }
    let named_by_operator = wanted.filter(|_| automatic.is_none()).unwrap_or_default();
    let is_registered = |id: &BrokerId| change.image.brokers.contains_key(id);
    if !named_by_operator.iter().all(is_registered) {
        return Err(ReassignmentRefusal::InvalidReplicas);
    }
    if replicas == record.replicas && begun == under_way.unwrap_or_default() {
        return Ok(());
    }
    let is_cordoned = |id: &BrokerId| placement::is_cordoned(change, *id);
    if named_by_operator.iter().any(is_cordoned) {
        return Err(ReassignmentRefusal::InvalidReplicas);
    }
    // Brokers take a single change that both adds and removes replicas for evidence of restored controllers.
    let abandoned = without(&known.record.replicas, &replicas);
    if !abandoned.is_empty() {
        if let Some(under_way) = change.unpublished.moves.get_mut(&place) {
            under_way.adding = without(&under_way.adding, &abandoned);
            under_way.removing = without(&under_way.removing, &abandoned);
        }
        known.record.replicas = without(&known.record.replicas, &abandoned);
        let reduced = election::settled(change, place, known, Unclean::Never);
        change.push_partition(place, reduced);
        known = (change.partition(place)).ok_or(ReassignmentRefusal::UnknownPartition)?;
    }
    known.adding.clone_from(&begun.adding);
    change.unpublished.moves.insert(place, begun);
    if let Some(reason) = automatic {
        change.unpublished.automatic_moves.insert(place, reason);
    }
    known.record.replicas = replicas;
    let moved = ended(change, place, known);
    let moved = election::settled(change, place, moved, Unclean::Never);
    change.push_partition(place, moved);
    Ok(())
}

/// The partition, without the replicas that are to go once all that are to come are in sync.
pub(super) fn ended(change: &mut Change, place: (TopicId, u32), mut known: Partition) -> Partition {
    let Some(under_way) = change.unpublished.moves.get(&place) else {
        return known;
    };
    let left = without(&known.record.in_sync, &under_way.removing);
    let there = |id: &BrokerId| left.contains(id);
    let target = without(&known.record.replicas, &under_way.removing);
    let arriving = without(&under_way.adding, &under_way.removing);
    // As in Kafka: with fewer replicas, one that is in sync is not given up for one that is not.
    let shrinks = change.rules.shrinking_waits && arriving.len() < under_way.removing.len();
    let awaited = if shrinks { &target } else { &arriving };
    if left.is_empty() || !awaited.iter().all(there) {
        return known;
    }
    if change.uses_recovery_rule()
        && !recovery::may_remove(change.image, place.0, &known, &under_way.removing)
    {
        return known;
    }
    known.record.replicas = target;
    known.record.in_sync = left;
    known.adding.clear();
    change.unpublished.moves.remove(&place);
    change.unpublished.automatic_moves.remove(&place);
    known
}

/// Applies a new feature level's minimum ISR and election rule to the reassignments in progress.
pub(super) fn settle_all(change: &mut Change) {
    for place in Vec::from_iter(change.unpublished.moves.keys().copied()) {
        if let Some(known) = change.partition(place) {
            election::settle(change, place, known);
        }
    }
}

/// All that are under way.
pub(super) fn ongoing(image: &MetadataImage, moves: &Moves) -> Vec<OngoingReassignment> {
    let found = moves.iter().filter_map(|(place, under_way)| {
        let (topic, partition_number) = *place;
        Some(OngoingReassignment {
            topic,
            partition: partition_number,
            replicas: partition(image, *place)?.replicas.clone(),
            adding: under_way.adding.clone(),
            removing: under_way.removing.clone(),
        })
    });
    found.collect()
}

fn is_replica_list(replicas: &[BrokerId]) -> bool {
    let distinct: BTreeSet<_> = replicas.iter().collect();
    !replicas.is_empty() && distinct.len() == replicas.len()
}

fn without(brokers: &[BrokerId], others: &[BrokerId]) -> Vec<BrokerId> {
    let brokers = brokers.iter().copied();
    brokers.filter(|id| !others.contains(id)).collect()
}
