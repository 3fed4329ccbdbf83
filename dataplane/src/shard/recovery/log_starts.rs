//! Commits the log starts that DeleteRecords has moved, so that a replica which missed a deletion
//! applies it before it leads (`docs/internals/recovery.md`).

use std::rc::Rc;

use control_api::calls::{CommitLogStarts, MetadataIndex};
use control_api::level::Level;
use control_api::message::ControlError;
use control_api::recovery::NewLogStart;
use control_api::replica_health::REPORTS_MAX;

use crate::io::Io;
use crate::partition::LeaderDeletion;
use crate::partition::placement::routes::PartitionKey;
use crate::shard::Shard;
use crate::task::log_limit::LogLimit;

/// A call that failed is tried again after this long.
const RETRY_MS: u64 = 100;
const STORE_LOOK_MS: u64 = 20;
const STORE_WAIT_MS_MAX: u64 = 3_000;

pub(in crate::shard) async fn run<I: Io>(shard: Rc<Shard<I>>) {
    let io = &shard.io;
    let uncommitted = &shard.partitions.uncommitted_deletions;
    let failure_lines = LogLimit::default();
    while !shard.stopping.get() {
        let seen = uncommitted.added.generation();
        let deletions = uncommitted.list();
        if deletions.is_empty() {
            uncommitted.added.changed_since(seen).await;
        }
        for batch in deletions.chunks(REPORTS_MAX) {
            if let Err(error) = commit(&shard, batch).await {
                if let Some(suppressed) = failure_lines.allow(io.now()) {
                    tracing::warn!(partitions = batch.len(), %error, suppressed, "cannot commit new log starts; DeleteRecords waits");
                }
                io.sleep_until(io.now().after_ms(RETRY_MS)).await;
            }
        }
    }
}

async fn commit<I: Io>(
    shard: &Shard<I>,
    batch: &[(PartitionKey, LeaderDeletion)],
) -> Result<(), ControlError> {
    let results = if shard.with_image(|image| image.feature_level >= Level::SAFE_DEFAULTS) {
        let starts = batch.iter().map(|(key, deletion)| NewLogStart {
            topic: key.topic,
            partition: key.partition as u32,
            leader_epoch: deletion.epoch,
            offset: deletion.before.0,
        });
        let call = CommitLogStarts(starts.collect());
        shard.peers.call_controller(call).await?
    } else {
        // Until the upgrade is finalized, DeleteRecords waits only for the ISR.
        vec![Ok(()); batch.len()]
    };
    if batch.iter().any(|(key, _)| may_be_missed(shard, *key)) {
        await_stored_image(shard).await?;
    }
    for (&(key, deletion), result) in batch.iter().zip(results) {
        shard.partitions.uncommitted_deletions.remove(key, deletion);
        // A refusal means that the epoch has ended. The metadata that says so ends the wait.
        if let Some(partition) = shard.open_partition(key).filter(|_| result.is_ok()) {
            partition.deletion().note_committed(deletion);
        }
    }
    Ok(())
}

/// Whether a replica outside the ISR may keep the records, and the image has the log start for it.
fn may_be_missed<I: Io>(shard: &Shard<I>, key: PartitionKey) -> bool {
    shard.with_image(|image| {
        let topic = image.topics.get(&key.topic);
        let record = topic.and_then(|it| it.partitions.get(key.partition as usize));
        image.feature_level >= Level::GUARDED_RESTORES
            && record.is_some_and(|it| it.in_sync.len() < it.replicas.len())
    })
}

/// Waits until this broker's disk has every change of the metadata so far. A restore of the
/// controllers reads that file. The wait is bounded, because DeleteRecords must work on a full disk.
async fn await_stored_image<I: Io>(shard: &Shard<I>) -> Result<(), ControlError> {
    let index = shard.peers.call_controller(MetadataIndex).await?;
    let io = &shard.io;
    let deadline = io.now().after_ms(STORE_WAIT_MS_MAX);
    while shard.metadata.stored_index() < index {
        if io.now() >= deadline {
            tracing::warn!(
                "cannot store the metadata with a new log start yet; a restore of the controllers now could bring back deleted records"
            );
            break;
        }
        io.sleep_until(io.now().after_ms(STORE_LOOK_MS)).await;
    }
    Ok(())
}
