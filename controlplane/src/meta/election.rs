//! Starts elections: after a broker has come or gone, and at an operator's request. `recovery` decides them, or `legacy_election` below
//! feature level 10.

use super::availability::is_available;
use super::recovery::{self, Unclean};
use super::unpublished::Partition;
use super::{Change, configs, legacy_election, partition, reassignment, replica_state};
use control_api::ids::{BrokerId, TopicId};
use control_api::image::{MetadataImage, PartitionRecord};
use control_api::partitions::ElectionRefusal;

/// After a broker was fenced or wants to stop.
pub(super) fn settle_without(change: &mut Change, broker: BrokerId) {
    settle_where(change, |record| {
        record.leader == Some(broker) || record.in_sync.contains(&broker)
    });
}

/// After a broker came to life.
pub(super) fn settle_leaderless(change: &mut Change) {
    settle_where(change, |record| record.leader.is_none());
}

/// Has one partition led by its first replica, or, if `unclean`, by any that is there where it has no leader.
pub(super) fn elect(
    change: &mut Change,
    place: (TopicId, u32),
    unclean: bool,
) -> Result<(), ElectionRefusal> {
    let known = change.partition(place);
    let mut known = known.ok_or(ElectionRefusal::UnknownPartition)?;
    let record = &mut known.record;
    let integrity = &mut known.integrity;
    match unclean {
        // The operator gives up the committed records that only a diverged replica holds.
        true if record.leader.is_some() => {
            if !integrity.conditions.values().any(|it| it.diverged) {
                return Err(ElectionRefusal::NotNeeded);
            }
            record.leader_epoch.0 += 1;
            integrity.unclean_epoch = Some(record.leader_epoch);
            change.elections.unclean += 1;
            if change.uses_recovery_rule() {
                recovery::record_divergence(change, place, &mut known);
            }
        }
        true => {}
        false => {
            if record.leader == record.replicas.first().copied() {
                return Err(ElectionRefusal::NotNeeded);
            }
            let is_healthy = |id: &BrokerId| integrity.condition(*id).is_fit_to_lead();
            let leader = preferred(change.image, record).filter(is_healthy);
            let leader = leader.ok_or(ElectionRefusal::PreferredNotAvailable)?;
            record.leader = Some(leader);
            record.leader_epoch.0 += 1;
            change.elections.in_sync += 1;
        }
    }
    let allowed = if unclean {
        Unclean::Requested
    } else {
        Unclean::Never
    };
    let elected = settled(change, place, known, allowed);
    if elected.record.leader.is_none() {
        return Err(ElectionRefusal::NobodyAvailable);
    }
    change.push_partition(place, elected);
    Ok(())
}

/// The same for all partitions; those are left out that are led as they should be.
pub(super) fn elect_everywhere(
    change: &mut Change,
    unclean: bool,
) -> Vec<(TopicId, u32, Result<(), ElectionRefusal>)> {
    let topics = change.image.topics.values();
    let places = topics.flat_map(|topic| {
        let numbered = (0..).zip(&topic.partitions);
        let concerned = numbered.filter(|(_, record)| match unclean {
            true => record.leader.is_none(),
            false => record.leader != record.replicas.first().copied(),
        });
        concerned.map(|(partition, _)| (topic.id, partition))
    });
    let places: Vec<(TopicId, u32)> = places.collect();
    let places = places.into_iter();
    let results = places.map(|place| (place.0, place.1, elect(change, place, unclean)));
    results.collect()
}

/// The first replica, if it may lead.
fn preferred(image: &MetadataImage, record: &PartitionRecord) -> Option<BrokerId> {
    let first = record.replicas.first().copied();
    first.filter(|id| record.in_sync.contains(id) && is_available(image, *id))
}

/// The partitions that another broker leads although their first replica may.
pub fn led_by_another(image: &MetadataImage) -> Vec<(TopicId, u32)> {
    let topics = image.topics.values();
    let places = topics.flat_map(|topic| {
        let numbered = (0..).zip(&topic.partitions);
        let away = numbered.filter(|(_, record)| {
            preferred(image, record).is_some_and(|first| record.leader != Some(first))
        });
        away.map(|(partition, _)| (topic.id, partition))
    });
    places.collect()
}

pub(super) fn settle_where(change: &mut Change, concerned: impl Fn(&PartitionRecord) -> bool) {
    let mut places = Vec::new();
    for topic in change.image.topics.values() {
        let numbered = (0..).zip(&topic.partitions);
        let found = numbered.filter(|(_, record)| concerned(record));
        places.extend(found.map(|(number, _)| (topic.id, number)));
    }
    for place in places {
        if let Some(known) = change.partition(place) {
            settle(change, place, known);
        }
    }
}

/// Elects a leader by the topic's rules, if there is to be another one. The partition epoch rises only if the leader or the ISR changes.
pub(super) fn settle(change: &mut Change, place: (TopicId, u32), wanted: Partition) {
    let settled = settled(change, place, wanted, Unclean::AsConfigured);
    let before = partition(change.image, place);
    let members = |it: &PartitionRecord| (it.leader, it.in_sync.clone(), it.replicas.len());
    match before.map(members) == Some(members(&settled.record)) {
        true => {
            change.unpublished.keep(place, settled.reserve);
            change.integrity.store(place, settled.integrity);
            change.integrity.store_recovery(place, settled.recovery);
            replica_state::publish(change, place);
        }
        false => change.push_partition(place, settled),
    }
}

/// The partition with its ISR and leader decided, and its partition epoch raised.
pub(super) fn settled(
    change: &mut Change,
    place: (TopicId, u32),
    partition: Partition,
    unclean: Unclean,
) -> Partition {
    let mut allowed = partition.record.replicas.clone();
    allowed.retain(|id| match unclean {
        Unclean::Never => false,
        Unclean::AsConfigured => {
            super::backup::may_elect_any(change, place.0)
                || configs::allows_unclean_election(change, place.0, *id)
        }
        Unclean::Requested => true,
    });
    if !change.uses_recovery_rule() {
        return legacy_election::settled(change, place.0, partition, &allowed);
    }
    let had_leader = partition.record.leader.is_some();
    let settled = recovery::settled(change, place, partition, unclean, &allowed);
    if had_leader || settled.record.leader.is_none() {
        return settled;
    }
    // The new leader may be the last replica that a reassignment waits for.
    let mut ended = reassignment::ended(change, place, settled);
    ended.record.partition_epoch.0 -= 1;
    recovery::settled(change, place, ended, Unclean::Never, &[])
}
