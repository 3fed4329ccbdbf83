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

/// As [`publish`]. If truncations wait for their watermarks to leave the checkpoint, it is stored at once.
pub(super) async fn publish_and_withdraw<I: Io>(shard: &Shard<I>) {
    let mut waiting = Vec::new();
    for (key, held) in shard.held.borrow().iter() {
        if let Held::Open(partition) = held
            && partition.awaits_withdrawal()
        {
            waiting.push((*key, partition.epoch(), partition.clone()));
        }
    }
    publish(shard).await;
    let keys = waiting.iter().map(|(key, ..)| *key).collect();
    if !waiting.is_empty() && shard.peers.withdraw_watermarks(keys).await {
        for (_, epoch, partition) in waiting {
            partition.confirm_withdrawal(epoch);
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
        Held::Open(partition) if partition.is_watermark_withdrawn() => None,
        Held::Open(partition) => Some((*key, partition.committed())),
        Held::Opening(_) | Held::Failed | Held::Leaving(_) => None,
    });
    let all = open.chain(unchecked.iter().map(|(key, it)| (*key, *it)));
    let stored = |(key, committed): (PartitionKey, LogPosition)| StoredWatermark {
        topic: key.topic,
        partition: key.partition as u32,
        committed,
    };
    all.filter(|(_, it)| it.offset > 0).map(stored).collect()
}
