//! Serves a fetch from below the local start. It never waits for the store, so the other partitions of the fetch do not either.

use std::rc::Rc;

use control_api::tiering::RemoteLog;
use wire::ErrorCode;

use crate::io::Io;
use crate::log::Offset;
use crate::log::remote::cache::{Miss, Waiter};
use crate::log::remote::reader::{RemoteQuery, RemoteRead};
use crate::log::remote::tier::RemoteTier;
use crate::partition::Partition;

pub(crate) enum RemoteOutcome {
    Read(RemoteRead),
    /// The partition's watches report when to read again.
    Loading,
    /// No tier has the offsets up to the local start.
    Gap,
}

pub(crate) fn read<I: Io>(
    tier: &RemoteTier<I>,
    partition: &Partition<I>,
    query: RemoteQuery,
) -> Result<RemoteOutcome, ErrorCode> {
    let waiter: Rc<dyn Waiter> = partition.leadership.clone();
    let reader = partition.tiering().reader(tier);
    match reader.map(|it| it.read(query, &waiter)) {
        Some(Ok(Some(read))) => Ok(RemoteOutcome::Read(read)),
        Some(Err(Miss::Loading | Miss::Full)) => Ok(RemoteOutcome::Loading),
        // The store has logged and counted it.
        Some(Err(Miss::Failed(_))) => Err(ErrorCode::KafkaStorageError),
        Some(Ok(None)) if partition.leads() => Ok(RemoteOutcome::Gap),
        None if partition.leads() => Err(ErrorCode::OffsetOutOfRange),
        // A follower deletes what its leader has deleted, possibly before its metadata shows the upload.
        Some(Ok(None)) | None => Err(ErrorCode::OffsetNotAvailable),
    }
}

/// Whether a follower has deleted more than its metadata explains. It then knows neither the log start nor the last stable offset.
#[inline]
pub(crate) fn lacks_metadata<I: Io>(partition: &Partition<I>) -> bool {
    let is_behind = |remote: RemoteLog| remote.end() < partition.log_start().0;
    partition.earliest_offset() < partition.log_start()
        && !partition.leads()
        && partition.tiering().remote().is_some_and(is_behind)
}

/// Whether an offset is missing or corrupt in the local log, and may be in the remote tier.
#[inline]
pub(crate) fn is_remote<I: Io>(partition: &Partition<I>, offset: Offset) -> bool {
    partition.log().config().is_tiered
        && offset >= Offset(0)
        && (offset < partition.log_start() || has_only_remote_copy(partition, offset))
}

fn has_only_remote_copy<I: Io>(partition: &Partition<I>, offset: Offset) -> bool {
    let remote = partition.tiering().remote();
    let corrupt = || partition.log().corruption().corrupt_ranges();
    remote.is_some_and(|it| offset.0 < it.manifest.all.end)
        && corrupt().iter().any(|it| it.contains(&offset))
}
