//! Deletes the records that the source has deleted.
//!
//! The last batch of a copy holds its source epoch. Before that batch is deleted, the controllers store the epoch.

use super::cursor::Cursor;
use super::fetcher::Exchange;
use super::source::Source;
use crate::io::{Instant, Io};
use crate::task::pace::Pace;
use control_api::ids::LeaderEpoch;
use control_api::mirror::{EmptiedPartition, LastEpoch, MirrorChange};
use std::rc::Rc;

const TICK_MS: u64 = 100;
/// Each call sends the records of its topics to every broker.
const STORE_EVERY_MS: u64 = 1_000;
const EPOCHS_PER_CALL_MAX: usize = 10_000;

enum Outcome {
    Done,
    Retry,
    NeedsStoredEpoch,
}

/// It is a task of its own, because each deletion waits for the disk.
pub(super) async fn follow<I: Io>(source: Rc<Source<I>>, exchange: Rc<Exchange<I>>) {
    let (io, mut next_store) = (&source.shard.io, Instant(0));
    while !source.has_ended() {
        let (may_store, mut emptied, mut pace) =
            (io.now() >= next_store, Vec::new(), Pace::default());
        for (key, cursor) in exchange.to_trim.take() {
            pace.step().await;
            let start = cursor.source_start.get();
            match trim(&source, &cursor, start).await {
                Outcome::Done => continue,
                Outcome::NeedsStoredEpoch if may_store && emptied.len() < EPOCHS_PER_CALL_MAX => {
                    emptied.extend(describe(&cursor, start).await);
                }
                Outcome::NeedsStoredEpoch | Outcome::Retry => {}
            }
            exchange.to_trim.borrow_mut().entry(key).or_insert(cursor);
        }
        if !emptied.is_empty() {
            if let Err(error) = source.change(MirrorChange::NoteEmptied(emptied)).await {
                let error =
                    anyhow::anyhow!("cannot store the epochs of emptied partitions: {error}");
                exchange.failure.set(Some(error));
            }
            next_store = io.now().after_ms(STORE_EVERY_MS);
        }
        source.sleep(TICK_MS).await;
    }
}

async fn trim<I: Io>(source: &Source<I>, cursor: &Cursor<I>, start: i64) -> Outcome {
    let (partitions, io) = (&source.shard.partitions, &source.shard.io);
    let high_watermark = match partitions.held_here(cursor.key) {
        Ok(it) if !cursor.is_retired.get() && it.earliest_offset().0 < start => {
            it.high_watermark().0
        }
        _ => return Outcome::Done,
    };
    if start > high_watermark {
        return Outcome::Retry;
    }
    // An election may remove the batches above the high watermark.
    if start == high_watermark && cursor.stored_epoch(start).is_none() {
        return Outcome::NeedsStoredEpoch;
    }
    // Followers delete without being waited for. The next turn finds out whether it has failed.
    match partitions.delete_records(cursor.key, start, io.now()).await {
        Ok(_) => Outcome::Done,
        Err(_) => Outcome::Retry,
    }
}

async fn describe<I: Io>(cursor: &Cursor<I>, end: i64) -> Option<EmptiedPartition> {
    let source_epoch = cursor.epoch_before(end).await.ok()?.encode();
    Some(EmptiedPartition {
        topic: cursor.key.topic,
        partition: cursor.key.partition.unsigned_abs(),
        leader_epoch: LeaderEpoch(cursor.leader_epoch),
        last: LastEpoch { end, source_epoch },
    })
}
