//! A partition leader's part in a handover: it reports its last epoch before a promotion and the
//! cut after it, and truncates its log for a reversal.

use super::cursor::Cursor;
use super::source::Source;
use crate::io::Io;
use crate::log::Offset;
use crate::partition::Partition;
use crate::partition::placement::routes::PartitionKey;
use crate::shard::Shard;
use crate::shard::calls::internal_client::key_of;
use crate::shard::metadata::slots::renew_slot;
use crate::shard::recovery::rewinds::pending_rewind;
use control_api::ids::LeaderEpoch;
use control_api::mirror::{
    EmptiedPartition, LastEpoch, MirrorChange, MirrorImage, MirrorState, MirroredTopic,
};
use std::rc::Rc;

const TICK_MS: u64 = 100;
/// Each report sends the records of its topics to every broker.
const REPORT_PAUSE_MS: u64 = 300;
const CUTS_PER_CALL_MAX: usize = 10_000;

/// Runs for as long as the mirror exists.
pub(super) async fn report_cuts<I: Io>(source: Rc<Source<I>>) {
    // The mirrors when no cut was last awaited.
    let mut settled = MirrorImage::default();
    while !source.has_ended() {
        source.sleep(TICK_MS).await;
        let mirrors = source.shard.with_image(|image| image.mirrors.clone());
        if mirrors.ptr_eq(&settled) {
            continue;
        }
        let mut is_awaited = false;
        let mut cuts = Vec::new();
        for (topic, record) in mirrors.topics_of(&source.name) {
            if let MirrorState::Draining(_) = record.state {
                is_awaited = true;
                let count = source
                    .shard
                    .with_image(|it| it.topics.get(&topic).map_or(0, |it| it.partitions.len()));
                for number in 0..count as u32 {
                    cuts.extend(find_new_end(&source, key_of((topic, number)), record).await);
                }
            }
            for (&number, &epoch) in &record.awaited_cuts {
                is_awaited = true;
                cuts.extend(find_cut(&source, key_of((topic, number)), record, epoch).await);
            }
        }
        for cuts in cuts.chunks(CUTS_PER_CALL_MAX) {
            // The control link reports unreachable controllers, and the next tick tries again.
            let _ = source
                .change(MirrorChange::NoteEmptied(cuts.to_vec()))
                .await;
        }
        if !cuts.is_empty() {
            source.sleep(REPORT_PAUSE_MS).await;
        }
        if !is_awaited {
            settled = mirrors;
        }
    }
}

/// `None` unless this shard leads the partition, and has committed the whole copy.
async fn find_cut<I: Io>(
    source: &Rc<Source<I>>,
    key: PartitionKey,
    record: &MirroredTopic,
    epoch: LeaderEpoch,
) -> Option<EmptiedPartition> {
    let partition = source.shard.partitions.held_here(key).ok()?;
    if !partition.leads() || partition.epoch() < epoch {
        return None;
    }
    let first_own = partition.epochs().into_iter().find(|it| it.epoch >= epoch);
    let end = first_own.map_or(partition.log_end(), |it| it.start);
    if partition.high_watermark() < end {
        return None;
    }
    describe(source, key, record, &partition, end).await
}

/// `None` unless this shard leads the partition, and its end is not stored yet.
async fn find_new_end<I: Io>(
    source: &Rc<Source<I>>,
    key: PartitionKey,
    record: &MirroredTopic,
) -> Option<EmptiedPartition> {
    let partition = source.shard.partitions.held_here(key).ok()?;
    let end = partition.high_watermark();
    let stored = record.last_epochs.get(&key.partition.unsigned_abs());
    // A new leader's high watermark may be below the stored end.
    if !partition.leads() || end < partition.log_end() || end.0 == stored.map_or(0, |it| it.end) {
        return None;
    }
    describe(source, key, record, &partition, end).await
}

async fn describe<I: Io>(
    source: &Rc<Source<I>>,
    key: PartitionKey,
    record: &MirroredTopic,
    partition: &Partition<I>,
    end: Offset,
) -> Option<EmptiedPartition> {
    let cursor = Cursor::new(source.clone(), key, record.source_id, partition);
    let source_epoch = cursor.epoch_before(end.0).await.ok()?.encode();
    Some(EmptiedPartition {
        topic: key.topic,
        partition: key.partition.unsigned_abs(),
        leader_epoch: LeaderEpoch(cursor.leader_epoch),
        last: LastEpoch {
            end: end.0,
            source_epoch,
        },
    })
}

/// Takes one step for an elected replica that waits. Its followers truncate when it leads.
pub(super) async fn rewind<I: Io>(shard: Rc<Shard<I>>, key: PartitionKey) {
    if let Some(partition) = shard.open_partition(key) {
        let _pin = partition.mobility().pin();
        partition.log().truncation().cut_has_ended().await;
        let is_elected = shard.with_image(|image| {
            let topic = image.topics.get(&key.topic);
            let record = topic.and_then(|it| it.partitions.get(key.partition as usize));
            record.is_some_and(|it| it.leader == Some(shard.broker))
        });
        let to = shard.with_image(|image| pending_rewind(image, key, &partition));
        if let Some(to) = to.filter(|_| is_elected) {
            truncate(&partition, to).await;
        }
    }
    shard.io.sleep_until(shard.io.now().after_ms(TICK_MS)).await;
    shard.rewinds.finish(key);
    if !shard.stopping.get() {
        renew_slot(&shard, key);
    }
}

/// The log reports its own failure, and the next step tries again.
async fn truncate<I: Io>(partition: &Partition<I>, to: Offset) {
    let keeps_nothing = to <= partition.log_start();
    let kept = if keeps_nothing { Offset(0) } else { to };
    if !partition.truncation_guard().lower_stored_watermark(kept) {
        return;
    }
    tracing::info!(
        partition = %partition.identity(), %to, log_end = %partition.log_end(),
        "truncating the records that the source of the reversed mirror lacks"
    );
    let follower = partition.follower();
    let truncated = match keeps_nothing {
        true => follower.begin_at(Offset(0)).await,
        false => follower.truncate(to).await,
    };
    if truncated.is_ok() {
        follower.agreed_with_leader();
    }
}
