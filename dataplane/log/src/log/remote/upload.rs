//! Copies batches of the local log into objects. It reads by offset and never copies a file: replicas roll their segments at different
//! offsets, and a recycled file ends in old bytes.

use std::ops::Range;
use std::sync::Arc;

use config_tables::topic_config::TieringConfig;
use control_api::tiering::{Extent, ObjectId};
use futures::stream::{self, Stream, StreamExt};

use super::format::{Directory, Entry, Kind, ObjectIndex};
use super::source::BatchSource;
use super::tier::RemoteTier;
use crate::io::objects::StoreError;
use crate::io::{Instant, Io};
use crate::log::handle::Log;
use crate::log::types::{Offset, ReadError};
use crate::task::pace::give_way;

/// The objects of one log that are being read or sent at a time.
const OBJECTS_IN_FLIGHT_MAX: usize = 4;
/// No object is started after this long, so that a slow upload still commits often.
const UPLOAD_MS_MAX: u64 = 10_000;

#[derive(Debug, thiserror::Error)]
pub enum UploadError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Where uploads must stop: at the active segment, and at the last stable offset.
pub fn upload_end<I: Io>(log: &Log<I>) -> Offset {
    let closed_end = log.0.state.segments.with_active(|it| it.segment.base);
    closed_end.min(
        log.producer_table()
            .last_stable_offset(log.high_watermark()),
    )
}

/// As [`upload_end`], without the segments from `from` on that the copy lag holds back. A full disk does not wait for that.
pub fn due_end<I: Io>(log: &Log<I>, from: Offset, config: &TieringConfig) -> Offset {
    let (state, lags) = (&log.0.state, [config.copy_lag_ms, config.copy_lag_bytes]);
    if lags.contains(&Some(0)) || state.shared.disk.is_full() {
        return upload_end(log);
    }
    let now_ms = state.io.wall_clock_ms();
    let due_end = state.segments.with_live(|live| {
        let first = live.partition_point(|it| it.next.get() <= from);
        let mut later_bytes: u64 = live.range(first..).map(|it| it.bytes.get()).sum();
        let due = live.range(first..).take_while(|segment| {
            later_bytes -= segment.bytes.get();
            // As in Kafka, a timestamp in the future does not hold a segment back.
            let age_ms = segment.newest_ms().map(|ms| now_ms.saturating_sub(ms));
            let is_old = |lag_ms| age_ms.is_some_and(|age| age < 0 || age as u64 >= lag_ms);
            config.copy_lag_ms.is_some_and(is_old)
                || config.copy_lag_bytes.is_some_and(|lag| later_bytes >= lag)
        });
        due.last().map_or(from, |it| it.next.get())
    });
    due_end.min(upload_end(log))
}

/// Closes an active segment that is older than `segment.ms`, because no append may come to do that.
pub fn roll_if_overdue<I: Io>(log: &Log<I>) {
    let state = &log.0.state;
    let active = state.segments.active();
    let age_ms = active.segment.active_ms(state.io.wall_clock_ms());
    let is_overdue = age_ms > log.config().roll_ms().unsigned_abs();
    if is_overdue && active.bytes() > 0 && state.may_append().is_ok() {
        log.0.writer.roll_and_seal();
    }
}

/// Uploads these offsets, or the first of them, as objects for the manifest with this sequence number, and yields their entries in
/// order. The caller must stop at the first error.
pub fn upload<'a, I: Io>(
    tier: &'a RemoteTier<I>,
    source: &'a BatchSource<'a, I>,
    directory: &'a Directory,
    sequence: u64,
    offsets: Range<Offset>,
) -> impl Stream<Item = Result<Entry, UploadError>> + 'a {
    upload_until(
        tier,
        source,
        directory,
        sequence,
        offsets,
        Instant(u64::MAX),
    )
}

/// As [`upload`]. After `deadline` it starts no further object.
pub fn upload_until<'a, I: Io>(
    tier: &'a RemoteTier<I>,
    source: &'a BatchSource<'a, I>,
    directory: &'a Directory,
    sequence: u64,
    offsets: Range<Offset>,
    deadline: Instant,
) -> impl Stream<Item = Result<Entry, UploadError>> + 'a {
    let log = source.log();
    let end = offsets.end;
    let deadline = deadline.min(tier.io.now().after_ms(UPLOAD_MS_MAX));
    let objects = stream::unfold(offsets.start, move |from| async move {
        if from >= end || from > offsets.start && tier.io.now() >= deadline {
            return None;
        }
        // The estimate may be too low, which only makes this object smaller.
        let object_end = source.object_end(from).min(end);
        let estimate = log
            .bytes_from(from)
            .saturating_sub(log.bytes_from(object_end)) as usize;
        let sizes = tier.sizes;
        let rate = tier.store.upload_bytes_per_second();
        let bytes_max = (estimate.min(rate) + sizes.block_bytes).min(tier.object_bytes());
        // The rate paces the reads from the disk too.
        let charged = estimate.min(bytes_max);
        tier.store.admit_upload(charged).await;
        let memory = tier.reserve_upload(bytes_max).await;
        let id = tier.new_id(sequence);
        let built = build(tier, source, id, from..object_end, bytes_max).await;
        let next = built.as_ref().map_or(end, |(entry, _)| entry.end());
        let bytes = built.as_ref().map_or(0, |(_, bytes)| bytes.len());
        tier.store.charge_upload(bytes.saturating_sub(charged));
        Some(((built, memory), next))
    });
    let puts = objects.map(move |(built, memory)| async move {
        let (entry, bytes) = built?;
        let name = directory.object(entry.id, Kind::Data);
        let bytes = Arc::new(bytes);
        tier.put_records(name, bytes.clone()).await?;
        tier.return_upload_buffer(Arc::try_unwrap(bytes).unwrap_or_default());
        drop(memory);
        Ok(entry)
    });
    puts.buffered(OBJECTS_IN_FLIGHT_MAX)
}

/// The first object of these offsets. It exceeds `bytes_max` only if its first batch does.
async fn build<I: Io>(
    tier: &RemoteTier<I>,
    source: &BatchSource<'_, I>,
    id: ObjectId,
    offsets: Range<Offset>,
    bytes_max: usize,
) -> Result<(Entry, Vec<u8>), ReadError> {
    let log = source.log();
    let block_bytes = tier.sizes.block_bytes;
    let (aborts, end) = log
        .abort_index()
        .aborted_transactions(offsets.start, offsets.end)
        .await?;
    let mut index = ObjectIndex {
        blocks: Vec::new(),
        aborts,
    };
    let (mut bytes, mut next) = (tier.upload_buffer(bytes_max), offsets.start);
    while next < end {
        let room = bytes_max.saturating_sub(bytes.len());
        let Some(block) = source
            .read_block(next..end, room, block_bytes, &mut bytes)
            .await?
        else {
            break;
        };
        next = block.end;
        index.blocks.push(block);
        give_way().await;
    }
    let timestamps = index.blocks.iter().map(|it| it.max_timestamp);
    let max_timestamp = timestamps.max().ok_or(ReadError::NotKnownYet)?;
    index.aborts.retain(|it| it.first_offset < next);
    let arrived_ms = log.0.state.arrivals.borrow().latest(offsets.start..next);
    let footer = index.encode();
    let entry = Entry {
        id,
        start: offsets.start,
        extent: Extent {
            end: next.0,
            bytes: bytes.len() as u64,
            newest_ms: match max_timestamp {
                0.. => max_timestamp.max(arrived_ms.unwrap_or(0)),
                _ => log.0.state.io.clock().latest_ms,
            },
        },
        index_bytes: footer.len() as u32,
        max_timestamp,
    };
    bytes.extend_from_slice(&footer);
    Ok((entry, bytes))
}
