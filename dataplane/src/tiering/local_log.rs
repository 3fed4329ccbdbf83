//! Changes a replica's local log so that it fits the remote tier.

use std::cell::Cell;

use super::ownership::Ownership;
use crate::io::Io;
use crate::io::objects::Cause;
use crate::log::producers::Producers;
use crate::partition::Partition;
use crate::shard::Shard;

/// Producer state that is missing or corrupt so many times in a row is given up, so that the partition can be served.
const FAILED_LOADS_MAX: u32 = 10;

/// Aligns the log of an elected replica, gets back lost producer state, and deletes a leader's records below the log start. Followers
/// delete what their leader does.
pub(super) async fn update<I: Io>(
    shard: &Shard<I>,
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
        let producers = load_producers(shard, ownership, partition, failed_loads).await?;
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
    Ok(())
}

async fn load_producers<I: Io>(
    shard: &Shard<I>,
    ownership: &Ownership<I>,
    partition: &Partition<I>,
    failed_loads: &Cell<u32>,
) -> anyhow::Result<Producers> {
    let failures = failed_loads.take() + 1;
    let error = match (partition.tiering().load_producers(&shard.partitions.remote)).await {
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
