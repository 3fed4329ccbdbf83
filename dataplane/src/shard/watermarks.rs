//! A shard's part of the broker's replica checkpoint: the high watermark of each replica (`control/checkpointer.rs` stores it).

use crate::io::Io;
use crate::partition::routes::PartitionKey;
use crate::shard::Shard;
use crate::shard::held::Held;
use crate::shard::message::ControlMessage;
use control_api::replica_health::{LogPosition, StoredWatermark};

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
    let current = collect(shard);
    if current != *shard.watermarks.sent.borrow() {
        shard.watermarks.sent.replace(current.clone());
        let message = ControlMessage::Watermarks(shard.id, current);
        shard.peers.tell_control(message).await;
    }
}

/// As [`publish`]. If truncations wait for lower watermarks, the checkpoint is stored at once.
pub(super) async fn publish_for_truncations<I: Io>(shard: &Shard<I>) {
    let waiting: Vec<_> = (shard.open_partitions().into_iter())
        .filter_map(|it| Some((it.watermark_cap().filter(|cap| !cap.is_stored)?, it)))
        .collect();
    publish(shard).await;
    if !waiting.is_empty() && shard.peers.store_watermarks().await {
        for (cap, partition) in waiting {
            partition.confirm_watermark_cap(cap);
        }
    }
}

fn collect<I: Io>(shard: &Shard<I>) -> Vec<StoredWatermark> {
    let held = shard.held.borrow();
    let mut unchecked = shard.watermarks.unchecked.borrow_mut();
    if shard.complete.get() {
        unchecked.retain(|key, _| held.contains_key(key));
    } else {
        unchecked.retain(|key, _| shard.placement.get(*key).is_none_or(|it| it == shard.id));
    }
    let open = held.iter().filter_map(|(key, held)| match held {
        Held::Open(partition) => match partition.watermark_cap() {
            // Even a cap of 0 is listed: another shard may still list the old watermark, and the lowest is stored.
            Some(cap) => Some((*key, cap.committed)),
            None => Some((*key, partition.committed())).filter(|(_, it)| it.offset > 0),
        },
        Held::Opening(_) | Held::Failed | Held::Leaving(_) => None,
    });
    let all = open.chain(unchecked.iter().map(|(key, it)| (*key, *it)));
    let stored = |(key, committed): (PartitionKey, LogPosition)| StoredWatermark {
        topic: key.topic,
        partition: key.partition as u32,
        committed,
    };
    all.map(stored).collect()
}
