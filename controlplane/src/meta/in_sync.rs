//! Changes of in-sync sets that the leaders of partitions ask for.
//!
//! What a leader says may be late or repeated, so it names the state that it was in. Fencing and elections change the same sets
//! without being asked ([`super::election`]).

use super::recovery::{self, Unclean};
use super::unpublished::{Partition, has_enough};
use super::{Change, availability, brokers, election, reassignment};
use control_api::ids::{BrokerId, PartitionEpoch, RegisteredBroker, TopicId};
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::message::{ControlError, Response};
use control_api::partitions::{InSyncChange, InSyncRefusal, in_sync_needed};

pub(super) fn alter(
    change: &mut Change,
    leader: RegisteredBroker,
    wanted: &[InSyncChange],
) -> Result<Response, ControlError> {
    brokers::current(change, leader)?;
    let results = wanted.iter().map(|one| alter_one(change, leader.id, one));
    Ok(Response::PartitionsAltered(results.collect()))
}

fn alter_one(
    change: &mut Change,
    leader: BrokerId,
    wanted: &InSyncChange,
) -> Result<PartitionEpoch, InSyncRefusal> {
    let place = (wanted.topic, wanted.partition);
    let known = change.partition(place);
    let known = known.ok_or(InSyncRefusal::UnknownPartition)?;
    let record = &known.record;
    if wanted.leader_epoch != record.leader_epoch {
        return Err(InSyncRefusal::FencedLeaderEpoch);
    }
    if record.leader != Some(leader) {
        return Err(InSyncRefusal::NotLeader);
    }
    let asked = |id: &BrokerId| wanted.in_sync.iter().any(|member| member.id == *id);
    let joining = wanted.in_sync.iter();
    let joining = joining.filter(|member| !record.in_sync.contains(&member.id));
    // Asked for again, or come about by itself.
    if joining.clone().next().is_none() && record.in_sync.iter().all(asked) {
        return Ok(record.partition_epoch);
    }
    if wanted.partition_epoch != record.partition_epoch {
        return Err(InSyncRefusal::PartitionChanged);
    }
    if !asked(&leader)
        && (wanted.in_sync.len() > 1 || needs_followers(change.image, place.0, &known))
        && joining.clone().next().is_none()
        && change.image.feature_level >= Level::PARTIAL_FAILURES
    {
        return Err(resign(change, place, known, &wanted.in_sync));
    }
    if !record.in_sync.iter().any(asked)
        && wanted.in_sync.len() > 1
        && change.image.feature_level >= Level::PARTIAL_FAILURES
    {
        return Err(resign_to_eligible(change, place, known, &wanted.in_sync));
    }
    if !asked(&leader) {
        return Err(hand_over(change, place, known, &wanted.in_sync));
    }
    for member in joining {
        if !may_join(change.image, &known, *member) {
            return Err(InSyncRefusal::Ineligible(member.id));
        }
    }
    let altered = if change.uses_recovery_rule() {
        let altered = recovery::with_isr(change.image, place.0, known, &wanted.in_sync);
        altered.map_err(|_| InSyncRefusal::PartitionChanged)?
    } else {
        let in_sync = record.replicas.iter().copied().filter(asked).collect();
        known.with_in_sync(in_sync)
    };
    let altered = reassignment::ended(change, place, altered);
    // A leader that wants to stop has waited for somebody who can take over.
    let altered = election::settled(change, place, altered, Unclean::Never);
    let record = &altered.record;
    let (epoch, leads) = (record.partition_epoch, record.leader == Some(leader));
    change.push_partition(place, altered);
    match leads {
        true => Ok(epoch),
        false => Err(InSyncRefusal::FencedLeaderEpoch),
    }
}

fn needs_followers(image: &MetadataImage, topic: TopicId, known: &Partition) -> bool {
    let topic = image.topics.get(&topic);
    topic.is_some_and(|it| in_sync_needed(image, it, known.record.replicas.len()) > 1)
}

fn may_succeed(image: &MetadataImage, known: &Partition, replica: RegisteredBroker) -> bool {
    may_join(image, known, replica) && known.integrity.condition(replica.id).is_fit_to_lead()
}

/// An isolated leader whose ISR is too small to commit gives way to an eligible replica that has
/// not restarted, as if its ISR had been fenced. Returns what the leader is told.
fn resign_to_eligible(
    change: &mut Change,
    place: (TopicId, u32),
    known: Partition,
    wanted: &[RegisteredBroker],
) -> InSyncRefusal {
    let named = |id: &BrokerId| wanted.iter().copied().find(|it| it.id == *id);
    // The last to leave the ISR has seen the most deletions.
    let eligible = known.reserve.eligible.iter().rev();
    let successor = eligible
        .filter(|id| known.recovery.uninterrupted.contains(id))
        .filter_map(named)
        .find(|it| may_succeed(change.image, &known, *it));
    resign(change, place, known, successor.as_slice())
}

/// A slow or isolated leader leaves the ISR to the `wanted` holders, if they are healthy and the
/// other replicas can take writes without it. Returns what the leader is told.
fn resign(
    change: &mut Change,
    place: (TopicId, u32),
    mut known: Partition,
    wanted: &[RegisteredBroker],
) -> InSyncRefusal {
    let mut remaining = known.record.replicas.clone();
    remaining.retain(|id| {
        let mut named = wanted.iter().filter(|it| it.id == *id);
        named.any(|it| may_succeed(change.image, &known, *it))
    });
    let mut others = known.record.clone();
    others.in_sync.clone_from(&others.replicas);
    others.in_sync.retain(|id| {
        others.leader != Some(*id)
            && availability::may_lead(change.image, &known, *id)
            && !known.integrity.condition(*id).stalled
    });
    if remaining.len() < wanted.len().max(1)
        || !has_enough(change.image, place.0, &others, &known.adding)
    {
        return InSyncRefusal::PartitionChanged;
    }
    // Those that leave stay holders until the ISR is large enough to commit without them.
    let mut leaving = std::mem::replace(&mut known.record.in_sync, remaining);
    leaving.retain(|id| !known.record.in_sync.contains(id));
    known.reserve.eligible.extend(&leaving);
    known.recovery.uninterrupted.extend(leaving);
    let elected = election::settled(change, place, known, Unclean::Never);
    change.push_partition(place, elected);
    InSyncRefusal::FencedLeaderEpoch
}

/// The leader has found a follower whose log extends its own, or an eligible one with newer records, and has committed nothing since
/// its election: that follower may have committed records that the leader lacks. Returns what the leader is told.
fn hand_over(
    change: &mut Change,
    place: (TopicId, u32),
    mut known: Partition,
    wanted: &[RegisteredBroker],
) -> InSyncRefusal {
    // An unclean election has given up what others hold beyond this leader's log.
    let is_unclean = known.integrity.unclean_epoch == Some(known.record.leader_epoch);
    // The recovery rule needs no correction, except that it cannot notice damage to a sole holder.
    let topic = change.image.topics.get(&place.0);
    let needed =
        topic.map(|topic| in_sync_needed(change.image, topic, known.record.replicas.len()));
    let is_allowed =
        change.rules.tracks_integrity && (!change.uses_recovery_rule() || needed <= Some(1));
    let ([successor], true) = (wanted, is_allowed && !is_unclean) else {
        return InSyncRefusal::WithoutLeader;
    };
    if !may_join(change.image, &known, *successor) {
        return InSyncRefusal::Ineligible(successor.id);
    }
    known.record.in_sync = vec![successor.id];
    // The leader's epoch has superseded the successor's records, so the successor starts the chain again.
    (known.recovery.chain, known.recovery.continued_to) = Default::default();
    let elected = election::settled(change, place, known, Unclean::Never);
    change.push_partition(place, elected);
    InSyncRefusal::FencedLeaderEpoch
}

/// What a replica had stored when its log failed may still look like all there is.
fn may_join(image: &MetadataImage, partition: &Partition, member: RegisteredBroker) -> bool {
    let known = image.brokers.get(&member.id);
    partition.record.replicas.contains(&member.id)
        && known.is_some_and(|broker| broker.epoch == member.epoch)
        && availability::may_lead(image, partition, member.id)
        && !partition.integrity.condition(member.id).stalled
}
