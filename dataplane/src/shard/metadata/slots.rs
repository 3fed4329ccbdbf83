//! Gives each replica the role that the metadata assigns to it, and decides what clients find in its slot of the routes.

use crate::io::Io;
use crate::log::Offset;
use crate::log::remote::format::Directory;
use crate::partition::placement::routes::{PartitionKey, PartitionSlot, Place};
use crate::partition::{Followers, Partition};
use crate::shard::Shard;
use crate::shard::backup_port::backup_config;
use crate::shard::deletion::missed_markers;
use crate::shard::recovery::{new_epochs, rewinds};
use crate::shard::storage::held::Held;
use config_tables::topic_config::TopicConfig;
use control_api::backup::is_hidden;
use control_api::ids::{LeaderEpoch, RegisteredBroker, TopicId};
use control_api::image::{MetadataImage, PartitionRecord};
use control_api::partitions::in_sync_needed;
use std::rc::Rc;

/// An election may delay the backup's next round by this much.
const ROUND_DELAY_MS_MAX: u64 = 15_000;

/// What clients of a partition find on this shard; tells the partition whether it leads.
pub(in crate::shard) fn slot<I: Io>(
    shard: &Shard<I>,
    topic: TopicId,
    number: u32,
    record: &PartitionRecord,
    config: &TopicConfig,
) -> PartitionSlot<I> {
    let key = PartitionKey {
        topic,
        partition: number as i32,
    };
    let Some(place) = shard.placement.get(key) else {
        return PartitionSlot::Elsewhere;
    };
    let leads = record.leader == Some(shard.broker);
    let follows = record.replicas.contains(&shard.broker);
    if place != shard.id {
        return match (leads, follows) {
            (true, _) => PartitionSlot::OnShard(place),
            (false, true) => PartitionSlot::Follower(Place::There(place)),
            (false, false) => PartitionSlot::Elsewhere,
        };
    }
    let held = shard.held.borrow();
    if let Some(Held::Open(partition)) = held.get(&key) {
        partition.worklists().join_all();
        update_remote(shard, key, partition);
        if config.tiering.is_enabled {
            shard.partitions.tier_inbox.push(key);
        }
        if shard.with_image(|image| new_epochs::is_verified_by_election(image, key)) {
            partition.verification().skip();
        }
    }
    match (held.get(&key), leads) {
        (Some(Held::Open(partition)), true) if shard.metadata.is_registered() => {
            let id = shard.broker;
            let process =
                (shard.metadata.registration.get()).map(|epoch| RegisteredBroker { id, epoch });
            // The leader's epoch must begin after the restored records.
            let must_load = |image: &_| {
                let is_partly_loaded = partition.log().pending_compaction().is_some();
                let loads = &shard.tiering.backup.loads;
                loads.must_wait(image, key, record.leader_epoch, is_partly_loaded)
            };
            if !partition.leads() && shard.with_image(must_load) {
                resign(partition, record);
                return PartitionSlot::NotReady;
            }
            if shard
                .with_image(|image| rewinds::pending_rewind(image, key, partition))
                .is_some()
            {
                resign(partition, record);
                shard.rewinds.request(key);
                return PartitionSlot::NotReady;
            }
            if !shard.new_epochs.may_serve(key, partition, record, process) {
                resign(partition, record);
                return PartitionSlot::NotReady;
            }
            if !partition.leads() && !partition.tiering().may_lead(record.leader_epoch) {
                resign(partition, record);
                return PartitionSlot::NotReady;
            }
            lead(shard, key, partition, record, config);
            if shard.with_image(|image| !missed_markers::of(image, key).is_empty()) {
                shard.missed_markers.request(key);
                return PartitionSlot::NotReady;
            }
            if !may_serve(shard, key, partition) {
                return PartitionSlot::NotReady;
            }
            PartitionSlot::Open(partition.clone())
        }
        // The metadata is older than the log: nobody knows yet who else has it, and so how far consumers may see.
        (Some(Held::Open(partition)), true) if partition.epoch() > record.leader_epoch => {
            PartitionSlot::NotReady
        }
        (Some(Held::Open(partition)), true)
            if shard.with_image(|image| !missed_markers::of(image, key).is_empty())
                || !may_serve(shard, key, partition) =>
        {
            resign(partition, record);
            PartitionSlot::NotReady
        }
        // An earlier process of this broker led it. What was committed may be read; nothing is appended.
        (Some(Held::Open(partition)), true) => {
            resign(partition, record);
            PartitionSlot::Open(partition.clone())
        }
        (Some(Held::Open(partition)), false) => {
            resign(partition, record);
            match follows {
                true => PartitionSlot::Follower(Place::Here(partition.clone())),
                false => PartitionSlot::Elsewhere,
            }
        }
        (Some(Held::Failed), true) => PartitionSlot::Failed,
        (Some(Held::Opening(_) | Held::Leaving(_)) | None, true) => PartitionSlot::NotReady,
        (Some(Held::Opening(_) | Held::Failed | Held::Leaving(_)) | None, false) => {
            PartitionSlot::Elsewhere
        }
    }
}

/// Gives a replica the remote tier that the metadata has for its partition.
pub(in crate::shard) fn update_remote<I: Io>(
    shard: &Shard<I>,
    key: PartitionKey,
    partition: &Partition<I>,
) {
    let (image, number) = (shard.metadata.image.borrow(), key.partition as u32);
    let remote = image.replica_state(key.topic, number);
    let directory = |remote: &_| Directory::of(&image.cluster_id, remote, number);
    if (partition.tiering()).set_remote(remote.and_then(|it| it.remote), directory) {
        shard.partitions.tier_inbox.push(key);
    }
}

/// This broker leads the partition: alone, or with followers, to which streams are opened.
fn lead<I: Io>(
    shard: &Shard<I>,
    key: PartitionKey,
    partition: &Rc<Partition<I>>,
    record: &PartitionRecord,
    config: &TopicConfig,
) {
    let brokers = record.replicas.iter().copied();
    let image = shard.metadata.image.borrow();
    let is_new_epoch = !partition.leads() || partition.epoch() != record.leader_epoch;
    if is_new_epoch && let Some(interval_ms) = backup_config(&image).interval_ms {
        // Until the next round says how far the backup has read the log.
        let until = shard.io.now().after_ms(interval_ms + ROUND_DELAY_MS_MAX);
        partition.log().cleaner().extend_hold(until);
    }
    let topic = image.topics.get(&key.topic);
    let min_isr = &shard.partitions.min_isr;
    let needed = |topic| in_sync_needed(&image, topic, min_isr.cap(key, record));
    let followers = Followers {
        brokers: brokers.filter(|it| *it != shard.broker).collect(),
        in_sync: record.in_sync.clone(),
        partition_epoch: record.partition_epoch,
        in_sync_min: min_isr.size(key, record, config),
        in_sync_needed: topic.map_or(0, needed),
    };
    if followers.brokers.is_empty() {
        partition.lead(record.leader_epoch);
        return;
    }
    partition.lead_others(record.leader_epoch, &followers);
    let state = image.replica_state(key.topic, key.partition as u32);
    let is_isr_full = record.in_sync.len() == record.replicas.len();
    let adding = state
        .filter(|_| !is_isr_full)
        .map_or(0, |it| it.adding.len());
    partition.set_adding_replica_count(adding);
    shard
        .replication
        .newly_led
        .borrow_mut()
        .push((key, partition.clone()));
}

pub(in crate::shard) fn resign<I: Io>(partition: &Partition<I>, record: &PartitionRecord) {
    match record.replicas.len() {
        0 | 1 => partition.resign(record.leader_epoch),
        _ => partition.follow(record.leader_epoch),
    }
}

/// Shows clients what has become of a partition, and tells those who wait for it.
pub(crate) fn renew_slot<I: Io>(shard: &Shard<I>, key: PartitionKey) {
    shard.note_routing_change();
    let number = key.partition as usize;
    if let Some(route) = shard.partitions.topic_with_id(key.topic)
        && let Some(record) = route.record.partitions.get(number)
    {
        let config = &route.config;
        let slot = slot(shard, key.topic, key.partition as u32, record, config);
        route.slots.borrow_mut()[number] = slot;
    }
    shard.metadata.changed.notify();
}

/// Whether the topic is being loaded, or has not got its name for good.
pub(crate) fn is_withheld(image: &MetadataImage, topic: TopicId) -> bool {
    image.backup.unfinished_load(topic).is_some()
        || image.has_pending_succession(topic)
        || (image.topics.get(&topic)).is_some_and(|it| is_hidden(&it.name))
}

pub(in crate::shard) fn first_new_offset(image: &MetadataImage, key: PartitionKey) -> Offset {
    let succession = image.successions.get(&key.topic);
    Offset(succession.map_or(0, |it| it.first_new_offset(key.partition.unsigned_abs())))
}

/// Whether clients may use the leader's log. If not, its slot is renewed once they may.
fn may_serve<I: Io>(shard: &Shard<I>, key: PartitionKey, partition: &Partition<I>) -> bool {
    let image = shard.metadata.image.borrow();
    if is_withheld(&image, key.topic) || partition.log_end() < first_new_offset(&image, key) {
        shard.withheld.borrow_mut().insert(key);
        return false;
    }
    if let Some(succession) = image.successions.get(&key.topic) {
        // Partitions that were added later begin in this epoch too.
        let log = partition.log();
        let earlier = log.offset_for_leader_epoch(LeaderEpoch(succession.first_epoch.0 - 1));
        let start = earlier.map_or(log.log_end(), |(_, end)| end);
        log.producer_table().ignore_sequences_before(start);
    }
    true
}
