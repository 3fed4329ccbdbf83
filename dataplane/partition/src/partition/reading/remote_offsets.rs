//! ListOffsets and OffsetForLeaderEpoch over both tiers of a partition.

use std::rc::Rc;

use control_api::ids::LeaderEpoch;
use control_api::tiering::RemoteLog;
use wire::ErrorCode;

use crate::io::Io;
use crate::log::Offset;
use crate::log::remote::cache::Waiter;
use crate::log::remote::tier::RemoteTier;
use crate::partition::reading::offsets::{EpochEnd, ListedOffset, OffsetQuery};
use crate::partition::{Partition, errors};

pub(crate) async fn list_offset<I: Io>(
    tier: &RemoteTier<I>,
    partition: &Partition<I>,
    remote: RemoteLog,
    query: OffsetQuery,
) -> Result<ListedOffset, ErrorCode> {
    let log = partition.log();
    let at = |offset: Offset| ListedOffset {
        offset: offset.0,
        timestamp: -1,
        leader_epoch: epoch_at(tier, partition, offset).map_or(-1, |it| it.0),
    };
    let (start, end) = (Offset(remote.start), Offset(remote.end()));
    let search = async |timestamp| search(tier, partition, timestamp).await;
    let local = async |query| {
        let listed = partition.offsets().list_offset(query).await;
        listed.map_err(|error| errors::read_error_code(&error))
    };
    let local_start = log.log_start();
    let listed = match query.timestamp {
        OffsetQuery::EARLIEST => return Ok(at(start)),
        OffsetQuery::EARLIEST_LOCAL => return Ok(at(start.max(local_start))),
        OffsetQuery::LATEST => return local(query).await,
        OffsetQuery::LATEST_TIERED if remote.manifest.all.end > 0 => {
            // As in Kafka, the offset outlasts its record, and the epoch does not.
            let epoch = Some(remote.manifest.last_epoch.0).filter(|_| !remote.is_empty());
            return Ok(ListedOffset {
                offset: remote.manifest.all.end - 1,
                timestamp: -1,
                leader_epoch: epoch.unwrap_or(-1),
            });
        }
        OffsetQuery::EARLIEST_PENDING_UPLOAD if end < log.log_end() => return Ok(at(end)),
        OffsetQuery::LATEST_TIERED | OffsetQuery::EARLIEST_PENDING_UPLOAD => {
            return Ok(ListedOffset::NONE);
        }
        OffsetQuery::MAX_TIMESTAMP => {
            let newest = local(query).await?;
            match remote.manifest.max_timestamp {
                timestamp if timestamp >= newest.timestamp.max(0) => {
                    search(timestamp).await?.unwrap_or(newest)
                }
                _ => newest,
            }
        }
        timestamp => match search(timestamp).await? {
            Some(found) => return Ok(found),
            None => local(query).await?,
        },
    };
    // Local retention may have removed the record between the two searches. Clients retry this error.
    match log.log_start() == local_start {
        true => Ok(listed),
        false => Err(ErrorCode::OffsetNotAvailable),
    }
}

/// Searches the remote tier, unless the local log has all its records.
async fn search<I: Io>(
    tier: &RemoteTier<I>,
    partition: &Partition<I>,
    timestamp: i64,
) -> Result<Option<ListedOffset>, ErrorCode> {
    let (tiering, start) = (partition.tiering(), partition.earliest_offset());
    let may_have_it = |it: RemoteLog| it.manifest.max_timestamp >= timestamp && !it.is_empty();
    let is_needed = start < partition.log_start() && tiering.remote().is_some_and(may_have_it);
    let Some(reader) = tiering.reader(tier).filter(|_| is_needed) else {
        return Ok(None);
    };
    // The store has logged and counted the failure.
    let found = reader.offset_for_timestamp(start, timestamp).await;
    let found = found.map_err(|_| ErrorCode::KafkaStorageError)?;
    Ok(found.map(|it| ListedOffset {
        offset: it.offset.0,
        timestamp: it.timestamp,
        leader_epoch: it.leader_epoch.0,
    }))
}

/// `None` also while the manifest is not cached: a consumer must find the log start without the store.
fn epoch_at<I: Io>(
    tier: &RemoteTier<I>,
    partition: &Partition<I>,
    offset: Offset,
) -> Option<LeaderEpoch> {
    if offset >= partition.log_start() {
        return partition.log().epoch_at(offset);
    }
    let root = partition.tiering().reader(tier)?.root(None);
    root.ok()?.epochs.at(offset)
}

/// Where the largest epoch up to `epoch` ends. Clients retry the error, which lasts until the manifest is cached.
pub(crate) fn epoch_end<I: Io>(
    tier: &RemoteTier<I>,
    partition: &Partition<I>,
    epoch: i32,
) -> Result<EpochEnd, ErrorCode> {
    let local = partition.offsets().epoch_end(epoch);
    let is_remote = partition.earliest_offset() < partition.log_start()
        && (0..=partition.log_start().0).contains(&local.end_offset)
        && epoch < partition.leader_epoch();
    let Some(reader) = partition.tiering().reader(tier).filter(|_| is_remote) else {
        return Ok(local);
    };
    let waiter: Rc<dyn Waiter> = partition.leadership.clone();
    let root = reader.root(Some(&waiter));
    let mut epochs = root
        .map_err(|_| ErrorCode::UnknownLeaderEpoch)?
        .epochs
        .clone();
    for it in partition.epochs() {
        epochs.begin(it.epoch, it.start);
    }
    let found = epochs.end_of(LeaderEpoch(epoch), partition.log_end());
    Ok(found.map_or(local, |(epoch, end)| EpochEnd {
        leader_epoch: epoch.0,
        end_offset: end.0,
    }))
}
