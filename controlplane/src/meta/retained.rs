//! Retains deleted topics, and undeletes them (feature level 12).
//!
//! The partitions of an undeleted topic start without a leader, as if all their brokers had been
//! restarted. The recovery rule then elects a complete replica.

use super::reassignment::Move;
use super::unpublished::Reserve;
use super::{Change, balancing, configs, deleted_topics, election, eviction, placement};
use super::{replica_state, storage_health, succession, tiering};
use control_api::balancing::MoveReason;
use control_api::ids::{BrokerId, LeaderEpoch, TopicId};
use control_api::image::{MetadataEvent, PartitionRecord, TopicRecord};
use control_api::level::Level;
use control_api::message::ControlError;
use control_api::recovery::RecoveryState;
use control_api::replica_state::ReplicaState;
use control_api::retained::{Purge, RetainedTopic, Undeletion};
use control_api::storage_health::LossCause;
use control_api::transactions::{Marker, PartitionId};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A topic that has missed more markers is given up, because it could not be restored correctly.
const MARKERS_MAX: usize = 50_000;

/// What only the controllers know of a retained topic. A restore of the controllers loses it, and
/// the elections then wait for all replicas.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct SavedTopic {
    partitions: Vec<SavedPartition>,
    is_manual: bool,
    /// The brokers that have lost their files since the deletion.
    emptied: BTreeMap<BrokerId, LossCause>,
    /// The brokers that may have lost its unflushed records.
    interrupted: BTreeSet<BrokerId>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct SavedPartition {
    reserve: Reserve,
    recovery: RecoveryState,
    unclean_epoch: Option<LeaderEpoch>,
    reassignment: Option<Move>,
    move_reason: Option<MoveReason>,
}

/// Call it just before the topic is deleted.
pub(super) fn retain(change: &mut Change, topic: &TopicRecord, deleted_ms: i64) {
    let mut record = topic.clone();
    let mut saved = SavedTopic {
        is_manual: change.unpublished.manual_topics.contains(&topic.id),
        ..SavedTopic::default()
    };
    let mut missed_markers = Vec::new();
    for (number, partition) in (0..).zip(&mut record.partitions) {
        let one = save_partition(change, (topic.id, number));
        partition.in_sync.clone_from(&one.reserve.eligible);
        let state = change.image.replica_state(topic.id, number).into_iter();
        missed_markers.extend(
            state
                .flat_map(|it| &it.missed_markers)
                .map(|it| (number, *it)),
        );
        saved.partitions.push(one);
    }
    change.unpublished.retained.insert(topic.id, saved);
    let mut mirrored = change.image.mirrors.topics.get(&topic.id).cloned();
    mirrored.iter_mut().for_each(|it| it.mirror.clear());
    let retained = RetainedTopic {
        record,
        default_min_isr: change.image.default_min_isr(topic.id),
        mirrored,
        index: change.at.index,
        deleted_ms,
        missed_markers,
    };
    change.push(MetadataEvent::RetainedTopicChanged {
        topic: topic.id,
        record: Some(retained),
    });
    if change.image.feature_level < Level::GUARDED_RESTORES {
        eviction::evict_retained(change);
    }
}

fn save_partition(change: &Change, key: PartitionId) -> SavedPartition {
    let partition = change.partition(key).expect("the topic should exist");
    // An election prefers the holder that comes last.
    let mut in_sync = partition.record.in_sync;
    in_sync.sort_by_key(|id| partition.record.leader == Some(*id));
    let mut eligible = partition.reserve.eligible;
    eligible.retain(|id| !in_sync.contains(id));
    eligible.extend(in_sync);
    SavedPartition {
        reserve: Reserve {
            eligible,
            failed: Vec::new(),
            emptied: partition.reserve.emptied,
        },
        recovery: RecoveryState {
            uninterrupted: Vec::new(),
            ..partition.recovery
        },
        unclean_epoch: partition.integrity.unclean_epoch,
        reassignment: change.unpublished.moves.get(&key).cloned(),
        move_reason: change.unpublished.automatic_moves.get(&key).copied(),
    }
}

/// The topic can no longer be undeleted, and the brokers erase its files.
pub(super) fn forget(change: &mut Change, topic: TopicId) {
    end_retention(change, topic);
    if change.image.topics.contains_key(&topic) {
        return;
    }
    if change.image.undeletions.contains_key(&topic) {
        let record = None;
        change.push(MetadataEvent::UndeletionChanged { topic, record });
    }
    succession::set(change, topic, None);
    succession::review(change);
}

fn end_retention(change: &mut Change, topic: TopicId) {
    change.unpublished.retained.remove(&topic);
    if change.image.deleted_topics.is_retained(topic) {
        let record = None;
        change.push(MetadataEvent::RetainedTopicChanged { topic, record });
    }
}

pub(super) fn purge(change: &mut Change, purge: &Purge) {
    let is_seen = |index: u64| index <= purge.index_max;
    for topic in &purge.topics {
        if (change.image.deleted_topics.retained(*topic)).is_some_and(|it| is_seen(it.index)) {
            forget(change, *topic);
        }
        let tiers = change.image.deleted_topics.tiered(*topic);
        if purge.includes_tiers && tiers.is_some_and(|it| is_seen(it.index)) {
            deleted_topics::set(change, *topic, None);
        }
    }
}

/// The broker has another disk, or an older copy of its own.
pub(super) fn note_emptied(change: &mut Change, broker: BrokerId, cause: LossCause) {
    for retained in change.image.deleted_topics.all_retained() {
        let saved = change
            .unpublished
            .retained
            .get_or_default(retained.record.id);
        saved.emptied.insert(broker, cause);
    }
}

pub(super) fn note_power_loss(change: &mut Change, broker: BrokerId) {
    let by_default = configs::cache_writes_by_default(change.image);
    for retained in change.image.deleted_topics.all_retained() {
        if configs::caches_writes(&retained.record, by_default) {
            let saved = change
                .unpublished
                .retained
                .get_or_default(retained.record.id);
            saved.interrupted.insert(broker);
        }
    }
}

/// Fails for a live topic, whose leader must get the marker.
pub(super) fn record_markers(
    change: &mut Change,
    markers: &[(PartitionId, Marker)],
) -> Vec<Result<(), ControlError>> {
    let mut changed: BTreeMap<TopicId, RetainedTopic> = BTreeMap::new();
    let record = |&((topic, number), marker): &(PartitionId, Marker)| {
        if change.image.topics.contains_key(&topic) {
            return Err(ControlError::TopicExists);
        }
        let retained = change.image.deleted_topics.retained(topic);
        if let Some(retained) = retained.filter(|it| (number as usize) < it.record.partitions.len())
        {
            let missed = &mut changed
                .entry(topic)
                .or_insert_with(|| retained.clone())
                .missed_markers;
            if !missed.contains(&(number, marker)) {
                missed.push((number, marker));
            }
        }
        Ok(())
    };
    let results = markers.iter().map(record).collect();
    for (topic, retained) in changed {
        if retained.missed_markers.len() > MARKERS_MAX {
            forget(change, topic);
        } else {
            let record = Some(retained);
            change.push(MetadataEvent::RetainedTopicChanged { topic, record });
        }
    }
    results
}

/// The partition's leader has written these missed markers.
pub(super) fn clear_markers(change: &mut Change, key: PartitionId, written: &[Marker]) {
    let state = change.image.replica_state(key.0, key.1);
    let mut missed = state.map_or_else(Vec::new, |it| it.missed_markers.clone());
    let written = BTreeSet::from_iter(written);
    missed.retain(|it| !written.contains(it));
    set_missed_markers(change, key, missed);
}

fn set_missed_markers(change: &mut Change, (topic, partition): PartitionId, markers: Vec<Marker>) {
    let known = change.image.replica_state(topic, partition);
    let known = known.cloned().unwrap_or_default();
    if known.missed_markers != markers {
        let state = ReplicaState {
            missed_markers: markers,
            ..known
        };
        change.push(MetadataEvent::ReplicaStateChanged {
            topic,
            partition,
            state,
        });
    }
}

/// The caller has checked the name and the cluster's limits. `first_epoch` is that of a succession.
pub(super) fn undelete(
    change: &mut Change,
    retained: RetainedTopic,
    name: &str,
    token: TopicId,
    first_epoch: Option<LeaderEpoch>,
) -> Result<TopicRecord, ControlError> {
    let mut record = retained.record;
    let topic = record.id;
    let undeletion = Undeletion {
        directory_name: change.image.directory_name(topic, &record.name).to_owned(),
        index: change.at.index,
        token,
    };
    change.push(MetadataEvent::UndeletionChanged {
        topic,
        record: Some(undeletion),
    });
    let mut saved = change.unpublished.retained.take(&topic).unwrap_or_default();
    end_retention(change, topic);
    name.clone_into(&mut record.name);
    let replacements = replace_removed_brokers(change, &mut record.partitions);
    for partition in &mut record.partitions {
        partition.leader = None;
        partition.leader_epoch = first_epoch.unwrap_or(LeaderEpoch(partition.leader_epoch.0 + 1));
        partition.partition_epoch.0 += 1;
        partition.in_sync = match partition.replicas[..] {
            [sole] => vec![sole],
            _ => Vec::new(),
        };
    }
    let count = record.partitions.len();
    change.push(MetadataEvent::TopicCreated(record));
    if retained.default_min_isr > 1 {
        let min_isr = retained.default_min_isr;
        change.push(MetadataEvent::DefaultMinIsrSet { topic, min_isr });
    }
    if retained.mirrored.is_some() {
        let record = retained.mirrored;
        change.push(MetadataEvent::MirroredTopicChanged { topic, record });
    }
    if saved.is_manual {
        balancing::mark_manual(change, topic);
    }
    restore_tiers(change, topic);
    let mut missed: BTreeMap<u32, Vec<Marker>> = BTreeMap::new();
    for (number, marker) in retained.missed_markers {
        missed.entry(number).or_default().push(marker);
    }
    for (number, markers) in missed {
        set_missed_markers(change, (topic, number), markers);
    }
    let mut partitions = std::mem::take(&mut saved.partitions);
    partitions.resize_with(count, SavedPartition::default);
    for ((number, mut partition), added) in (0..).zip(partitions).zip(replacements) {
        let mut emptied = saved.emptied.clone();
        if let Some(added) = added {
            // Its plan names a broker that is gone.
            partition.reassignment = None;
            partition.move_reason = None;
            emptied.extend(added.into_iter().map(|id| (id, LossCause::OtherDisk)));
        }
        restore_partition(
            change,
            (topic, number),
            partition,
            &emptied,
            &saved.interrupted,
        );
    }
    let record = change.image.topics.get(&topic).cloned();
    record.ok_or(ControlError::UnknownTopic)
}

/// Gives the replicas of brokers that were removed from the cluster to others, as far as there are
/// any. Returns the brokers that were added, for each partition that has changed.
fn replace_removed_brokers(
    change: &Change,
    partitions: &mut [PartitionRecord],
) -> Vec<Option<Vec<BrokerId>>> {
    let is_removed = |id: &BrokerId| !super::restored::is_member(change.image, *id);
    let affected = partitions
        .iter()
        .filter(|it| it.replicas.iter().any(is_removed));
    let factor_max = affected.map(|it| it.replicas.len()).max().unwrap_or(0);
    let mut factors = (1..=i16::try_from(factor_max).unwrap_or(i16::MAX)).rev();
    let placed = factors.find_map(|it| placement::place(change, partitions.len(), it).ok());
    let mut placed = placed.into_iter().flatten();
    let replace = |partition: &mut PartitionRecord| {
        let candidates = placed.next().map_or_else(Vec::new, |it| it.replicas);
        let mut replicas = partition.replicas.clone();
        replicas.retain(|id| !is_removed(id));
        let missing = partition.replicas.len() - replicas.len();
        let added = candidates.into_iter().filter(|id| !replicas.contains(id));
        let added = Vec::from_iter(added.take(missing));
        replicas.extend(&added);
        (missing > 0 && !replicas.is_empty()).then(|| {
            partition.replicas = replicas;
            added
        })
    };
    partitions.iter_mut().map(replace).collect()
}

fn restore_tiers(change: &mut Change, topic: TopicId) {
    let Some(deleted) = change.image.deleted_topics.tiered(topic).cloned() else {
        return;
    };
    for (number, (_, remote)) in (0..).zip(deleted.partitions) {
        tiering::set(change, (topic, number), remote);
    }
    deleted_topics::set(change, topic, None);
}

fn restore_partition(
    change: &mut Change,
    key: PartitionId,
    saved: SavedPartition,
    emptied: &BTreeMap<BrokerId, LossCause>,
    interrupted: &BTreeSet<BrokerId>,
) {
    if let Some(reassignment) = saved.reassignment {
        change.unpublished.moves.insert(key, reassignment);
    }
    if let Some(reason) = saved.move_reason {
        change.unpublished.automatic_moves.insert(key, reason);
    }
    replica_state::publish(change, key);
    let mut partition = change.partition(key).expect("the topic should exist");
    partition.reserve = saved.reserve;
    partition.recovery = saved.recovery;
    partition.integrity.unclean_epoch = saved.unclean_epoch;
    let replicas = partition.record.replicas.clone();
    let holders = partition.reserve.eligible.clone();
    let is_intact = |id: &BrokerId| replicas.contains(id) && !emptied.contains_key(id);
    if !holders.is_empty() && !holders.iter().any(is_intact) || !replicas.iter().any(is_intact) {
        let broker = holders.last().unwrap_or(&replicas[0]);
        let cause = emptied.get(broker).copied().unwrap_or(LossCause::OtherDisk);
        storage_health::record_loss(change, key, *broker, cause);
    }
    let reserve = &mut partition.reserve;
    reserve.eligible.retain(|id| replicas.contains(id));
    reserve.emptied.retain(|id| replicas.contains(id));
    for broker in &replicas {
        if emptied.contains_key(broker) {
            partition = partition.incomplete(*broker, false);
        } else if replicas.len() > 1 && interrupted.contains(broker) {
            partition = partition.without(*broker);
        }
    }
    election::settle(change, key, partition);
}
