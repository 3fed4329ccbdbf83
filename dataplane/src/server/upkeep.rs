//! What a shard does by the clock: metrics, idle connections, checkpoints, retention and compaction.

use crate::io::{Instant, Io};
use crate::limits::RETENTION_CHECK_MS;
use crate::partition::partitions::trim_indexes;
use crate::partition::{PartitionIdentity, transactions};
use crate::server::clients::Clients;
use crate::shard::cleaner::Cleaner;
use crate::shard::{Shard, standing};
use crate::task::pace::Pace;
use std::rc::Rc;

const TICK_MS: u64 = 1000;
/// Together they bound what recovery has to read after a crash: a partition that has grown much is checkpointed soon, any other
/// once a minute, because every checkpoint costs the disk several flushes.
const GROWN_TICKS: u64 = 5;
const CHECKPOINT_TICKS: u64 = 60;
const RETENTION_TICKS: u64 = RETENTION_CHECK_MS / TICK_MS;

/// Runs until the shard stops.
pub(super) async fn run<I: Io>(clients: Rc<Clients<I>>) {
    let Clients {
        shard, connections, ..
    } = &*clients;
    shard.io.spawn(keep_files(shard.clone()));
    let cleaner = Cleaner::new(shard.clone());
    while !shard.stopping.get() {
        shard.io.sleep_until(shard.io.now().after_ms(TICK_MS)).await;
        publish_metrics(&clients);
        cleaner.tick();
        let rolls = trim_indexes(&shard.open_partitions(), shard.budgets.indexes);
        shard.metrics.families.resources.early_rolls.inc_by(rolls);
        connections.end_hoarder(&shard.io);
        if let Some(idle_ms_max) = clients.connections_idle_ms_max {
            connections.end_idle(&shard.io, idle_ms_max);
        }
    }
}

/// A task of its own, because it waits for the disk: when that is slow, metrics are wanted most.
async fn keep_files<I: Io>(shard: Rc<Shard<I>>) {
    // By the clock, or processes that live less than a minute would all get to the same partitions.
    let first_turn = (shard.io.wall_clock_ms() / 1000).unsigned_abs();
    let mut tick = 0u64;
    let mut next = shard.io.now().after_ms(TICK_MS);
    while !shard.stopping.get() {
        shard.io.sleep_until(next).await;
        next = shard.io.now().after_ms(TICK_MS);
        tick += 1;
        checkpoint(&shard, first_turn + tick, next).await;
        // Before the metadata is complete, `retention.ms` may have been raised since it was stored.
        if shard.complete.get() {
            enforce_retention(&shard, tick).await;
        }
    }
}

fn publish_metrics<I: Io>(clients: &Clients<I>) {
    let shard = &clients.shard;
    let metrics = &shard.metrics;
    let families = &metrics.families;
    let label = shard.id.0.to_string();
    let (kept, kept_max) = shard.log_shared.kept_bytes();
    let (mut poisoned, mut stalled, mut unflushed) = (0, 0, 0);
    for partition in shard.open_partitions() {
        partition.publish_metrics();
        poisoned += u64::from(partition.is_poisoned());
        stalled += u64::from(partition.is_stalled() || shard.log_shared.refuses_appends());
        unflushed += partition.unflushed_bytes();
    }
    let spares = shard.log_shared.spares.ready();
    for (family, value) in [
        (&families.connections, clients.connections.count() as u64),
        (&families.spare_segments, spares as u64),
        (&families.kept_bytes, kept),
        (&families.kept_bytes_max, kept_max),
        (&families.acked_unflushed_bytes, unflushed),
        (&families.poisoned_partitions, poisoned),
        (&families.stalled_partitions, stalled),
    ] {
        family.with_label_values(&[&label]).set(value as i64);
    }
    let recycled = families.segments_recycled.with_label_values(&[&label]);
    recycled.inc_by(shard.log_shared.take_recycled_count());
    publish_writes(shard, &label);
    transactions::publish_metrics(&shard.open_partitions(), &families.transactions, &label);
    (shard.partitions).review_producers(&shard.open_partitions(), &shard.log_shared, &label);
    standing::publish(shard);
    shard
        .partitions
        .routes
        .borrow()
        .iter()
        .for_each(|route| metrics.flush_topic(route.name(), &route.metrics));
    metrics.flush();
}

fn publish_writes<I: Io>(shard: &Shard<I>, label: &str) {
    let (families, journal) = (&shard.metrics.families.writes, &shard.log_shared.journal);
    let counts = shard.log_shared.take_write_counts();
    for (family, count) in [
        (&families.appended_bytes, counts.appended_bytes),
        (&families.segment_writes, counts.segment_writes),
        (&families.segment_bytes, counts.segment_bytes),
        (&families.journal_writes, counts.journal_writes),
        (&families.journal_bytes, counts.journal_bytes),
        (&families.journal_waits, counts.journal_waits),
    ] {
        family.with_label_values(&[label]).inc_by(count);
    }
    let (used, size) = journal.occupancy();
    for (family, value) in [
        (&families.journal_used_bytes, used),
        (&families.journal_size_bytes, size),
        (&families.journal_failed, journal.has_failed().into()),
    ] {
        family.with_label_values(&[label]).set(value as i64);
    }
}

/// Checkpoints are spread until `end`: a burst of their writes would use up what a throttled disk allows, and delay producers.
async fn checkpoint<I: Io>(shard: &Shard<I>, tick: u64, end: Instant) {
    let mut due = shard.open_partitions();
    due.retain(|partition| match is_turn_of(partition.identity(), tick) {
        true => partition.wants_checkpoint(),
        false => tick.is_multiple_of(GROWN_TICKS) && partition.has_outgrown_checkpoint(),
    });
    while let Some(partition) = due.pop() {
        // The stop closes them.
        if shard.stopping.get() {
            return;
        }
        if let Err(error) = partition.checkpoint().await {
            tracing::error!(partition = %partition.identity(), %error, "cannot write the checkpoint");
        }
        if !due.is_empty() {
            let now = shard.io.now();
            let pause = end.nanos_since(now) / (due.len() as u64 + 1);
            shard.io.sleep_until(now.after_nanos(pause)).await;
        }
    }
}

/// Each partition has its own second of the minute: a thousand checkpoints in a row keep producers waiting for seconds.
fn is_turn_of(identity: &PartitionIdentity, tick: u64) -> bool {
    let of_topic = u64::from(crc32c::crc32c(identity.topic.as_bytes()));
    (of_topic + identity.partition as u64 + tick).is_multiple_of(CHECKPOINT_TICKS)
}

/// A busy partition does not wait for the others: it wants the files of its old segments for its next ones.
async fn enforce_retention<I: Io>(shard: &Shard<I>, tick: u64) {
    let (now_ms, mut pace) = (shard.io.wall_clock_ms(), Pace::default());
    for partition in shard.open_partitions() {
        if shard.stopping.get() {
            return;
        }
        let is_urgent = partition.fills_segments() || shard.log_shared.disk.is_full();
        if !tick.is_multiple_of(RETENTION_TICKS) && !is_urgent {
            continue;
        }
        if let Err(error) = partition.enforce_retention(now_ms).await {
            tracing::error!(partition = %partition.identity(), %error, "cannot delete old segments");
        }
        pace.steps(partition.producer_expiry_steps()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_partition_has_one_turn_in_a_minute_and_few_have_the_same() {
        let identity = |topic, partition| PartitionIdentity { topic, partition };
        let of_one_topic = (0..1_000).map(|number| identity("t".into(), number));
        let of_as_many = (0..1_000).map(|number| identity(format!("t{number}"), 0));
        let all: Vec<_> = of_one_topic.chain(of_as_many).collect();
        let minute = 1_000..1_000 + CHECKPOINT_TICKS;
        for one in &all {
            let turns = minute.clone().filter(|tick| is_turn_of(one, *tick));
            assert_eq!(turns.count(), 1, "{one}");
        }
        for tick in minute {
            let due = all.iter().filter(|one| is_turn_of(one, tick)).count();
            assert!(due < 60, "{due} at {tick}");
        }
    }
}
