//! Changes a replica's local log so that it fits the remote tier.

use std::cell::Cell;

use wire::{Batch, Records};

use super::ownership::Ownership;
use crate::io::Io;
use crate::io::objects::Cause;
use crate::log::Offset;
use crate::log::producers::Producers;
use crate::partition::Partition;
use crate::shard::task_state::TieringContext;

/// Producer state that is missing or corrupt so many times in a row is given up, so that the partition can be served.
const FAILED_LOADS_MAX: u32 = 10;

/// Aligns the log of an elected replica, gets back lost producer state, and deletes a leader's records below the log start. Followers
/// delete what their leader does.
pub(super) async fn update<I: Io>(
    context: &TieringContext<I>,
    ownership: &Ownership<I>,
    partition: &Partition<I>,
    failed_loads: &Cell<u32>,
) -> anyhow::Result<()> {
    let (tiering, log) = (partition.tiering(), partition.log());
    if let Some(remote) = tiering.remote()
        && tiering.needs_alignment()
        && !tiering.continues(&remote)
    {
        let (partition, remote_end) = (partition.identity(), remote.end());
        match log.log_end().0 {
            // This is usual after a restore. The controllers report a lost disk.
            0 => {
                tracing::info!(%partition, remote_end, "the empty log continues after the records in the object store")
            }
            log_end => tracing::warn!(
                %partition, log_end, remote_end,
                "the new leader lacks records that are in the object store; its log continues after them"
            ),
        }
        tiering.align().await?;
    }
    if tiering.can_load_producers() {
        let start = log.log_start();
        let producers = load_producers(context, ownership, partition, failed_loads).await?;
        // Otherwise the state may end before the log starts.
        if log.log_start() == start {
            log.tiered_producers()
                .add_earlier_producers(&producers)
                .await?;
        }
    }
    if partition.leads() {
        log.retention()
            .delete_before(partition.earliest_offset())
            .await?;
    }
    repair(context, partition).await
}

/// The start of the first corrupt range that the remote tier has.
pub(super) fn repairable_offset<I: Io>(partition: &Partition<I>) -> Option<Offset> {
    let remote = partition.tiering().remote()?;
    let ranges = partition.log().corruption().corrupt_ranges();
    let starts = ranges.iter().map(|it| it.start.max(partition.log_start()));
    let uploaded = remote.start..remote.manifest.all.end;
    // After an unclean election, a follower may have other records than the store.
    let start = starts.filter(|it| uploaded.contains(&it.0)).min();
    start.filter(|_| partition.tiering().continues(&remote))
}

/// Repairs up to one block of corrupt batches with their uploaded copy.
async fn repair<I: Io>(
    context: &TieringContext<I>,
    partition: &Partition<I>,
) -> anyhow::Result<()> {
    let reader = partition.tiering().reader(&context.partitions.remote);
    let Some((from, reader)) = repairable_offset(partition).zip(reader) else {
        return Ok(());
    };
    let bytes = reader.load(from, from).await?.unwrap_or_default();
    let records = Records::from_slice(&bytes);
    // The batches were corrupt before their upload. Consumers get the filler from the store.
    if Batch::first(&records).is_ok_and(|it| it.header.records_count == 0) {
        return Ok(());
    }
    partition.log().corruption().repair(&records).await?;
    Ok(())
}

async fn load_producers<I: Io>(
    context: &TieringContext<I>,
    ownership: &Ownership<I>,
    partition: &Partition<I>,
    failed_loads: &Cell<u32>,
) -> anyhow::Result<Producers> {
    let failures = failed_loads.take() + 1;
    let error = match (partition
        .tiering()
        .load_producers(&context.partitions.remote))
    .await
    {
        Err(error) if matches!(error.cause, Cause::NotFound | Cause::Corrupt) => error,
        loaded => return Ok(loaded?),
    };
    // An unmounted directory lacks the object too.
    match ownership.check().await {
        Err(wrong_store) if wrong_store.cause != Cause::NotOwner => return Err(wrong_store.into()),
        Ok(_) | Err(_) => {}
    }
    if failures < FAILED_LOADS_MAX {
        failed_loads.set(failures);
        return Err(error.into());
    }
    tracing::error!(partition = %partition.identity(), %error, "the producer state in the object store is lost; a retry of an uploaded batch may be appended again");
    Ok(Producers::default())
}
