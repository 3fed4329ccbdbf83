//! Who is in sync with a partition, and who leads it, once brokers have come or gone.
//!
//! ```text
//!  in-sync set   its members that live and are to stay; if there are none, those that live; if there are none, as it was
//!  leader        the one that it has, if that is among them and lives; else the first of them in assignment order that is to stay;
//!                else the first eligible replica that is; else the one whose log contains all others; else, where the topic allows an unclean election, the first replica that is, one
//!                whose disk was exchanged last
//!  eligible      who has left the set, while fewer are in sync than `min.insync.replicas` asks for (KIP-966)
//! ```
//!
//! A stalled member leaves the ISR, and a corrupt one does not lead, while there is a healthy one (`reports.rs`).
//!
//! The last members stay in the set although they are gone: they have everything that was acknowledged, and only they and the eligible
//! replicas may lead. Who is eligible has everything too, because the leader of so small a set lets consumers see no more, and acknowledges
//! no more to `acks=all`, until it has grown.

use super::unpublished::{Partition, has_enough};
use super::{Change, configs, partition, replica_state, storage_health};
use control_api::ids::{BrokerId, LeaderEpoch, PartitionEpoch, TopicId};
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
    let mut candidates = known.record.replicas.clone();
    candidates.retain(|_| unclean);
    let damaged = known.reserve.emptied.clone();
    let elected = settled(change, place.0, known, &candidates);
    if elected.record.leader.is_none() {
        return Err(ElectionRefusal::NobodyAvailable);
    }
    storage_health::record_election(change, place, elected.record.leader, &damaged);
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

fn settle_where(change: &mut Change, concerned: impl Fn(&PartitionRecord) -> bool) {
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
    let mut candidates = wanted.record.replicas.clone();
    candidates.retain(|id| configs::allows_unclean_election(change, place.0, *id));
    let damaged = wanted.reserve.emptied.clone();
    let settled = settled(change, place.0, wanted, &candidates);
    storage_health::record_election(change, place, settled.record.leader, &damaged);
    let before = partition(change.image, place);
    let members = |record: &PartitionRecord| (record.leader, record.in_sync.clone());
    match before.map(members) == Some(members(&settled.record)) {
        true => {
            change.unpublished.keep(place, settled.reserve);
            change.integrity.store(place, settled.integrity);
            replica_state::publish(change, place);
        }
        false => change.push_partition(place, settled),
    }
}

/// What becomes of a partition, whose epoch is raised. `unclean` lists the replicas that may be elected although they are not in sync.
pub(super) fn settled(
    change: &mut Change,
    topic: TopicId,
    partition: Partition,
    unclean: &[BrokerId],
) -> Partition {
    let (image, elections) = (&*change.image, &mut *change.elections);
    let ready = |id: &BrokerId| may_lead(image, &partition, *id);
    let Partition {
        record,
        reserve,
        integrity,
    } = &partition;
    let writes = |id: &BrokerId| ready(id) && !integrity.condition(*id).stalled;
    let in_sync = remaining(image, &record.in_sync, writes, ready);
    let mut complete: Vec<BrokerId> = partition.complete().collect();
    let first = |of: &dyn Fn(&BrokerId) -> bool| record.replicas.iter().copied().find(of);
    let stays = record.leader;
    let stays = stays.filter(|id| is_live(image, *id) && in_sync.contains(id));
    let sound = stays.filter(|id| !reserve.failed.contains(id));
    let is_intact = |id: &BrokerId| !integrity.condition(*id).corrupt;
    let member = |id: &BrokerId| in_sync.contains(id) && ready(id);
    let leader = (sound.filter(is_intact))
        .or_else(|| first(&|id| member(id) && is_intact(id)))
        .or(sound)
        .or_else(|| first(&member));
    let longest = || integrity.longest_log(&record.replicas, ready);
    let mut is_forced = false;
    let (leader, in_sync, count) = if leader.is_some() {
        (leader, in_sync, &mut elections.in_sync)
    } else if let Some(eligible) = first(&|id| complete.contains(id) && ready(id)) {
        (Some(eligible), vec![eligible], &mut elections.eligible)
    } else if let Some(longest) = complete.is_empty().then(longest).flatten() {
        // Records that no replica holds any more may be lost, so operators see it counted.
        (Some(longest), vec![longest], &mut elections.unclean)
    } else if let Some(forced) = unclean_leader(image, &partition, unclean) {
        // Only the new leader's log counts.
        complete.clear();
        is_forced = true;
        (Some(forced), vec![forced], &mut elections.unclean)
    } else {
        // If anybody, one whose log has failed: it tells clients so.
        let failed = || first(&|id| in_sync.contains(id) && is_available(image, *id));
        (stays.or_else(failed), in_sync, &mut elections.in_sync)
    };
    let elected = leader != record.leader;
    *count += u64::from(elected && leader.is_some());
    let settled = PartitionRecord {
        leader,
        in_sync,
        leader_epoch: LeaderEpoch(record.leader_epoch.0 + i32::from(elected)),
        partition_epoch: PartitionEpoch(record.partition_epoch.0 + 1),
        replicas: record.replicas.clone(),
    };
    let mut reserve = reserve.clone();
    reserve.failed.retain(|id| settled.replicas.contains(id));
    let emptied = &mut reserve.emptied;
    emptied.retain(|id| settled.replicas.contains(id) && !settled.in_sync.contains(id));
    reserve.eligible = settled.replicas.clone();
    let enough = has_enough(image, topic, &settled);
    reserve.eligible.retain(|id| {
        let waits = complete.contains(id) && !settled.in_sync.contains(id);
        !enough && waits && !reserve.failed.contains(id)
    });
    let mut integrity = integrity.clone();
    integrity.follow(&settled, enough || is_forced);
    if is_forced && change.rules.tracks_integrity {
        integrity.unclean_epoch = Some(settled.leader_epoch);
    }
    Partition {
        record: settled,
        reserve,
        integrity,
    }
}

/// The live replica with the newest records if that is known; otherwise the first one, preferably not one that has lost records.
fn unclean_leader(
    image: &MetadataImage,
    partition: &Partition,
    candidates: &[BrokerId],
) -> Option<BrokerId> {
    let replicas = candidates.iter().copied();
    let ready: Vec<_> = replicas
        .filter(|id| may_lead(image, partition, *id))
        .collect();
    let kept_its_log = |id: &&BrokerId| !partition.reserve.emptied.contains(id);
    let first = ready.iter().find(kept_its_log).or(ready.first()).copied();
    // A replica that has not reported may have any log. One that has must not be preferred to a newer one.
    let mut compared = ready;
    compared.retain(|id| Some(*id) == first || partition.integrity.logs.contains_key(id));
    // The other replicas would delete the records that the winner has lost at its start.
    if first.is_some_and(|id| kept_its_log(&&id)) {
        let logs = &partition.integrity.logs;
        compared.retain(|id| logs.get(id).is_none_or(|log| !log.lacks_prefix));
    }
    partition.integrity.newest_log(&compared).or(first)
}

fn remaining(
    image: &MetadataImage,
    in_sync: &[BrokerId],
    writes: impl Fn(&BrokerId) -> bool,
    ready: impl Fn(&BrokerId) -> bool,
) -> Vec<BrokerId> {
    let those = |stays: &dyn Fn(&BrokerId) -> bool| {
        let members = in_sync.iter().copied();
        let left: Vec<_> = members.filter(stays).collect();
        (!left.is_empty()).then_some(left)
    };
    let left = those(&writes).or_else(|| those(&ready));
    let left = left.or_else(|| those(&|id| is_live(image, *id)));
    left.unwrap_or_else(|| in_sync.to_vec())
}

/// Live, to stay, and with a log that has not failed.
pub(super) fn may_lead(image: &MetadataImage, partition: &Partition, id: BrokerId) -> bool {
    is_available(image, id) && !partition.reserve.failed.contains(&id)
}

fn is_live(image: &MetadataImage, id: BrokerId) -> bool {
    image.brokers.get(&id).is_some_and(|broker| !broker.fenced)
}

/// Live, and to stay.
pub(super) fn is_available(image: &MetadataImage, id: BrokerId) -> bool {
    let broker = image.brokers.get(&id);
    broker.is_some_and(|broker| !broker.fenced && !broker.shutting_down)
}
