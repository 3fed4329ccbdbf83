//! Makes a shard hold what the metadata says: opens, leads, hands back and deletes partitions, and rebuilds its routes.

use crate::io::Io;
use crate::log::limits::{SHORTAGE_RETRY_MS, UNCHECKPOINTED_BYTES_MAX};
use crate::log::{LogConfig, LogError, Offset, is_out_of_space, is_shortage};
use crate::partition::routes::{PartitionKey, PartitionSlot, Place, TopicRoute, in_sync_min};
use crate::partition::{Followers, Partition, PartitionIdentity};
use crate::shard::Shard;
use crate::shard::held::{Fate, Held};
use crate::shard::message::{Changed, Metadata};
use crate::shard::{health, new_epochs, standing, strays};
use control_api::ids::{BrokerId, TopicId};
use control_api::image::{MetadataImage, PartitionRecord, TopicRecord};
use control_api::level::Level;
use control_api::partitions::in_sync_needed;
use control_api::topic_config::{
    RACK_AWARE_SELECTOR, REPLICA_LINGER_MS, TimestampType, TopicConfig, broker_configs,
    broker_value,
};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::Ordering;

/// Brings the shard to the metadata. Costs what has changed, however many topics there are.
pub fn take<I: Io>(shard: &Rc<Shard<I>>, metadata: &Metadata) {
    let before = shard.image.replace(metadata.image.clone());
    if !before.security.acls.ptr_eq(&metadata.image.security.acls)
        || shard.complete.get() != metadata.complete
    {
        shard.note_routing_change();
    }
    if shard.health.registration.replace(metadata.registration) != metadata.registration {
        // Reports may have been waiting for it.
        shard.hindered.notify();
    }
    if metadata.image.feature_level >= Level::JOURNAL {
        shard.log_shared.journal.allow();
    }
    if metadata.image.feature_level >= Level::RESOURCE_LIMITS {
        shard.log_shared.journal.allow_backup();
    }
    if metadata.image.feature_level >= Level::INTERIM_CHECKPOINTS {
        (shard.log_shared).allow_interim_checkpoints(UNCHECKPOINTED_BYTES_MAX);
    }
    apply(
        shard,
        metadata,
        before.feature_level == metadata.image.feature_level,
    );
    pace_openings(shard);
    shard.reached[shard.id.0].store(metadata.image.index, Ordering::Release);
    shard.changed.notify();
}

fn pace_openings<I: Io>(shard: &Shard<I>) {
    if shard.registered.get() || shard.opening.load(Ordering::Acquire) == 0 {
        return shard.opening_turns.hurry();
    }
    let routes = shard.partitions.routes.borrow();
    let logs = shard.held.borrow().len();
    shard.opening_turns.pace(&routes, shard.broker, logs);
    if !shard.complete.get() {
        let now = shard.io.now();
        (shard.opening_turns).await_metadata(&routes, shard.broker, now);
    }
}

fn apply<I: Io>(shard: &Rc<Shard<I>>, metadata: &Metadata, same_level: bool) {
    let image = &metadata.image;
    let same_standing =
        shard.registered.replace(metadata.registered) == metadata.registered && same_level;
    let configs = configs_of_broker(image, shard.broker);
    let selector = broker_value(&configs, "replica.selector.class");
    shard.selects_replicas.set(selector == RACK_AWARE_SELECTOR);
    let linger_ms = broker_value(&configs, REPLICA_LINGER_MS).parse();
    (shard.partitions.rounds).set_interval_ms(linger_ms.unwrap_or_default());
    let was_complete = shard.complete.replace(metadata.complete);
    let take = |topic: &TopicRecord| {
        let config = TopicConfig::resolve(&topic.configs, &configs);
        let known = shard.partitions.topic_with_id(topic.id);
        let same = |known: Rc<TopicRoute<I>>| known.record == *topic && known.config == config;
        if !same_standing || !known.is_some_and(same) {
            (shard.placement).assign(topic, shard.broker, image.feature_level);
            if metadata.complete {
                give_up_moved(shard, topic, metadata.changed != Changed::Everything);
            }
            take_topic(shard, topic, config);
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
        let fate = match metadata.deleted.contains(&route.id) {
            true => Fate::Delete,
            false => Fate::SetAside,
        };
        leave_topic(shard, &route, fate);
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
        shard.io.spawn(set_strays_aside(shard.clone()));
    }
}

fn take_topic<I: Io>(shard: &Rc<Shard<I>>, topic: &TopicRecord, config: TopicConfig) {
    shard.note_routing_change();
    let log_config = log_config(&config);
    let metrics = match shard.partitions.topic_with_id(topic.id) {
        Some(known) => {
            standing::count_changes(shard, &known.record, topic);
            known.metrics.clone()
        }
        None => shard.metrics.topic(&topic.name),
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
        }));
}

/// Whether this shard holds a replica of the partition.
fn belongs_here<I: Io>(shard: &Shard<I>, key: PartitionKey, record: &PartitionRecord) -> bool {
    record.replicas.contains(&shard.broker) && shard.placement.get(key) == Some(shard.id)
}

/// Removes the replicas of a topic that the metadata places on other brokers. Call it before the topic's route is replaced, and only
/// with complete metadata: an earlier image may be from before this broker was given them.
///
/// A replica is deleted if the deltas just received (`by_deltas`) took it away, because the controllers commit that only once the
/// remaining replicas are in sync. A snapshot does not say why a replica is missing, so then it is set aside.
fn give_up_moved<I: Io>(shard: &Rc<Shard<I>>, topic: &TopicRecord, by_deltas: bool) {
    let directory = strays::topic_directory(&shard.data, &topic.name, topic.id);
    for (number, record) in (0..).zip(&topic.partitions) {
        let key = PartitionKey {
            topic: topic.id,
            partition: number,
        };
        if belongs_here(shard, key, record) {
            continue;
        }
        if let Some(Held::Open(partition)) = shard.held.borrow().get(&key) {
            // Whoever waits for an answer is told to ask another broker.
            resign(partition, record);
        }
        let families = &shard.metrics.families;
        let fate = match by_deltas && is_placed_here(shard, key) {
            true => Fate::Delete,
            false => Fate::SetAside,
        };
        if let_go(shard, key, &directory, fate) {
            families.partitions.forget(&topic.name, number);
        }
    }
}

/// Sees to it that a partition of this shard is open, or will be.
fn hold<I: Io>(shard: &Rc<Shard<I>>, key: PartitionKey, name: &str, config: LogConfig) {
    // The image may have come as a whole: any one since the last that was taken may have wanted it first.
    let wanted_at = shard.reached[shard.id.0].load(Ordering::Acquire) + 1;
    match shard.held.borrow_mut().entry(key) {
        Entry::Occupied(mut known) => match known.get_mut() {
            Held::Open(partition) => partition.set_config(config),
            Held::Opening(fate) => *fate = None,
            // It is opened again once its files are where they go; the broker does not serve it before that.
            Held::Leaving(back) => {
                let since = *back.get_or_insert(wanted_at);
                shard.openings.begin(since, key);
            }
            Held::Failed => {}
        },
        Entry::Vacant(new) => {
            new.insert(Held::Opening(None));
            begin_opening(shard, key, name, config, wanted_at);
        }
    }
}

fn begin_opening<I: Io>(
    shard: &Rc<Shard<I>>,
    key: PartitionKey,
    name: &str,
    config: LogConfig,
    wanted_at: u64,
) {
    shard.opening.fetch_add(1, Ordering::Release);
    shard.openings.begin(wanted_at, key);
    // The first metadata is what the previous process stored.
    let is_first = shard.reached[shard.id.0].load(Ordering::Acquire) == 0;
    // A crash can also come before a directory is made. A sole replica would then record an unclean election for nothing.
    let image = shard.image();
    let topic = image.topics.get(&key.topic);
    let record = topic.and_then(|topic| topic.partitions.get(key.partition as usize));
    let is_replicated = record.is_some_and(|record| record.replicas.len() > 1);
    let config = LogConfig {
        existed_before: is_first && is_replicated && !shard.complete.get(),
        is_sole_replica: record.is_some_and(|record| record.replicas.len() == 1),
        skips_corruption: is_replicated && image.feature_level >= Level::RECOVERY,
        ..config
    };
    let opening = open(shard.clone(), key, name.to_owned(), config, wanted_at);
    shard.io.spawn(opening);
}

/// What clients of a partition find on this shard; tells the partition whether it leads.
fn slot<I: Io>(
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
        if health::is_in_full_isr(shard, topic, record) {
            partition.verification().note_full_isr();
        }
        if shard.with_image(|image| new_epochs::is_verified_by_election(image, key)) {
            partition.verification().skip();
        }
    }
    match (held.get(&key), leads) {
        (Some(Held::Open(partition)), true) if shard.registered.get() => {
            if !new_epochs::may_serve(shard, key, partition, record) {
                resign(partition, record);
                return PartitionSlot::NotReady;
            }
            lead(shard, key, partition, record, config);
            PartitionSlot::Open(partition.clone())
        }
        // The metadata is older than the log: nobody knows yet who else has it, and so how far consumers may see.
        (Some(Held::Open(partition)), true) if partition.epoch() > record.leader_epoch => {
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

/// This broker leads the partition: alone, or with followers, to which streams are opened.
fn lead<I: Io>(
    shard: &Shard<I>,
    key: PartitionKey,
    partition: &Rc<Partition<I>>,
    record: &PartitionRecord,
    config: &TopicConfig,
) {
    let brokers = record.replicas.iter().copied();
    let image = shard.image.borrow();
    let topic = image.topics.get(&key.topic);
    let needed = |topic| in_sync_needed(&image, topic, record.replicas.len());
    let followers = Followers {
        brokers: brokers.filter(|it| *it != shard.broker).collect(),
        in_sync: record.in_sync.clone(),
        partition_epoch: record.partition_epoch,
        in_sync_min: in_sync_min(config, record),
        in_sync_needed: topic.map_or(0, needed),
    };
    if followers.brokers.is_empty() {
        partition.lead(record.leader_epoch);
        return;
    }
    partition.lead_others(record.leader_epoch, &followers);
    if image.feature_level >= Level::REPLICA_STATE
        && let Some(epoch) = partition
            .adding_replicas()
            .epoch_with_unknown_adding_replicas()
    {
        let state = image.replica_state(key.topic, key.partition as u32);
        let adding = state.map(|it| it.adding.clone()).unwrap_or_default();
        (partition.adding_replicas()).set_adding_replicas(epoch, adding);
    }
    shard.newly_led.borrow_mut().push((key, partition.clone()));
}

fn resign<I: Io>(partition: &Partition<I>, record: &PartitionRecord) {
    match record.replicas.len() {
        0 | 1 => partition.resign(record.leader_epoch),
        _ => partition.follow(record.leader_epoch),
    }
}

/// `wanted_at`: the lowest index of an image that may have wanted it open.
async fn open<I: Io>(
    shard: Rc<Shard<I>>,
    key: PartitionKey,
    name: String,
    config: LogConfig,
    wanted_at: u64,
) {
    let topic = strays::topic_directory(&shard.data, &name, key.topic);
    let directory = topic.join(key.partition.to_string());
    let identity = PartitionIdentity {
        topic: name,
        partition: key.partition,
    };
    let let_go = || shard.openings.end(wanted_at, key);
    let config = LogConfig {
        flushed_before: Offset(shard.watermarks.stored(key).map_or(0, |it| it.offset)),
        ..config
    };
    let held = match open_in_time(&shard, key, &directory, &identity, config, let_go).await {
        Ok(partition) => {
            shard.opening_turns.last_opened.set(shard.io.now());
            shard.check_partition_count();
            partition.tell_when_hindered(&shard.hindered);
            if shard.is_unclean_restart {
                partition.verification().note_unclean_restart();
            }
            Box::pin(health::verify(&shard, key, &partition)).await;
            partition.worklists().attach(&shard.worklists, key);
            Held::Open(partition)
        }
        Err(error) => {
            tracing::error!(partition = %identity, %error, "cannot open the partition's log");
            Held::Failed
        }
    };
    shard.openings.end(wanted_at, key);
    if held.has_failed() {
        shard.hindered.notify();
    }
    let before = shard.held.borrow_mut().insert(key, held);
    // The metadata may have moved on while the log was opened.
    if let Some(Held::Opening(Some(fate))) = before {
        let held = shard.held.borrow_mut().insert(key, Held::Leaving(None));
        shard.opening.fetch_sub(1, Ordering::Release);
        shard.changed.notify();
        Box::pin(leave(shard, key, held, directory, fate)).await;
        return;
    }
    if let Some(route) = shard.partitions.topic_with_id(key.topic) {
        let config = log_config(&route.config);
        if let Some(Held::Open(partition)) = shard.held.borrow().get(&key) {
            partition.set_config(config);
        }
        renew_slot(&shard, key);
    }
    shard.opening.fetch_sub(1, Ordering::Release);
    shard.changed.notify();
}

/// Opens a log as soon as the system has what that takes: other logs or clients may let go of what is missing. Says when that is not at
/// once.
async fn open_in_time<I: Io>(
    shard: &Shard<I>,
    key: PartitionKey,
    directory: &Path,
    identity: &PartitionIdentity,
    config: LogConfig,
    refused_first: impl Fn(),
) -> Result<Rc<Partition<I>>, LogError> {
    let (mut refused, mut has_missed_file) = (false, false);
    loop {
        let turn = shard.opening_turns.take(&shard.io).await;
        // Boxed, so that the many tasks that wait for a turn stay small.
        let opened = Box::pin(open_log(shard, directory, identity.clone(), config)).await;
        drop(turn);
        let is_leaving = matches!(shard.held.borrow().get(&key), Some(Held::Opening(Some(_))));
        match opened {
            // Its own files may be what fills the disk.
            Err(LogError::Io(error)) if is_leaving && is_out_of_space(&error) => {
                return Err(LogError::Io(error));
            }
            Err(LogError::Io(error)) if is_shortage(&error) && !shard.stopping.get() => {
                if !std::mem::replace(&mut refused, true) {
                    tracing::error!(
                        partition = %identity, %error,
                        "cannot open the partition's log yet: out of disk space, memory or file descriptors; retrying"
                    );
                    refused_first();
                    shard.changed.notify();
                }
            }
            // A file was removed after the directory was listed. The next attempt treats it like any other missing one.
            Err(LogError::Io(error))
                if error.kind() == std::io::ErrorKind::NotFound && !has_missed_file =>
            {
                has_missed_file = true;
                tracing::warn!(partition = %identity, %error, "a file disappeared while the partition's log was opened; retrying");
            }
            opened => return opened,
        }
        let again = shard.io.now().after_ms(SHORTAGE_RETRY_MS);
        shard.io.sleep_until(again).await;
    }
}

async fn open_log<I: Io>(
    shard: &Shard<I>,
    directory: &Path,
    identity: PartitionIdentity,
    config: LogConfig,
) -> Result<Rc<Partition<I>>, LogError> {
    strays::take_back(&shard.io, &shard.data, directory).await?;
    Partition::open(
        shard.io.clone(),
        directory.to_owned(),
        identity,
        config,
        shard.log_shared.clone(),
        &shard.metrics.families.partitions,
    )
    .await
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
    shard.changed.notify();
}

fn leave_topic<I: Io>(shard: &Rc<Shard<I>>, route: &TopicRoute<I>, fate: Fate) {
    shard.metrics.forget_topic(route.name());
    let topic = strays::topic_directory(&shard.data, route.name(), route.id);
    for partition in 0..route.record.partitions.len() as i32 {
        let key = PartitionKey {
            topic: route.id,
            partition,
        };
        let_go(shard, key, &topic, fate);
    }
}

/// Sends the files of a partition where they go, as soon as its log is open if it is being opened. False if this shard does not have it.
fn let_go<I: Io>(shard: &Rc<Shard<I>>, key: PartitionKey, topic: &Path, fate: Fate) -> bool {
    shard.note_routing_change();
    match shard.held.borrow_mut().get_mut(&key) {
        Some(Held::Opening(known)) => *known = Some(fate),
        Some(Held::Leaving(back)) => {
            // Nobody waits for it any more.
            let since = back.take();
            since
                .into_iter()
                .for_each(|since| shard.openings.end(since, key));
            return false;
        }
        None => return false,
        Some(held @ (Held::Open(_) | Held::Failed)) => {
            let directory = topic.join(key.partition.to_string());
            let held = Some(std::mem::replace(held, Held::Leaving(None)));
            let leaving = leave(shard.clone(), key, held, directory, fate);
            shard.io.spawn(leaving);
        }
    }
    true
}

/// Sends the files of a partition that is [`Held::Leaving`] where they go. It is opened again if it came back meanwhile.
async fn leave<I: Io>(
    shard: Rc<Shard<I>>,
    key: PartitionKey,
    held: Option<Held<I>>,
    directory: PathBuf,
    fate: Fate,
) {
    if let Some(Held::Open(partition)) = &held {
        partition.stop_leading();
    }
    let left = match (held, fate) {
        (Some(Held::Open(partition)), Fate::Delete) => delete(&shard, &partition).await,
        (Some(Held::Open(partition)), Fate::SetAside) => {
            partition.close_for_move().await;
            let moved = strays::set_aside(&shard.io, &shard.data, &directory).await;
            moved.map_err(LogError::from)
        }
        // Nobody looked into it, so nobody can take it apart.
        (_, Fate::Delete | Fate::SetAside) => {
            let moved = strays::set_aside(&shard.io, &shard.data, &directory).await;
            moved.map_err(LogError::from)
        }
    };
    if let Err(error) = left {
        tracing::error!(directory = %directory.display(), ?fate, %error, "cannot delete the partition's files or move them to stray/");
    }
    let left = shard.held.borrow_mut().remove(&key);
    forget_if_released(&shard, key.topic);
    let Some(Held::Leaving(Some(since))) = left else {
        return;
    };
    let back = shard.partitions.topic_with_id(key.topic);
    match back.filter(|_| is_placed_here(&shard, key)) {
        Some(route) => {
            let opening = Held::Opening(None);
            shard.held.borrow_mut().insert(key, opening);
            let config = log_config(&route.config);
            begin_opening(&shard, key, route.name(), config, since);
            renew_slot(&shard, key);
        }
        None => shard.openings.end(since, key),
    }
}

/// A deleted topic keeps its placement while this shard works on its files. Otherwise another shard would take them for strays.
fn forget_if_released<I: Io>(shard: &Shard<I>, topic: TopicId) {
    let [first, last] = [0, i32::MAX].map(|partition| PartitionKey { topic, partition });
    let is_held = shard.held.borrow().range(first..=last).next().is_some();
    if !is_held && shard.deleted_topics.borrow_mut().remove(&topic) {
        shard.placement.forget(topic, shard.id);
    }
}

async fn delete<I: Io>(shard: &Shard<I>, partition: &Partition<I>) -> Result<(), LogError> {
    partition.delete().await?;
    if let Some(topic) = partition.directory().parent() {
        // Fails while other partitions of the topic are still there; the last one succeeds.
        let _ = shard.io.remove_directory(topic).await;
    }
    Ok(())
}

/// Sets aside what is on disk of partitions that are gone or were moved away, once it is sure that they are: what an earlier process left
/// of them.
async fn set_strays_aside<I: Io>(shard: Rc<Shard<I>>) {
    let is_stray = |key: PartitionKey| {
        shard.placement.claim(key) == shard.id
            && !is_placed_here(&shard, key)
            && !shard.held.borrow().contains_key(&key)
    };
    for (key, directory) in strays::find(&shard.io, &shard.data, is_stray).await {
        // The metadata may have moved on since.
        if is_stray(key) {
            shard.held.borrow_mut().insert(key, Held::Leaving(None));
            leave(shard.clone(), key, None, directory, Fate::SetAside).await;
        }
    }
}

/// Whether the metadata gives this shard a replica of the partition.
fn is_placed_here<I: Io>(shard: &Shard<I>, key: PartitionKey) -> bool {
    let route = shard.partitions.topic_with_id(key.topic);
    route.is_some_and(|route| {
        let record = route.record.partitions.get(key.partition as usize);
        record.is_some_and(|record| belongs_here(shard, key, record))
    })
}

/// The topic's configuration as far as its logs act on it.
fn log_config(config: &TopicConfig) -> LogConfig {
    let limit =
        |limit: Option<u64>| limit.map_or(-1, |value| i64::try_from(value).unwrap_or(i64::MAX));
    LogConfig {
        segment_bytes: u64::from(config.segment_bytes),
        segment_ms: i64::try_from(config.segment_ms).unwrap_or(i64::MAX),
        segment_jitter_ms: i64::try_from(config.segment_jitter_ms).unwrap_or(i64::MAX),
        retention_ms: limit(config.retention_ms),
        retention_bytes: limit(config.retention_bytes),
        index_interval_bytes: config.index_interval_bytes,
        // Every replica then flushes each batch before it is acknowledged.
        write_caching: config.write_caching && config.flush_messages > 1,
        flush_ms: config.flush_ms,
        flush_messages: config.flush_messages,
        max_message_bytes: config.max_message_bytes as usize,
        log_append_time: config.message_timestamp_type == TimestampType::LogAppendTime,
        producer_expiration_ms: i64::from(config.producer_expiration_ms),
        compaction: config.compaction,
        ..LogConfig::default()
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
