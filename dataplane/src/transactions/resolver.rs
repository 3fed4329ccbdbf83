//! Ends transactions that would otherwise stay open in a partition and block its last stable offset.
//!
//! A leader asks the controllers about every transaction that has been open for a while. It writes the marker of a decided one, and aborts
//! one that they do not know. It reports one that only a reservation covers to its coordinator, so that it can time out.
//!
//! Restored controllers do not know the transactions from before the restore, and one of them may
//! have committed. So the leader has a loss recorded before it aborts such a transaction.

use crate::io::{Instant, Io};
use crate::log::Offset;
use crate::partition::Partition;
use crate::partition::leader::transactions::{abort_open, write_marker};
use crate::partition::maintenance::worklist::Task;
use crate::partition::placement::routes::PartitionKey;
use crate::shard::Shard;
use crate::shard::deletion::missed_markers;
use crate::task::log_limit::LogLimit;
use control_api::calls::{ReportUnknownTransactions, ResolveTransactions};
use control_api::message::ControlError;
use control_api::transactions::calls::{AdmitMode, AdmitRequest, MarkerSafety};
use control_api::transactions::{Producer, RESOLUTIONS_MAX, ReservationOwner, Resolution};
use std::collections::BTreeMap;
use std::rc::Rc;

const ROUND_MS: u64 = 5_000;
/// How long a transaction is seen open before the controllers are asked, and asked again.
const OPEN_MS_MIN: u64 = 10_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Open {
    key: PartitionKey,
    producer: Producer,
    first_offset: Offset,
}

/// Runs for as long as the shard does.
pub(crate) async fn run<I: Io>(shard: Rc<Shard<I>>) {
    let log = Rc::new(LogLimit::default());
    // When to ask about each transaction. The monotonic clock makes this independent of jumps of the wall clock.
    let mut watched: BTreeMap<Open, Instant> = BTreeMap::new();
    loop {
        shard
            .io
            .sleep_until(shard.io.now().after_ms(ROUND_MS))
            .await;
        if !shard.metadata.is_complete() {
            continue;
        }
        let open = open_transactions(&shard).await;
        let now = shard.io.now();
        let later = now.after_ms(OPEN_MS_MIN);
        let first_time = |open| if is_retired(&shard, open) { now } else { later };
        let with_time = |open| {
            (
                open,
                watched.get(&open).copied().unwrap_or(first_time(open)),
            )
        };
        watched = open.into_iter().map(with_time).collect();
        let mut due: Vec<Open> = watched
            .iter()
            .filter(|(_, at)| **at <= now)
            .map(|(open, _)| *open)
            .collect();
        due.sort_by_key(|open| watched.get(open).copied());
        due.truncate(RESOLUTIONS_MAX);
        if due.is_empty() {
            continue;
        }
        match ask(&shard, &due).await {
            Ok((resolutions, owners)) => {
                for owner in owners {
                    if let Some(open) = due.get(owner.entry as usize) {
                        shard.io.spawn(report(shard.clone(), *open, owner));
                    }
                }
                for (open, resolution) in due.into_iter().zip(resolutions) {
                    watched.insert(open, later);
                    shard
                        .io
                        .spawn(resolve(shard.clone(), log.clone(), open, resolution));
                }
            }
            Err(error) => {
                let metrics = &shard.metrics.families.transaction_coordinator;
                metrics
                    .controller_failures
                    .with_label_values(&["resolve"])
                    .inc();
                tracing::warn!(%error, transactions = due.len(), "cannot check long-running transactions with the controllers; retrying");
            }
        }
    }
}

async fn open_transactions<I: Io>(shard: &Shard<I>) -> Vec<Open> {
    let mut all = Vec::new();
    let visit = |key, partition: Rc<Partition<I>>| {
        let transactions = partition.transactions().open_transactions();
        if !transactions.is_empty() {
            partition.worklists().join(Task::Transactions);
        }
        all.extend(transactions.iter().map(|open| Open {
            key,
            producer: Producer {
                id: open.producer_id,
                epoch: open.epoch,
            },
            first_offset: open.first_offset,
        }));
    };
    shard.visit_work(Task::Transactions, visit).await;
    all
}

async fn ask<I: Io>(
    shard: &Shard<I>,
    due: &[Open],
) -> Result<(Vec<Resolution>, Vec<ReservationOwner>), ControlError> {
    let entry = |open: &Open| {
        (
            open.producer.id,
            (open.key.topic, open.key.partition as u32),
        )
    };
    let request = ResolveTransactions(due.iter().map(entry).collect());
    let reply = shard.peers.call_controller(request).await?;
    let mut resolutions = reply.resolutions;
    let mut partitions = Vec::new();
    for (open, resolution) in due.iter().zip(&mut resolutions) {
        if *resolution != Resolution::Unknown || !is_retired(shard, *open) {
            continue;
        }
        let Some(partition) = shard.open_partition(open.key) else {
            *resolution = Resolution::Open;
            continue;
        };
        let producers = partition.log().producer_table();
        let first_offset =
            (producers.transaction_of(open.producer.id)).and_then(|it| it.first_offset);
        let awaits_markers = shard.with_image(|it| !missed_markers::of(it, open.key).is_empty());
        if awaits_markers || first_offset != Some(open.first_offset) {
            *resolution = Resolution::Open;
        } else if !producers.has_deleted_batches_of(open.producer.id) {
            partitions.push((open.key.topic, open.key.partition as u32));
        }
    }
    if !partitions.is_empty() {
        let broker = shard.broker;
        let report = ReportUnknownTransactions { broker, partitions };
        shard.peers.call_controller(report).await?;
    }
    Ok((resolutions, reply.owners))
}

/// Whether the transaction may be from before a restore of the controllers.
fn is_retired<I: Io>(shard: &Shard<I>, open: Open) -> bool {
    shard.with_image(|image| open.producer.id < image.restore.retired_producers_end)
}

/// An admission makes the coordinator store the transaction. After a failure the next round reports it again.
///
/// Followers report too: once a transaction's batches are deleted, the leader may not know it.
async fn report<I: Io>(shard: Rc<Shard<I>>, open: Open, owner: ReservationOwner) {
    let partition = shard.open_partition(open.key);
    let state = partition.and_then(|it| it.log().producer_table().transaction_of(open.producer.id));
    if state.and_then(|it| it.first_offset) != Some(open.first_offset) {
        return;
    }
    let request = AdmitRequest {
        transactional_id: owner.transactional_id,
        producer: owner.producer,
        partitions: vec![(open.key.topic, open.key.partition as u32)],
        mode: AdmitMode::Verify,
    };
    if shard.transaction_router.admit(request).await.is_err() {
        let metrics = &shard.metrics.families.transaction_coordinator;
        metrics.resolutions.with_label_values(&["failed"]).inc();
    }
}

async fn resolve<I: Io>(
    shard: Rc<Shard<I>>,
    log: Rc<LogLimit>,
    open: Open,
    resolution: Resolution,
) {
    let (partitions, deadline) = (&shard.partitions, shard.io.now().after_ms(ROUND_MS));
    if let Some(follower) = shard.open_partition(open.key).filter(|it| !it.leads()) {
        if matches!(resolution, Resolution::Unknown)
            && follower.transactions().forget_transaction(open.producer.id)
        {
            let (partition, producer_id) = (follower.identity(), open.producer.id);
            tracing::info!(%partition, producer_id, "forgot a finished transaction whose records were all deleted");
        }
        return;
    }
    let result = match resolution {
        Resolution::Open => Ok("open"),
        Resolution::Decided(marker) => {
            let written = write_marker(
                partitions,
                open.key,
                marker,
                MarkerSafety::Visible,
                deadline,
            );
            written.await.map(|_| "decided")
        }
        // The transaction may have finished since it was seen, so only the one with this first offset is aborted.
        Resolution::Unknown => {
            let aborted = abort_open(
                partitions,
                open.key,
                open.producer,
                Some(open.first_offset),
                deadline,
            );
            aborted.await.map(|()| "unknown")
        }
    };
    let metrics = &shard.metrics.families.transaction_coordinator;
    metrics
        .resolutions
        .with_label_values(&[result.unwrap_or("failed")])
        .inc();
    if let Err(error) = result
        && let Some(partition) = shard.open_partition(open.key)
        && let Some(suppressed) = log.allow(shard.io.now())
    {
        let (partition, producer_id) = (partition.identity(), open.producer.id);
        tracing::warn!(%partition, producer_id, ?error, suppressed, "cannot end a long-running transaction; retrying if it stays open");
    }
}
