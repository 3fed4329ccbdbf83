//! Lets recovery step over corrupt bytes in a replicated log, so that the intact batches after them stay.
//!
//! The range is repaired in place from another replica. Until the log is scanned again after that, its producer state lacks the range's
//! batches. So no checkpoint passes the range meanwhile, and the replica counts as corrupt.

use std::io;

use control_api::ids::LeaderEpoch;
use wire::{BATCH_HEADER_BYTES, BatchHeader};

use crate::io::Io;
use crate::log::format::index::Index;
use crate::log::recovery::gaps::search;
use crate::log::recovery::recovered::SkippedRange;
use crate::log::segments::scan::Scanner;
use crate::log::types::{Boundary, Offset};

/// Extends `index` over the corrupt bytes at its end, up to the next intact batch, and returns their range.
pub(super) async fn step_over<I: Io>(
    scanner: &mut Scanner<I>,
    index: &mut Index,
    interval_bytes: u32,
    epoch: LeaderEpoch,
    flushed: Offset,
) -> io::Result<Option<SkippedRange>> {
    let (position, offset) = (index.covered_bytes(), index.next_offset());
    let start = Boundary { position, offset };
    let Some((position, next)) = next_intact_batch(scanner, start, epoch, flushed).await? else {
        return Ok(None);
    };
    let end = Boundary {
        position,
        offset: Offset(next.base_offset),
    };
    let bytes = (end.position - start.position) as usize;
    index.append(
        offset,
        end.offset,
        bytes,
        next.max_timestamp,
        interval_bytes,
    );
    Ok(Some(SkippedRange {
        segment: index.base(),
        span: start..end,
    }))
}

/// The position and header of the first intact batch after the corrupt one at `at`.
///
/// The log was once flushed up to `flushed`, so a range before that is no torn write. The range must lie within `epoch`, because nothing
/// would tell where another one starts.
async fn next_intact_batch<I: Io>(
    scanner: &mut Scanner<I>,
    at: Boundary,
    epoch: LeaderEpoch,
    flushed: Offset,
) -> io::Result<Option<(u64, BatchHeader)>> {
    let offsets = Offset(at.offset.0.saturating_add(1))..=flushed;
    let mut start = at.position + BATCH_HEADER_BYTES as u64;
    // A record's value may contain a batch, so the corrupt batch is skipped whole if the next one confirms its length.
    if let Some(header) = scanner.header(at.position, at.offset..=at.offset).await?
        && let Some(end) = confirmed_end(scanner, at.position, &header).await?
    {
        start = end;
    }
    let found = search(scanner, start, offsets.clone(), epoch).await?;
    let Some(position) = found.and_then(|found| found.position) else {
        return Ok(None);
    };
    let header = scanner.header(position, offsets).await?;
    let Some(header) = header.filter(|it| it.partition_leader_epoch == epoch.0) else {
        return Ok(None);
    };
    let is_last = header.last_offset() + 1 == flushed.0
        || (header.batch_bytes())
            .is_ok_and(|bytes| position + bytes as u64 == scanner.file_bytes());
    let is_confirmed = is_last || confirmed_end(scanner, position, &header).await?.is_some();
    Ok(is_confirmed.then_some((position, header)))
}

/// Where the batch ends, if a header with the next offset stands there. No CRC covers a batch's offset or length.
async fn confirmed_end<I: Io>(
    scanner: &mut Scanner<I>,
    position: u64,
    header: &BatchHeader,
) -> io::Result<Option<u64>> {
    let Ok(bytes) = header.batch_bytes() else {
        return Ok(None);
    };
    let (end, next) = (position + bytes as u64, Offset(header.last_offset() + 1));
    Ok(scanner.header(end, next..=next).await?.map(|_| end))
}
