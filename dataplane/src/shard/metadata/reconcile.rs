//! Brings a shard to new metadata: finds the topics that changed, and rebuilds their routes. `storage/lifecycle.rs` opens and removes their logs,
//! and `slots.rs` gives each replica its role.

use crate::io::Io;
use crate::log::limits::UNCHECKPOINTED_BYTES_MAX;
use crate::partition::placement::routes::{PartitionKey, TopicRoute};
use crate::shard::Shard;
use crate::shard::calls::message::{Changed, Metadata};
use crate::shard::metadata::slots::{resign, slot, update_remote};
use crate::shard::recovery::gauges;
use crate::shard::storage::held::{Fate, Held};
use crate::shard::storage::lifecycle::{
    belongs_here, forget_if_released, hold, is_placed_here, let_go, log_config, review_directories,
    topic_directory,
};
use config_tables::topic_config::{
    RACK_AWARE_SELECTOR, REPLICA_LINGER_MS, TopicConfig, broker_configs, broker_value,
};
use control_api::ids::{BrokerId, TopicId};
use control_api::image::{MetadataImage, TopicRecord};
use control_api::level::Level;
use control_api::partitions::topic_config;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::Ordering;

/// Brings the shard to the metadata. Costs what has changed, however many topics there are.
pub fn take<I: Io>(shard: &Rc<Shard<I>>, metadata: &Metadata) {
    let before = shard.metadata.image.replace(metadata.image.clone());
    shard.partitions.min_isr.update(&metadata.image);
    if !before.security.acls.ptr_eq(&metadata.image.security.acls)
        || shard.metadata.is_complete() != metadata.complete
    {
        shard.note_routing_change();
    }
    if shard.metadata.registration.replace(metadata.registration) != metadata.registration {
        // Reports may have been waiting for it.
        shard.hindered.notify();
    }
    shard.log_shared.journal.allow();
    shard.log_shared.journal.allow_backup();
    (shard.log_shared).allow_interim_checkpoints(UNCHECKPOINTED_BYTES_MAX);
    if metadata.image.feature_level >= Level::SAFE_DEFAULTS {
        shard.log_shared.journal.allow_level_12_entries();
        shard.log_shared.track_arrivals();
        shard.log_shared.allow_stored_evictions();
        shard.partitions.wanted_markers.is_enabled.set(true);
    }
    apply(shard, metadata, &before);
    pace_openings(shard);
    shard.reached[shard.id.0].store(metadata.image.index, Ordering::Release);
    shard.metadata.changed.notify();
}

fn pace_openings<I: Io>(shard: &Shard<I>) {
    if shard.metadata.is_registered() || shard.opening.load(Ordering::Acquire) == 0 {
        return shard.opening_turns.hurry();
    }
    let routes = shard.partitions.routes.borrow();
    let logs = shard.held.borrow().len();
    shard
        .opening_turns
        .pace(&routes, &shard.partitions.min_isr, shard.broker, logs);
    if !shard.metadata.is_complete() {
        let now = shard.io.now();
        (shard.opening_turns).await_metadata(&routes, shard.broker, now);
    }
}

fn apply<I: Io>(shard: &Rc<Shard<I>>, metadata: &Metadata, before: &MetadataImage) {
    let image = &metadata.image;
    let same_level = before.feature_level == image.feature_level;
    let same_standing =
        shard.metadata.registered.replace(metadata.registered) == metadata.registered && same_level;
    let configs = configs_of_broker(image, shard.broker);
    let selector = broker_value(&configs, "replica.selector.class");
    shard
        .replication
        .selects_replicas
        .set(selector == RACK_AWARE_SELECTOR);
    let linger_ms = broker_value(&configs, REPLICA_LINGER_MS).parse();
    shard
        .partitions
        .linger
        .set_delay_ms(linger_ms.unwrap_or_default());
    let was_complete = shard.metadata.complete.replace(metadata.complete);
    if !was_complete {
        // The stored image may be older than a topic that has files here.
        let retained = image.deleted_topics.all_retained().map(|it| &it.record.id);
        let deleted = retained.chain(&metadata.deleted);
        shard.deleted_at_start.borrow_mut().extend(deleted);
    }
    let fate_of = |topic: TopicId| {
        if image.deleted_topics.is_retained(topic) {
            Fate::Retain
        } else if metadata.deleted.contains(&topic) || image.is_deleted(topic) {
            Fate::Delete
        } else {
            Fate::SetAside
        }
    };
    let take = |topic: &TopicRecord| {
        // The topic that had the name leaves first, because their metrics have the same labels.
        let former = before.topic_ids.get(&topic.name);
        if let Some(former) = former.filter(|id| !image.topics.contains_key(*id)) {
            let route = shard.partitions.routes.borrow_mut().remove(*former);
            route.inspect(|it| leave_topic(shard, before, it, fate_of(it.id)));
        }
        let mut config = topic_config(image, topic, &configs);
        if let Some(mirrored) = image.mirrors.topics.get(&topic.id) {
            config = config.mirrored(mirrored.is_writable());
        }
        let known = shard.partitions.topic_with_id(topic.id);
        if let Some(known) = known.as_ref().filter(|it| it.name() != topic.name) {
            // It was deleted, and undeleted under another name.
            shard.partitions.routes.borrow_mut().remove(topic.id);
            leave_topic(shard, before, known, Fate::Retain);
        }
        let same = |known: Rc<TopicRoute<I>>| known.record == *topic && known.config == config;
        if !same_standing || !known.is_some_and(same) {
            shard.placement.assign(topic, shard.broker);
            if let Some(retained) = before.deleted_topics.retained(topic.id) {
                note_undeletion(shard, &retained.record);
            }
            if metadata.complete {
                give_up_moved(shard, topic, metadata.changed != Changed::Everything);
            }
            take_topic(shard, topic, config);
        } else if config.tiering.is_enabled {
            update_remotes(shard, topic);
        }
    };
    let gone = match &metadata.changed {
        Changed::Topics(topics) if same_standing => {
            topics
                .iter()
                .filter_map(|id| image.topics.get(id))
                .for_each(take);
            let mut routes = shard.partitions.routes.borrow_mut();
            let gone = topics.iter().filter(|id| !image.topics.contains_key(*id));
            gone.filter_map(|id| routes.remove(*id)).collect()
        }
        Changed::Topics(_) | Changed::Everything => {
            image.topics.values().for_each(take);
            let mut routes = shard.partitions.routes.borrow_mut();
            routes.remove_unless(|id| image.topics.contains_key(&id))
        }
    };
    for route in gone {
        leave_topic(shard, before, &route, fate_of(route.id));
    }
    for topic in &metadata.deleted {
        shard.deleted_topics.borrow_mut().insert(*topic);
        forget_if_released(shard, *topic);
    }
    if metadata.complete && !was_complete {
        image
            .topics
            .values()
            .for_each(|topic| give_up_moved(shard, topic, false));
        shard.io.spawn(review_directories(shard.clone()));
    }
}

/// If the directory of one of these replicas is gone, its empty log must not pass for a whole one.
fn note_undeletion<I: Io>(shard: &Shard<I>, deleted: &TopicRecord) {
    for (partition, record) in (0..).zip(&deleted.partitions) {
        let key = PartitionKey {
            topic: deleted.id,
            partition,
        };
        if belongs_here(shard, key, record) {
            shard.undeleted.borrow_mut().insert(key);
        }
    }
}

fn update_remotes<I: Io>(shard: &Shard<I>, topic: &TopicRecord) {
    let [first, last] = [0, i32::MAX].map(|partition| PartitionKey {
        topic: topic.id,
        partition,
    });
    for (key, held) in shard.held.borrow().range(first..=last) {
        if let Held::Open(partition) = held {
            update_remote(shard, *key, partition);
        }
    }
}

fn take_topic<I: Io>(shard: &Rc<Shard<I>>, topic: &TopicRecord, config: TopicConfig) {
    shard.note_routing_change();
    let log_config = log_config(shard, topic.id, &config);
    let (metrics, unflushed) = match shard.partitions.topic_with_id(topic.id) {
        Some(known) => {
            gauges::count_changes(shard, &known.record, topic);
            (known.metrics.clone(), known.unflushed.clone())
        }
        None => (shard.metrics.topic(&topic.name), Rc::default()),
    };
    for (number, record) in topic.partitions.iter().enumerate() {
        let key = PartitionKey {
            topic: topic.id,
            partition: number as i32,
        };
        if belongs_here(shard, key, record) {
            hold(shard, key, &topic.name, log_config);
            if record.leader.is_none() && record.replicas.len() > 1 {
                // The election may wait for this replica's report.
                shard.hindered.notify();
            }
        }
    }
    let slots = (0u32..)
        .zip(&topic.partitions)
        .map(|(number, record)| slot(shard, topic.id, number, record, &config))
        .collect();
    shard
        .partitions
        .routes
        .borrow_mut()
        .insert(Rc::new(TopicRoute {
            id: topic.id,
            record: topic.clone(),
            config,
            slots: RefCell::new(slots),
            metrics,
            unflushed,
        }));
}

/// Removes the replicas of a topic that the metadata places on other brokers. Call it before the topic's route is replaced, and only
/// with complete metadata: an earlier image may be from before this broker was given them.
///
/// A replica is deleted if the deltas just received (`by_deltas`) took it away, because the controllers commit that only once the
/// remaining replicas are in sync. A snapshot does not say why a replica is missing, so then the leader is asked.
fn give_up_moved<I: Io>(shard: &Rc<Shard<I>>, topic: &TopicRecord, by_deltas: bool) {
    let directory = shard.with_image(|image| topic_directory(shard, image, topic.id, &topic.name));
    for (number, record) in (0..).zip(&topic.partitions) {
        let key = PartitionKey {
            topic: topic.id,
            partition: number,
        };
        if record.replicas.contains(&shard.broker) {
            continue;
        }
        if let Some(Held::Open(partition)) = shard.held.borrow().get(&key) {
            // Whoever waits for an answer is told to ask another broker.
            resign(partition, record);
        }
        let families = &shard.metrics.families;
        let fate = match by_deltas && is_placed_here(shard, key) {
            true => Fate::Delete,
            false => Fate::DeleteIfRedundant,
        };
        if let_go(shard, key, &directory, fate) {
            families.partitions.forget(&topic.name, number);
        }
    }
}

/// `before` is the metadata that the route is from.
fn leave_topic<I: Io>(
    shard: &Rc<Shard<I>>,
    before: &MetadataImage,
    route: &TopicRoute<I>,
    fate: Fate,
) {
    shard.metrics.forget_topic(route.name());
    let topic = topic_directory(shard, before, route.id, route.name());
    for partition in 0..route.record.partitions.len() as i32 {
        let key = PartitionKey {
            topic: route.id,
            partition,
        };
        let_go(shard, key, &topic, fate);
    }
}

/// A broker's dynamic configuration: its own values over those of all brokers.
pub(crate) fn configs_of_broker(
    image: &MetadataImage,
    broker: BrokerId,
) -> BTreeMap<String, String> {
    broker_configs(
        image.broker_configs.get(&Some(broker)),
        image.broker_configs.get(&None),
    )
}
