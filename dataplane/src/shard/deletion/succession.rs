//! A shard's part when a name gets another log: it reports where the earlier logs end, and keeps
//! clients from the new one until that continues after them. See [`control_api::succession`].

use crate::io::Io;
use crate::log::AppendError;
use crate::partition::copier::{Attempt, Copier};
use crate::partition::placement::routes::{PartitionKey, ShardId};
use crate::shard::Shard;
use crate::shard::metadata::slots::{first_new_offset, is_withheld, renew_slot};
use crate::shard::storage::held::Held;
use crate::shard::storage::lifecycle;
use anyhow::{Result, bail};
use control_api::calls::ReportSuccession;
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::retained::ITEMS_MAX;
use control_api::succession::{Succession, SuccessionReport};
use std::io::ErrorKind;
use std::rc::Rc;
use wire::Batch;

/// Logs close within milliseconds, and nothing announces that.
const POLL_MS: u64 = 25;
const RETRY_MS: u64 = 200;
const METADATA_WAIT_MS: u64 = 1_000;

/// Runs for as long as the shard does.
pub(crate) async fn run<I: Io>(shard: Rc<Shard<I>>) {
    loop {
        let seen = shard.metadata.changed.generation();
        release(&shard);
        let image = shard.image();
        let mut is_waiting = false;
        if shard.metadata.is_complete() && !shard.stopping.get() {
            for (topic, succession) in image.pending_successions() {
                is_waiting |= Box::pin(report_ends(&shard, &image, topic, succession)).await;
            }
        }
        drop(image);
        if is_waiting {
            (shard.io.sleep_until(shard.io.now().after_ms(POLL_MS))).await;
        } else {
            shard.metadata.changed.changed_since(seen).await;
        }
    }
}

fn release<I: Io>(shard: &Rc<Shard<I>>) {
    let image = shard.image();
    let mut released = Vec::new();
    shard.withheld.borrow_mut().retain(|key| {
        let partition = shard.open_partition(*key);
        // The next metadata that makes it lead renews its slot.
        let is_passive = partition
            .is_some_and(|it| !it.leads() && it.log_end() < first_new_offset(&image, *key));
        let stays = is_withheld(&image, key.topic);
        released.extend((!stays && !is_passive).then_some(*key));
        stays
    });
    for key in released {
        shard.io.spawn(open_for_clients(shard.clone(), key));
    }
}

async fn open_for_clients<I: Io>(shard: Rc<Shard<I>>, key: PartitionKey) {
    if let Err(error) = Box::pin(fill_gap(&shard, key)).await {
        if let Some(suppressed) = shard.missed_marker_log.allow(shard.io.now()) {
            tracing::info!(
                topic = %key.topic,
                partition = key.partition,
                suppressed,
                "a restored partition cannot skip the offsets of its predecessor yet: {error:#}"
            );
        }
        (shard.io.sleep_until(shard.io.now().after_ms(RETRY_MS))).await;
    }
    if !shard.stopping.get() {
        renew_slot(&shard, key);
    }
}

/// Nothing waits for the followers, because every later leader does the same.
async fn fill_gap<I: Io>(shard: &Shard<I>, key: PartitionKey) -> Result<()> {
    let Some(partition) = shard.open_partition(key) else {
        return Ok(());
    };
    let _pin = partition.mobility().pin();
    let end = shard.with_image(|image| first_new_offset(image, key));
    let copier = Copier::new(&partition, |batch: &Batch<'_>| {
        match partition.append_mirrored(batch) {
            Ok(_) => Ok(Attempt::Appended),
            Err(AppendError::Busy) => Ok(Attempt::NoRoom),
            Err(error) => bail!("{error}"),
        }
    });
    let offsets = partition.log_end().0..end.0;
    copier.fill(offsets, partition.leader_epoch(), -1).await
}

/// Returns whether this shard had something to report, or will have.
async fn report_ends<I: Io>(
    shard: &Rc<Shard<I>>,
    image: &MetadataImage,
    topic: TopicId,
    succession: &Succession,
) -> bool {
    let mut ends = Vec::new();
    let mut is_waiting = false;
    for unknown in &succession.unknown_ends {
        let key = PartitionKey {
            topic: unknown.partition.0,
            partition: unknown.partition.1.cast_signed(),
        };
        if unknown.reporter(image) != Some(shard.broker) || ends.len() == ITEMS_MAX {
            continue;
        }
        // Until the directories are reviewed after a start, no shard has the replica.
        if shard.placement.get(key).unwrap_or(ShardId(0)) == shard.id {
            ends.extend(
                find_end(shard, image, key)
                    .await
                    .map(|it| (unknown.partition, it)),
            );
        }
        is_waiting = true;
    }
    if !ends.is_empty() {
        let report = SuccessionReport {
            topic,
            index: succession.index,
            broker: shard.broker,
            ends,
            coordinator_shards: Vec::new(),
        };
        // The next round repeats a report that fails.
        if (shard.peers.call_controller(ReportSuccession(report)).await).is_ok() {
            let has_changed = |now: &MetadataImage| now.successions.get(&topic) != Some(succession);
            (shard.metadata.wait_for_image(METADATA_WAIT_MS, has_changed)).await;
        }
    }
    is_waiting
}

/// `None` if it is not known yet, and `Some(None)` if this broker no longer has the log.
async fn find_end<I: Io>(
    shard: &Rc<Shard<I>>,
    image: &MetadataImage,
    key: PartitionKey,
) -> Option<Option<i64>> {
    let Some(retained) = image.deleted_topics.retained(key.topic) else {
        return Some(None);
    };
    let is_busy = |held: &Held<I>| matches!(held, Held::Opening(_) | Held::Leaving(_));
    if shard.held.borrow().get(&key).is_some_and(is_busy) {
        return None;
    }
    let directory = lifecycle::topic_directory(shard, image, key.topic, &retained.record.name);
    let directory = directory.join(key.partition.to_string());
    match shard.placement.retained.log_end(key) {
        Some(Some(end)) => Some(Some(end.0)),
        Some(None) => {
            let opened = lifecycle::reopen_retained(shard, key, &retained.record, directory).await;
            let failure = opened.err()?;
            tracing::warn!(
                topic = retained.record.name,
                partition = key.partition,
                "cannot find the end of a deleted partition, so its offsets may be used again: {failure}"
            );
            Some(None)
        }
        None => {
            let listed = shard.io.list(&directory).await;
            listed
                .is_err_and(|it| it.kind() == ErrorKind::NotFound)
                .then_some(None)
        }
    }
}
