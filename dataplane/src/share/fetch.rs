//! Reads records for a share fetch, and then acquires what was read without waiting in between.

use super::partition::{Phase, RUNS_GUARANTEED, SharePartition};
use crate::io::Io;
use crate::messages::share::{Delivery, FetchLimit, Holder, Progress};
use crate::partition::Isolation;
use crate::partition::placement::routes::Readable;
use crate::partition::reading::fetch::{self, PartitionRead, ReadOutcome};
use config_tables::share_config::ShareConfig;
use dataplane_partition::share::acquisition::{Acquisition, ReadBatch, offsets_to_read};
use dataplane_partition::share::batches;
use std::ops::Range;
use std::rc::Rc;
use wire::ErrorCode;

/// The size of a partition's first read.
const FIRST_READ_BYTES: usize = 128 << 10;
const RECORDS_WHEN_SHORT_MAX: i64 = 16;

pub(super) async fn acquire<I: Io>(
    partition: &SharePartition<I>,
    holder: &Holder,
    limit: &FetchLimit,
) -> Result<Delivery, ErrorCode> {
    let _guard = partition.reading.lock().await;
    let (Ok(log), Phase::Ready) = (partition.log(), partition.phase()) else {
        return Ok(Delivery::empty(Progress::Blocked));
    };
    partition.follow_log_start(&log);
    let (limit, config) = &within_memory(partition, *limit);
    let Some(wanted) = offsets_to_read(&partition.window(), limit.records, config) else {
        return Ok(Delivery::empty(Progress::Blocked));
    };
    let log_start = log.earliest_offset().0;
    if wanted.start >= SharePartition::visible_end(&log, config) && wanted.start >= log_start {
        return match log.is_poisoned() {
            true => Err(ErrorCode::KafkaStorageError),
            false => Ok(Delivery::empty(Progress::CaughtUp)),
        };
    }
    let (mut outcome, batches) = match read(partition, &wanted, limit).await {
        Ok(found) => found,
        Err(ErrorCode::OffsetOutOfRange) if wanted.start < log.earliest_offset().0 => {
            partition.change(|window, _| window.skip_deleted(log.earliest_offset().0));
            return Ok(Delivery::empty(Progress::Skipped));
        }
        Err(ErrorCode::OffsetOutOfRange | ErrorCode::OffsetNotAvailable) => {
            return Ok(Delivery::empty(Progress::Starved));
        }
        Err(error) => return Err(error),
    };
    if batches.is_empty() {
        return Ok(Delivery::empty(Progress::Starved));
    }
    if outcome.bytes() < limit.bytes_min && !outcome.cut {
        return Ok(Delivery::empty(Progress::TooLittle));
    }
    let now = partition.shard.io.now();
    let acquired = partition.change(|window, _| {
        Acquisition::new(window, &batches, limit, config, holder, now).run(wanted.start)
    });
    let Some(acquired) = acquired else {
        return Ok(Delivery::empty(Progress::Skipped));
    };
    let mut delivery = Delivery::empty(Progress::Delivered);
    if let (Some(first), Some(last)) = (acquired.first(), acquired.last()) {
        batches::cut(
            &mut outcome.records,
            &batches,
            first.offsets.start..last.offsets.end,
        );
        delivery.records = outcome.records;
    }
    delivery.acquired = acquired;
    Ok(delivery)
}

/// Each fetch adds runs. While memory is short it adds few, and at twice the budget a fragmented window has to shrink first.
fn within_memory<I: Io>(
    partition: &SharePartition<I>,
    mut limit: FetchLimit,
) -> (FetchLimit, Rc<ShareConfig>) {
    let mut config = partition.config();
    if partition.overuse() >= 1 {
        limit.unit_records = i64::MAX;
    }
    if partition.overuse() >= 2 {
        limit.records = limit.records.min(RECORDS_WHEN_SHORT_MAX);
        if partition.window().run_count() > RUNS_GUARANTEED {
            Rc::make_mut(&mut config).locks_max = 0;
        }
    }
    (limit, config)
}

/// Reads about as much as the offsets take, because `max_bytes` is usually far more. It reads again if that was too little.
async fn read<I: Io>(
    partition: &SharePartition<I>,
    wanted: &Range<i64>,
    limit: &FetchLimit,
) -> Result<(ReadOutcome, Vec<ReadBatch>), ErrorCode> {
    let offsets = usize::try_from(wanted.end - wanted.start).unwrap_or(usize::MAX);
    let estimate = match partition.bytes_per_offset.get() {
        0 => FIRST_READ_BYTES,
        bytes => offsets
            .saturating_mul(bytes + bytes / 8)
            .saturating_add(2 * partition.batch_bytes.get()),
    };
    let mut bytes_max = estimate.max(limit.bytes_min).min(limit.read.bytes_max);
    loop {
        let read = PartitionRead {
            key: partition.key,
            offset: wanted.start,
            bytes_max,
            current_leader_epoch: -1,
            last_fetched_epoch: -1,
            readable: Readable::Leader,
            isolation: Isolation::of_level(partition.config().is_read_committed.into()),
        };
        let outcome = fetch::read_one(&partition.shard.partitions, read, limit.read).await?;
        // Another leader may have changed the log during the read.
        if partition.log().is_err() {
            return Ok((outcome, Vec::new()));
        }
        let batches = batches::list(&outcome, wanted.end);
        if let (Some(first), Some(last)) = (batches.first(), batches.last()) {
            let offsets =
                usize::try_from(last.offsets.end - first.offsets.start).unwrap_or(usize::MAX);
            partition
                .bytes_per_offset
                .set(last.bytes.end.div_ceil(offsets.max(1)));
            partition
                .batch_bytes
                .set(batches.iter().map(|it| it.bytes.len()).max().unwrap_or(0));
        }
        let is_short = outcome.cut
            && !outcome.starved
            && batches.last().is_none_or(|it| it.offsets.end < wanted.end);
        if !is_short || bytes_max == limit.read.bytes_max {
            return Ok((outcome, batches));
        }
        bytes_max = bytes_max.saturating_mul(8).min(limit.read.bytes_max);
    }
}
