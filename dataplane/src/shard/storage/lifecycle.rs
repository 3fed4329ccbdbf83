//! Opens the logs of a shard's replicas, and deletes or quarantines those that it no longer holds.

use crate::io::Io;
use crate::log::limits::SHORTAGE_RETRY_MS;
use crate::log::{LogConfig, LogError, Offset, is_out_of_space, is_shortage};
use crate::partition::placement::routes::PartitionKey;
use crate::partition::placement::shard_move::SavedState;
use crate::partition::{Partition, PartitionIdentity};
use crate::shard::Shard;
use crate::shard::metadata::slots::renew_slot;
use crate::shard::recovery::health;
use crate::shard::storage::held::{Fate, Held};
use crate::shard::storage::strays::Found;
use crate::shard::storage::{closed_files, moved_away, strays};
use config_tables::topic_config::{Origin, TimestampType, TopicConfig, broker_configs};
use control_api::ids::TopicId;
use control_api::image::{MetadataImage, PartitionRecord, TopicRecord};
use control_api::partitions::topic_config;
use std::collections::btree_map::Entry;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::Ordering;

/// Whether this shard holds a replica of the partition.
pub(in crate::shard) fn belongs_here<I: Io>(
    shard: &Shard<I>,
    key: PartitionKey,
    record: &PartitionRecord,
) -> bool {
    record.replicas.contains(&shard.broker) && shard.placement.get(key) == Some(shard.id)
}

/// Sees to it that a partition of this shard is open, or will be.
pub(in crate::shard) fn hold<I: Io>(
    shard: &Rc<Shard<I>>,
    key: PartitionKey,
    name: &str,
    config: LogConfig,
) {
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
            begin_opening(shard, key, name, config, wanted_at, None);
        }
    }
}

/// The shard holds a partition whose log is closed for a move. [`open_moved`] or [`forget_moved`]
/// must follow.
pub(in crate::shard) fn expect_moved<I: Io>(
    shard: &Shard<I>,
    key: PartitionKey,
    state: &SavedState,
) {
    shard.held.borrow_mut().insert(key, Held::Opening(None));
    shard.opening.fetch_add(1, Ordering::Release);
    (shard.watermarks.unchecked.borrow_mut()).insert(key, state.committed);
    renew_slot(shard, key);
}

pub(in crate::shard) fn open_moved<I: Io>(
    shard: &Rc<Shard<I>>,
    key: PartitionKey,
    name: &str,
    config: LogConfig,
    state: Option<Box<SavedState>>,
) {
    let wanted_at = shard.reached[shard.id.0].load(Ordering::Acquire) + 1;
    begin_opening(shard, key, name, config, wanted_at, state);
    shard.opening.fetch_sub(1, Ordering::Release);
}

/// Another shard has adopted the partition, and acts on whatever the metadata has said of it since.
pub(in crate::shard) fn forget_moved<I: Io>(shard: &Shard<I>, key: PartitionKey) {
    shard.held.borrow_mut().remove(&key);
    shard.opening.fetch_sub(1, Ordering::Release);
    shard.watermarks.checked(key);
    forget_if_released(shard, key.topic);
}

fn begin_opening<I: Io>(
    shard: &Rc<Shard<I>>,
    key: PartitionKey,
    name: &str,
    config: LogConfig,
    wanted_at: u64,
    moved: Option<Box<SavedState>>,
) {
    shard.opening.fetch_add(1, Ordering::Release);
    shard.openings.begin(wanted_at, key);
    // The first metadata is what the previous process stored. Without one, it comes from a controller, which may be behind.
    let is_first =
        shard.reached[shard.id.0].load(Ordering::Acquire) == 0 && shard.metadata.stored_index() > 0;
    // A crash can also come before a directory is made. A sole replica would then record an unclean election for nothing.
    let image = shard.image();
    let topic = image.topics.get(&key.topic);
    let record = topic.and_then(|topic| topic.partitions.get(key.partition as usize));
    let is_replicated = record.is_some_and(|record| record.replicas.len() > 1);
    let is_undeleted = shard.undeleted.borrow_mut().remove(&key);
    shard.placement.retained.remove(key);
    shard.placement.set_deleted(key, false);
    let config = LogConfig {
        existed_before: moved.is_some()
            || is_undeleted
            || is_first && is_replicated && !shard.metadata.is_complete(),
        is_sole_replica: record.is_some_and(|record| record.replicas.len() == 1),
        skips_corruption: is_replicated,
        ..config
    };
    let opening = open(
        shard.clone(),
        key,
        name.to_owned(),
        topic_directory(shard, &image, key.topic, name).join(key.partition.to_string()),
        config,
        wanted_at,
        moved,
    );
    shard.io.spawn(opening);
}

pub(in crate::shard) fn topic_directory<I: Io>(
    shard: &Shard<I>,
    image: &MetadataImage,
    topic: TopicId,
    name: &str,
) -> PathBuf {
    strays::topic_directory(&shard.data, image.directory_name(topic, name), topic)
}

/// `wanted_at`: the lowest index of an image that may have wanted it open.
async fn open<I: Io>(
    shard: Rc<Shard<I>>,
    key: PartitionKey,
    name: String,
    directory: PathBuf,
    config: LogConfig,
    wanted_at: u64,
    moved: Option<Box<SavedState>>,
) {
    let identity = PartitionIdentity {
        topic: name,
        partition: key.partition,
    };
    let let_go = || shard.openings.end(wanted_at, key);
    let known_end = moved.as_ref().map(|it| it.log_end);
    let stored_end = Offset(shard.watermarks.stored(key).map_or(0, |it| it.offset));
    let config = LogConfig {
        flushed_before: known_end.unwrap_or(stored_end),
        ..config
    };
    let held = match open_in_time(&shard, key, &directory, &identity, config, let_go).await {
        Ok(mut partition) => {
            shard.opening_turns.last_opened.set(shard.io.now());
            shard.check_partition_count();
            partition.tell_when_hindered(&shard.hindered);
            let is_complete = Box::pin(health::verify(&shard, key, &partition, known_end)).await;
            if let Some(state) = moved.filter(|_| is_complete) {
                state.restore(&mut partition);
            }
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
        shard.metadata.changed.notify();
        Box::pin(leave(shard, key, held, directory, fate)).await;
        return;
    }
    // A shard that stops would not close this log, so it must take no records.
    if let Some(route) = shard.partitions.topic_with_id(key.topic)
        && !shard.stopping.get()
    {
        let config = log_config(&shard, route.id, &route.config);
        if let Some(Held::Open(partition)) = shard.held.borrow().get(&key) {
            partition.set_config(config);
        }
        renew_slot(&shard, key);
    }
    shard.opening.fetch_sub(1, Ordering::Release);
    shard.metadata.changed.notify();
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
                    shard.metadata.changed.notify();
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

/// Sends the files of a partition where they go, as soon as its log is open if it is being opened. False if this shard does not have it.
pub(in crate::shard) fn let_go<I: Io>(
    shard: &Rc<Shard<I>>,
    key: PartitionKey,
    topic: &Path,
    fate: Fate,
) -> bool {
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
            if held.has_failed() {
                shard.hindered.notify();
            }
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
    mut fate: Fate,
) {
    if let Some(Held::Open(partition)) = &held {
        partition.stop_leading();
        if fate == Fate::DeleteIfRedundant
            && Box::pin(moved_away::is_redundant(&shard, key, partition)).await
        {
            fate = Fate::Delete;
        }
    }
    let left = match (held, fate) {
        (held, Fate::Retain) => Box::pin(retain(&shard, key, held, &directory)).await,
        (_, Fate::Erase) => {
            let erased = Box::pin(closed_files::erase(&shard.io, &directory)).await;
            erased.map_err(LogError::from)
        }
        (Some(Held::Open(partition)), Fate::Delete) => delete(&shard, &partition).await,
        (Some(Held::Open(partition)), Fate::SetAside | Fate::DeleteIfRedundant) => {
            partition.close_for_move().await;
            let moved = strays::set_aside(&shard.io, &shard.data, &directory).await;
            moved.map_err(LogError::from)
        }
        // Nobody looked into it, so nobody can take it apart.
        (_, Fate::Delete | Fate::DeleteIfRedundant | Fate::SetAside) => {
            let moved = strays::set_aside(&shard.io, &shard.data, &directory).await;
            moved.map_err(LogError::from)
        }
    };
    if let Err(error) = left {
        tracing::error!(directory = %directory.display(), ?fate, %error, "cannot close or delete the partition's files, or move them to stray/");
    }
    if fate != Fate::Retain {
        shard.placement.retained.remove(key);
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
            let config = log_config(&shard, route.id, &route.config);
            begin_opening(&shard, key, route.name(), config, since, None);
            renew_slot(&shard, key);
        }
        None => shard.openings.end(since, key),
    }
}

/// A deleted topic keeps its placement while this shard works on its files. Otherwise another shard would take them for strays.
pub(in crate::shard) fn forget_if_released<I: Io>(shard: &Shard<I>, topic: TopicId) {
    let [first, last] = [0, i32::MAX].map(|partition| PartitionKey { topic, partition });
    let is_held = shard.held.borrow().range(first..=last).next().is_some();
    let is_held = is_held || shard.placement.retained.next_of(shard.id, first).is_some();
    if !is_held && shard.deleted_topics.borrow_mut().remove(&topic) {
        shard.placement.forget(topic, shard.id);
    }
}

async fn retain<I: Io>(
    shard: &Shard<I>,
    key: PartitionKey,
    held: Option<Held<I>>,
    directory: &Path,
) -> Result<(), LogError> {
    let note = |bytes: u64, log_end: Option<Offset>| {
        (shard.placement.retained).insert(key, directory, shard.id, bytes, log_end);
    };
    shard.placement.set_deleted(key, true);
    let partition = match held {
        Some(Held::Open(partition)) => Some(partition),
        _ => None,
    };
    note(partition.as_ref().map_or(0, |it| it.log().bytes()), None);
    // Closing and measuring need file descriptors.
    let _permit = shard.log_shared.deletions.acquire(1).await;
    let mut log_end = None;
    if let Some(partition) = partition {
        partition.close_for_move().await;
        let log = partition.log();
        log_end = Some(log.log_end());
        note(log.bytes(), log_end);
        if log.synced() == log.log_end() {
            log.release().await?;
        }
    }
    match closed_files::measure(&shard.io, directory).await {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            shard.placement.retained.remove(key);
        }
        bytes => note(bytes?, log_end),
    }
    Ok(())
}

async fn delete<I: Io>(shard: &Shard<I>, partition: &Partition<I>) -> Result<(), LogError> {
    partition.delete().await?;
    if let Some(topic) = partition.directory().parent() {
        // Fails while other partitions of the topic are still there; the last one succeeds.
        let _ = shard.io.remove_directory(topic).await;
    }
    Ok(())
}

/// Sends the closed files of a partition where they go, unless this shard is working on them.
pub(in crate::shard) async fn leave_closed<I: Io>(
    shard: &Rc<Shard<I>>,
    key: PartitionKey,
    directory: PathBuf,
    fate: Fate,
) -> bool {
    if shard.held.borrow().contains_key(&key) {
        return false;
    }
    shard.held.borrow_mut().insert(key, Held::Leaving(None));
    leave(shard.clone(), key, None, directory, fate).await;
    true
}

/// Opens and closes a log that an earlier process has retained, so that its end is known.
pub(in crate::shard) async fn reopen_retained<I: Io>(
    shard: &Rc<Shard<I>>,
    key: PartitionKey,
    topic: &TopicRecord,
    directory: PathBuf,
) -> Result<(), LogError> {
    if shard.held.borrow().contains_key(&key) {
        return Ok(());
    }
    shard.held.borrow_mut().insert(key, Held::Leaving(None));
    let config = shard.with_image(|image| {
        let defaults = broker_configs(
            image.broker_configs.get(&Some(shard.broker)),
            image.broker_configs.get(&None),
        );
        log_config(shard, topic.id, &topic_config(image, topic, &defaults))
    });
    let record = topic.partitions.get(key.partition as usize);
    let is_replicated = record.is_some_and(|it| it.replicas.len() > 1);
    let config = LogConfig {
        existed_before: true,
        is_sole_replica: !is_replicated,
        skips_corruption: is_replicated,
        retention_ms: -1,
        retention_bytes: -1,
        ..config
    };
    let identity = PartitionIdentity {
        topic: topic.name.clone(),
        partition: key.partition,
    };
    let (held, result) = match Box::pin(open_log(shard, &directory, identity, config)).await {
        Ok(partition) => (Some(Held::Open(partition)), Ok(())),
        // The caller tries again.
        Err(LogError::Io(error)) if is_shortage(&error) => (None, Ok(())),
        Err(error) => (None, Err(error)),
    };
    Box::pin(leave(shard.clone(), key, held, directory, Fate::Retain)).await;
    result
}

/// Acts on what an earlier process left of partitions that are deleted or were moved away, once it
/// is sure that they are.
pub(in crate::shard) async fn review_directories<I: Io>(shard: Rc<Shard<I>>) {
    let is_wanted = |found: &Found| {
        shard.placement.claim(found.key) == shard.id
            && (found.is_erasing || !is_placed_here(&shard, found.key))
    };
    let deleted_before = shard.deleted_at_start.take();
    for found in strays::find(&shard.io, &shard.data, is_wanted).await {
        let topic = found.key.topic;
        let is_retained = shard.with_image(|image| {
            let was_deleted = deleted_before.contains(&topic) && !image.topics.contains_key(&topic);
            was_deleted || image.is_deleted(topic)
        });
        let fate = if is_retained {
            Fate::Retain
        } else {
            Fate::SetAside
        };
        if found.is_erasing {
            if let Err(error) = closed_files::finish_erasing(&shard.io, &found.directory).await {
                tracing::error!(directory = %found.directory.display(), %error, "cannot erase a deleted partition");
            }
        } else if is_wanted(&found) {
            // The metadata may have moved on since the listing.
            leave_closed(&shard, found.key, found.directory, fate).await;
        }
    }
    shard.placement.retained.note_listed(shard.id);
}

/// Whether the metadata gives this shard a replica of the partition.
pub(in crate::shard) fn is_placed_here<I: Io>(shard: &Shard<I>, key: PartitionKey) -> bool {
    let route = shard.partitions.topic_with_id(key.topic);
    route.is_some_and(|route| {
        let record = route.record.partitions.get(key.partition as usize);
        record.is_some_and(|record| belongs_here(shard, key, record))
    })
}

/// The topic's configuration as far as its logs act on it.
pub(in crate::shard) fn log_config<I: Io>(
    shard: &Shard<I>,
    topic: TopicId,
    config: &TopicConfig,
) -> LogConfig {
    let has_succession = shard.with_image(|image| image.successions.contains_key(&topic));
    let limit =
        |limit: Option<u64>| limit.map_or(-1, |value| i64::try_from(value).unwrap_or(i64::MAX));
    let (retention_ms, retention_bytes) = match config.tiering {
        it if it.is_enabled => (it.local_retention_ms, it.local_retention_bytes),
        _ => (config.retention_ms, config.retention_bytes),
    };
    LogConfig {
        segment_bytes: u64::from(config.segment_bytes),
        segment_ms: i64::try_from(config.segment_ms).unwrap_or(i64::MAX),
        segment_jitter_ms: i64::try_from(config.segment_jitter_ms).unwrap_or(i64::MAX),
        retention_ms: limit(retention_ms),
        retention_bytes: limit(retention_bytes),
        index_interval_bytes: config.index_interval_bytes,
        // Every replica then flushes each batch before it is acknowledged.
        write_caching: config.write_caching && config.flush_messages > 1,
        flush_ms: config.flush_ms,
        flush_messages: config.flush_messages,
        max_message_bytes: config.max_message_bytes as usize,
        log_append_time: config.message_timestamp_type == TimestampType::LogAppendTime,
        producer_expiration_ms: i64::from(config.producer_expiration_ms),
        compaction: config.compaction,
        is_tiered: config.tiering.is_enabled,
        has_fillers: config.origin != Origin::Local || has_succession,
        ..LogConfig::default()
    }
}
