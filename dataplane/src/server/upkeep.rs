//! What a shard does by the clock: metrics, idle connections, checkpoints, retention and compaction.

use crate::io::{Instant, Io};
use crate::partition::leader::transactions::TransactionTotals;
use crate::partition::maintenance::worklist::Task;
use crate::partition::partitions::IndexTrimmer;
use crate::partition::{Partition, PartitionIdentity};
use crate::server::clients::Clients;
use crate::server::retention_checks::RetentionChecks;
use crate::shard::Shard;
use crate::shard::load::balancing;
use crate::shard::recovery::gauges;
use crate::shard::storage::cleaner::Cleaner;
use control_api::failures::FailureKind;
use dataplane_base::io::pressure;
use futures::future::join;
use std::rc::{Rc, Weak};

const TICK_MS: u64 = 1000;
/// Together they bound what recovery has to read after a crash: a partition that has grown much is checkpointed soon, any other
/// once a minute, because every checkpoint costs the disk several flushes.
const GROWN_TICKS: u64 = 5;
const CHECKPOINT_TICKS: u64 = 60;
/// In this time, a shard checks that the files of so many logs are still there.
const FILE_CHECK_MS: u64 = 5_000;
const FILE_CHECKS_MAX: usize = 100;

/// Runs until the shard stops.
pub(super) async fn run<I: Io>(clients: Rc<Clients<I>>) {
    let Clients {
        shard, connections, ..
    } = &*clients;
    shard.io.spawn(keep_files(shard.clone()));
    shard.io.spawn(check_files(shard.clone()));
    let cleaner = Cleaner::new(shard.clone());
    let (mut indexes, mut replicas_counted_at) = (IndexTrimmer::default(), None);
    while !shard.stopping.get() {
        shard.io.sleep_until(shard.io.now().after_ms(TICK_MS)).await;
        let generations = Some((shard.routing_generation(), shard.hindered.generation()));
        if std::mem::replace(&mut replicas_counted_at, generations) != generations {
            gauges::publish(shard);
        }
        if shard.log_shared.refuses_appends() {
            shard.list_all(Task::Metrics);
        }
        let mut totals = Totals::default();
        let visit = |key, partition: Rc<Partition<I>>| {
            balancing::measure(shard, key, &partition);
            partition.publish_metrics();
            partition.log().producer_table().trim_producers();
            totals.add(shard, &partition);
            indexes.note_changed(&partition);
        };
        shard.visit_work(Task::Metrics, visit).await;
        publish_metrics(&clients, &totals);
        cleaner.tick();
        follow_memory_pressure(&clients);
        let index_bytes_max = pressure::reduced(shard.budgets.indexes);
        let rolls = indexes.trim(|| shard.open_partitions(), index_bytes_max);
        shard.metrics.families.resources.early_rolls.inc_by(rolls);
        shard.frame_memory.release_unused();
        shard.replication.frame_memory.release_unused();
        connections.end_hoarder(&shard.io);
        if let Some(idle_ms_max) = shard.settings.connections_idle_ms_max() {
            connections.end_idle(&shard.io, idle_ms_max);
        }
    }
}

fn follow_memory_pressure<I: Io>(clients: &Clients<I>) {
    let shard = &clients.shard;
    let producer_bytes_max = pressure::reduced(shard.budgets.producers);
    shard.log_shared.producers.set_bytes_max(producer_bytes_max);
    if shard.id.0 == 0 && pressure::take_was_high() {
        let text = "it has reduced its budgets; raise --memory";
        (clients.refusals).report(shard, FailureKind::MemoryPressure, text);
    }
}

/// The sums over the partitions on the metrics' worklist.
#[derive(Default)]
struct Totals {
    poisoned: u64,
    stalled: u64,
    unflushed_bytes: u64,
    transactions: TransactionTotals,
}

impl Totals {
    fn add<I: Io>(&mut self, shard: &Shard<I>, partition: &Partition<I>) {
        let is_stalled = partition.is_stalled() || shard.log_shared.refuses_appends();
        let unflushed_bytes = partition.upkeep().unflushed_bytes();
        if partition.is_poisoned() || is_stalled || unflushed_bytes > 0 {
            partition.worklists().join(Task::Metrics);
        }
        self.poisoned += u64::from(partition.is_poisoned());
        self.stalled += u64::from(is_stalled);
        self.unflushed_bytes += unflushed_bytes;
        self.transactions.add(partition);
    }
}

/// A task of its own, because it waits for the disk: when that is slow, metrics are wanted most.
async fn keep_files<I: Io>(shard: Rc<Shard<I>>) {
    // By the clock, or processes that live less than a minute would all get to the same partitions.
    let first_turn = (shard.io.wall_clock_ms() / 1000).unsigned_abs();
    let mut tick = 0u64;
    let mut retention = RetentionChecks::new(shard.io.now());
    let mut next = shard.io.now().after_ms(TICK_MS);
    while !shard.stopping.get() {
        shard.io.sleep_until(next).await;
        let began = shard.io.now();
        next = began.after_ms(TICK_MS);
        tick += 1;
        let (mut due, mut busy) = (Vec::new(), shard.tiering.retention_due.take());
        let visit = |_, partition: Rc<Partition<I>>| {
            let fills_segments = partition.log().fills_segments();
            if fills_segments {
                busy.push(Rc::downgrade(&partition));
            }
            if fills_segments || partition.log().checkpoints().wants_checkpoint() {
                partition.worklists().join(Task::Files);
                due.extend(is_checkpoint_due(&partition, first_turn + tick).then_some(partition));
            }
        };
        shard.visit_work(Task::Files, visit).await;
        let deleting = async {
            // The stored metadata may have a lower `retention.ms` than the current one.
            if shard.metadata.is_complete() {
                // A busy partition wants the files of its old segments for its next ones.
                retention.run(&shard, busy, began..next).await;
            }
        };
        join(checkpoint(&shard, due, next), deleting).await;
    }
}

/// Goes round the logs at a fixed pace, to find those whose files were removed.
async fn check_files<I: Io>(shard: Rc<Shard<I>>) {
    let mut remaining: Vec<Weak<Partition<I>>> = Vec::new();
    while !shard.stopping.get() {
        (shard.io.sleep_until(shard.io.now().after_ms(FILE_CHECK_MS))).await;
        if remaining.is_empty() {
            remaining.extend(shard.open_partitions().iter().map(Rc::downgrade));
        }
        let due = remaining.split_off(remaining.len().saturating_sub(FILE_CHECKS_MAX));
        for partition in due.iter().filter_map(Weak::upgrade) {
            partition.log().check_files().await;
        }
    }
}

fn publish_metrics<I: Io>(clients: &Clients<I>, totals: &Totals) {
    let shard = &clients.shard;
    let metrics = &shard.metrics;
    let families = &metrics.families;
    let label = shard.id.0.to_string();
    let (kept, kept_max) = shard.log_shared.kept_bytes();
    let spares = shard.log_shared.spares.ready();
    for (family, value) in [
        (&families.connections, clients.connections.count() as u64),
        (&families.spare_segments, spares as u64),
        (&families.kept_bytes, kept),
        (&families.kept_bytes_max, kept_max),
        (&families.acked_unflushed_bytes, totals.unflushed_bytes),
        (&families.poisoned_partitions, totals.poisoned),
        (&families.stalled_partitions, totals.stalled),
    ] {
        family.with_label_values(&[&label]).set(value as i64);
    }
    let recycled = families.segments_recycled.with_label_values(&[&label]);
    recycled.inc_by(shard.log_shared.take_recycled_count());
    publish_writes(shard, &label);
    totals.transactions.publish(&families.transactions, &label);
    (shard.partitions).review_producers(&shard.log_shared, &label);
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
        (&families.copied_bytes, counts.copied_bytes),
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
async fn checkpoint<I: Io>(shard: &Shard<I>, mut due: Vec<Rc<Partition<I>>>, end: Instant) {
    while let Some(partition) = due.pop() {
        // The stop closes them.
        if shard.stopping.get() {
            return;
        }
        if let Err(error) = partition.upkeep().checkpoint().await {
            tracing::error!(partition = %partition.identity(), %error, "cannot write the checkpoint");
            partition.log().check_files().await;
        }
        if !due.is_empty() {
            let now = shard.io.now();
            let pause = end.nanos_since(now) / (due.len() as u64 + 1);
            shard.io.sleep_until(now.after_nanos(pause)).await;
        }
    }
}

fn is_checkpoint_due<I: Io>(partition: &Partition<I>, tick: u64) -> bool {
    match is_turn_of(partition.identity(), tick) {
        true if !partition.log().checkpoints().checkpoints_at_write_back() => {
            partition.log().checkpoints().wants_checkpoint()
        }
        _ => tick.is_multiple_of(GROWN_TICKS) && partition.upkeep().has_outgrown_checkpoint(),
    }
}

/// Each partition has its own second of the minute: a thousand checkpoints in a row keep producers waiting for seconds.
fn is_turn_of(identity: &PartitionIdentity, tick: u64) -> bool {
    let of_topic = u64::from(crc32c::crc32c(identity.topic.as_bytes()));
    (of_topic + identity.partition as u64 + tick).is_multiple_of(CHECKPOINT_TICKS)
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
