//! A shard's part of the broker's replica checkpoint: the high watermark of each replica (`control/checkpointer.rs` stores it).

use crate::io::Io;
use crate::partition::Partition;
use crate::partition::maintenance::worklist::Task;
use crate::partition::placement::routes::PartitionKey;
use crate::shard::Shard;
use crate::shard::calls::message::ControlMessage;
use control_api::replica_health::{LogPosition, StoredWatermark};
use std::rc::Rc;

/// Takes what the previous process stored, for all shards: it arrives before any metadata, so no replica has a shard yet.
pub(crate) fn load<I: Io>(shard: &Shard<I>, stored: Vec<StoredWatermark>) {
    let entries = stored.iter().map(|it| {
        let (topic, partition) = (it.topic, it.partition as i32);
        (PartitionKey { topic, partition }, it.committed)
    });
    shard.watermarks.unchecked.replace(entries.collect());
    shard.watermarks.sent.replace(stored);
}

/// Gives the control link the current watermarks, if they have changed.
pub(crate) async fn publish<I: Io>(shard: &Shard<I>) {
    refresh(shard).await;
    send(shard).await;
}

/// As [`publish`]. If truncations wait for lower watermarks, the checkpoint is stored at once. Returns the replicas that have lost records,
/// among others.
pub(in crate::shard) async fn publish_for_truncations<I: Io>(
    shard: &Shard<I>,
) -> Vec<PartitionKey> {
    let (keys, unsettled): (_, Vec<_>) = refresh(shard).await.into_iter().unzip();
    let waiting: Vec<_> = (unsettled.into_iter())
        .filter_map(|it| {
            Some((
                it.truncation_guard()
                    .watermark_cap()
                    .filter(|cap| !cap.is_stored)?,
                it,
            ))
        })
        .collect();
    send(shard).await;
    if !waiting.is_empty() && shard.peers.store_watermarks().await {
        for (cap, partition) in waiting {
            partition.truncation_guard().confirm_watermark_cap(cap);
        }
    }
    keys
}

/// Brings all watermarks up to date. Returns the replicas that have a cap or have lost records, among others.
async fn refresh<I: Io>(shard: &Shard<I>) -> Vec<(PartitionKey, Rc<Partition<I>>)> {
    let visit = |key, partition: Rc<Partition<I>>| note(shard, key, &partition);
    shard.visit_work(Task::Watermarks, visit).await;
    // The rest is done in one step, because a replica that was opened meanwhile is no longer among the unchecked ones.
    let generation = shard.routing_generation();
    if shard.watermarks.pruned_at.replace(generation) != generation {
        let mut open = shard.watermarks.open.borrow_mut();
        open.retain(|key, _| shard.open_partition(*key).is_some());
    }
    let rest = shard.take_work(Task::Watermarks);
    for (key, partition) in &rest {
        note(shard, *key, partition);
    }
    rest
}

fn note<I: Io>(shard: &Shard<I>, key: PartitionKey, partition: &Partition<I>) {
    let cap = partition.truncation_guard().watermark_cap();
    if cap.is_some() || partition.completeness().has_lost_records() {
        partition.worklists().join(Task::Watermarks);
    }
    // Even a cap of 0 is listed: another shard may still list the old watermark, and the lowest is stored.
    let committed = cap.map_or_else(|| partition.completeness().committed(), |cap| cap.committed);
    let mut open = shard.watermarks.open.borrow_mut();
    match cap.is_some() || committed.offset > 0 {
        true => open.insert(key, committed),
        false => open.remove(&key),
    };
}

async fn send<I: Io>(shard: &Shard<I>) {
    let current = collect(shard);
    if current != *shard.watermarks.sent.borrow() {
        shard.watermarks.sent.replace(current.clone());
        let message = ControlMessage::Watermarks(shard.id, current);
        shard.peers.tell_control(message).await;
    }
}

fn collect<I: Io>(shard: &Shard<I>) -> Vec<StoredWatermark> {
    let held = shard.held.borrow();
    let mut unchecked = shard.watermarks.unchecked.borrow_mut();
    if shard.metadata.is_complete() {
        unchecked.retain(|key, _| held.contains_key(key));
    } else {
        unchecked.retain(|key, _| shard.placement.get(*key).is_none_or(|it| it == shard.id));
    }
    let stored = |(key, committed): (&PartitionKey, &LogPosition)| StoredWatermark {
        topic: key.topic,
        partition: key.partition as u32,
        committed: *committed,
    };
    let open = shard.watermarks.open.borrow();
    open.iter().chain(&*unchecked).map(stored).collect()
}
