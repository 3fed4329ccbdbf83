//! Lets recovery step over corrupt bytes in a replicated log, so that the intact batches after them stay.
//!
//! The range is repaired in place from another replica. Until the log is scanned again after that, its producer state lacks the range's
//! batches and markers. Meanwhile no checkpoint passes the range, the last stable offset stays before it, a leader takes no batch with a
//! producer id, and the replica counts as corrupt.

use std::io;

use control_api::ids::LeaderEpoch;
use wire::{BATCH_HEADER_BYTES, BatchHeader};

use crate::io::Io;
use crate::log::epochs::Epochs;
use crate::log::format::index::Index;
use crate::log::limits::CORRUPT_RANGES_MAX;
use crate::log::recovery::directory::SegmentFiles;
use crate::log::recovery::gaps::search;
use crate::log::recovery::recovered::SkippedRange;
use crate::log::segments::scan::Scanner;
use crate::log::transactions::state::Transactions;
use crate::log::types::{Boundary, LogConfig, Offset};

/// A range may include this many batches whose CRC is right but whose offset nothing confirms.
const UNCONFIRMED_BATCHES_MAX: usize = 16;

/// What one attempt of recovery has stepped over.
#[derive(Default)]
pub(super) struct Skipped<'a> {
    pub(super) ranges: Vec<SkippedRange>,
    pub(super) unreliable_from: Option<Offset>,
    /// The log was once flushed up to here, so a range before that is no torn write.
    pub(super) flushed: Offset,
    pub(super) log_start: Offset,
    /// The history in the checkpoint, also if the attempt does not use it.
    pub(super) stored_epochs: Option<&'a Epochs>,
}

/// The end of a closed segment, on which its index, its length and the next segment agree.
#[derive(Clone, Copy)]
pub(super) struct SealedEnd {
    end: Boundary,
    max_timestamp: i64,
}

impl SealedEnd {
    pub(super) fn of(index: &Index, file_bytes: u64, files: &SegmentFiles) -> Option<SealedEnd> {
        let end = Boundary {
            position: index.covered_bytes(),
            offset: index.next_offset(),
        };
        let (max_timestamp, _) = index.max_timestamp();
        (end.position == file_bytes && files.has(end.offset))
            .then_some(SealedEnd { end, max_timestamp })
    }
}

impl Skipped<'_> {
    /// Extends `index` over the corrupt bytes at its end, up to the next intact batch. Returns whether it did.
    pub(super) async fn step_over<I: Io>(
        &mut self,
        scanner: &mut Scanner<I>,
        index: &mut Index,
        sealed: Option<SealedEnd>,
        config: &LogConfig,
        epochs: &mut Epochs,
        transactions: &Transactions,
    ) -> io::Result<bool> {
        let (position, offset) = (index.covered_bytes(), index.next_offset());
        if !config.skips_corruption
            || offset >= self.flushed
            || self.ranges.len() == CORRUPT_RANGES_MAX
        {
            return Ok(false);
        }
        let (start, known) = (
            Boundary { position, offset },
            epochs.latest().unwrap_or_default(),
        );
        let found = next_intact_batch(scanner, start, known, self.flushed, sealed);
        let next = Box::pin(found).await?;
        let (end, max_timestamp) = match (&next, sealed) {
            (Some((position, next)), _) => {
                let end = Boundary {
                    position: *position,
                    offset: Offset(next.base_offset),
                };
                (end, next.max_timestamp)
            }
            (None, Some(it)) if position < it.end.position && offset < it.end.offset => {
                (it.end, it.max_timestamp)
            }
            (None, _) => return Ok(false),
        };
        // What lies below the log start needs no repair.
        if end.offset > self.log_start {
            // A later epoch may start inside the range, which only the repair will tell. Until then
            // the next batch must be committed, so that every leader has its epoch.
            let first = offset.max(self.log_start);
            let stored = self.stored_epochs.and_then(|it| it.at(first));
            let epoch = stored.map_or(known, |stored| stored.max(known));
            let fits = match next.map(|(_, it)| LeaderEpoch(it.partition_leader_epoch)) {
                Some(next) if next <= epoch => next == epoch,
                Some(_) | None => end.offset < config.flushed_before,
            };
            if !fits {
                return Ok(false);
            }
            epochs.begin(epoch, offset);
            self.unreliable_from
                .get_or_insert(transactions.last_stable_offset(offset));
            let (segment, span) = (index.base(), start..end);
            self.ranges.push(SkippedRange { segment, span });
        }
        let (bytes, interval) = (end.position - start.position, config.index_interval_bytes);
        index.append(offset, end.offset, bytes as usize, max_timestamp, interval);
        Ok(true)
    }
}

/// The position and header of the first intact batch after the corrupt one at `at`, in `epoch` or a later one.
async fn next_intact_batch<I: Io>(
    scanner: &mut Scanner<I>,
    at: Boundary,
    epoch: LeaderEpoch,
    flushed: Offset,
    sealed: Option<SealedEnd>,
) -> io::Result<Option<(u64, BatchHeader)>> {
    let offsets = Offset(at.offset.0.saturating_add(1))..=flushed;
    let mut start = at.position + BATCH_HEADER_BYTES as u64;
    // A record's value may contain a batch, so the corrupt batch is skipped whole if the next one confirms its length.
    if let Some(header) = scanner.header(at.position, at.offset..=at.offset).await?
        && let Some(end) = confirmed_end(scanner, at.position, &header).await?
    {
        start = end;
    }
    for _ in 0..UNCONFIRMED_BATCHES_MAX {
        let found = search(scanner, start, offsets.clone(), epoch).await?;
        let Some(position) = found.and_then(|found| found.position) else {
            break;
        };
        let Some(header) = scanner.header(position, offsets.clone()).await? else {
            break;
        };
        let Ok(bytes) = header.batch_bytes() else {
            break;
        };
        start = position + bytes as u64;
        let next = Offset(header.last_offset() + 1);
        let is_last = next == flushed
            || start == scanner.file_bytes() && sealed.is_none_or(|it| it.end.offset == next);
        if is_last || confirmed_end(scanner, position, &header).await?.is_some() {
            return Ok(Some((position, header)));
        }
    }
    Ok(None)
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
