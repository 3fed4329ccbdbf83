//! Commits a new leader's epoch to the controllers' epoch chain, which it must do before it serves (`docs/internals/recovery.md`).

use std::rc::Rc;

use control_api::calls::BeginEpochs;
use control_api::ids::{LeaderEpoch, RegisteredBroker};
use control_api::image::{MetadataImage, PartitionRecord};
use control_api::level::Level;
use control_api::partitions::in_sync_needed;
use control_api::recovery::{EpochOutcome, NewEpoch};
use control_api::replica_health::REPORTS_MAX;

use crate::io::Io;
use crate::log::Offset;
use crate::partition::Partition;
use crate::partition::routes::PartitionKey;
use crate::shard::Shard;
use crate::task::select;

/// A request that failed, or that had to wait for a truncation, is tried again after this long.
const RETRY_MS: u64 = 50;

/// Whether the recovery rule compares this partition's logs before each election. With one holder it has nothing to compare.
pub(crate) fn is_verified_by_election(image: &MetadataImage, key: PartitionKey) -> bool {
    image.feature_level >= Level::RECOVERY
        && image.topics.get(&key.topic).is_some_and(|topic| {
            let record = topic.partitions.get(key.partition as usize);
            record.is_some_and(|it| in_sync_needed(image, topic, it.replicas.len()) > 1)
        })
}

/// Returns whether the elected replica may serve. If its epoch is not in the chain, it is queued for [`run`].
///
/// The first epoch and a sole replica need no entry. A leader that already serves when it comes to need one goes on serving.
pub(super) fn may_serve<I: Io>(
    shard: &Shard<I>,
    key: PartitionKey,
    partition: &Partition<I>,
    record: &PartitionRecord,
) -> bool {
    let is_needed = shard.with_image(|image| image.feature_level >= Level::RECOVERY)
        && record.replicas.len() > 1
        && record.leader_epoch > LeaderEpoch(0);
    if !is_needed || partition.completeness().has_begun(record.leader_epoch) {
        return true;
    }
    shard.new_epochs.borrow_mut().insert(key);
    partition.leads() && partition.epoch() == record.leader_epoch
}

/// Runs until the shard stops. `on_begun` lets the partition serve.
pub(crate) async fn run<I: Io>(shard: Rc<Shard<I>>, on_begun: fn(&Shard<I>, PartitionKey)) {
    while !shard.stopping.get() {
        let seen = shard.changed.generation();
        let keys = Vec::from_iter(shard.new_epochs.take());
        for keys in keys.chunks(REPORTS_MAX) {
            begin(&shard, keys, on_begun).await;
        }
        let changed = shard.changed.changed_since(seen);
        if shard.new_epochs.borrow().is_empty() {
            changed.await;
        } else {
            select::until(&shard.io, shard.io.now().after_ms(RETRY_MS), changed).await;
        }
    }
}

async fn begin<I: Io>(
    shard: &Rc<Shard<I>>,
    keys: &[PartitionKey],
    on_begun: fn(&Shard<I>, PartitionKey),
) {
    let retry = |key| shard.new_epochs.borrow_mut().insert(key);
    let (mut asking, mut epochs) = (Vec::new(), Vec::new());
    for key in keys.iter().copied() {
        let Some(partition) = shard
            .open_partition(key)
            .filter(|it| is_waiting(shard, key, it))
        else {
            continue;
        };
        if partition.is_being_cut() {
            retry(key);
            continue;
        }
        // A leader that already serves keeps all its records.
        let kept = if partition.leads() {
            partition.log_end()
        } else {
            partition.high_watermark()
        };
        epochs.push(NewEpoch {
            topic: key.topic,
            partition: key.partition as u32,
            leader_epoch: partition.epoch(),
            log: partition.completeness().summary(),
            high_watermark: kept.0,
        });
        asking.push((key, partition.epoch(), partition));
    }
    // Each partition is queued again when the process is registered.
    let Some(epoch) = shard
        .health
        .registration
        .get()
        .filter(|_| !epochs.is_empty())
    else {
        return;
    };
    let id = shard.broker;
    let broker = RegisteredBroker { id, epoch };
    let outcomes = match shard
        .peers
        .call_controller(BeginEpochs { broker, epochs })
        .await
    {
        Ok(outcomes) => outcomes,
        Err(error) => {
            if let Some(suppressed) = shard.health.lines.allow(shard.io.now()) {
                tracing::warn!(partitions = asking.len(), %error, suppressed, "cannot commit new leader epochs; those partitions wait");
            }
            shard
                .io
                .sleep_until(shard.io.now().after_ms(RETRY_MS))
                .await;
            shard
                .new_epochs
                .borrow_mut()
                .extend(asking.iter().map(|(key, ..)| *key));
            return;
        }
    };
    for ((key, epoch, partition), outcome) in asking.into_iter().zip(outcomes) {
        match outcome {
            _ if partition.epoch() != epoch => {}
            EpochOutcome::Begun => {
                partition.completeness().note_begun(epoch);
                on_begun(shard, key);
            }
            EpochOutcome::Truncate(to) => {
                shard
                    .io
                    .spawn(truncate(shard.clone(), key, partition, epoch, Offset(to)));
            }
            // Newer metadata is on its way.
            EpochOutcome::Stale => {}
        }
    }
}

/// Whether the metadata still names this replica as the leader of an epoch that it has not begun.
fn is_waiting<I: Io>(shard: &Shard<I>, key: PartitionKey, partition: &Partition<I>) -> bool {
    let is_elected = shard.with_image(|image| {
        let topic = image.topics.get(&key.topic);
        let record = topic.and_then(|topic| topic.partitions.get(key.partition as usize));
        record.is_some_and(|it| {
            it.leader == Some(shard.broker) && it.leader_epoch == partition.epoch()
        })
    });
    is_elected && !partition.is_poisoned() && !partition.completeness().has_begun(partition.epoch())
}

/// Removes the records that a later leader epoch has superseded, and asks again.
async fn truncate<I: Io>(
    shard: Rc<Shard<I>>,
    key: PartitionKey,
    partition: Rc<Partition<I>>,
    epoch: LeaderEpoch,
    to: Offset,
) {
    if partition.epoch() != epoch {
        return;
    }
    tracing::info!(partition = %partition.identity(), %to, log_end = %partition.log_end(), "the new leader truncates uncommitted records of an earlier epoch");
    // The log reports its own failure, and another replica then leads.
    if partition.follower().truncate(to).await.is_err() {
        shard
            .io
            .sleep_until(shard.io.now().after_ms(RETRY_MS))
            .await;
    }
    shard.new_epochs.borrow_mut().insert(key);
    shard.changed.notify();
}
