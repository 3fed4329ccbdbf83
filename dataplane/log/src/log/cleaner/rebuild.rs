//! Repairs a compacted log. Replicas clean at different times, so the leader's batches need not fit into a corrupt range. The segment is
//! then written anew, from its own intact batches and the leader's for the rest.

use std::io;
use std::ops::Range;
use std::rc::Rc;

use control_api::ids::LeaderEpoch;
use wire::{BATCH_HEADER_BYTES, Batch, Records};

use crate::io::Io;
use crate::log::cleaner::input::Input;
use crate::log::cleaner::job::{Job, Purpose};
use crate::log::cleaner::output::Output;
use crate::log::cleaner::status::CleanerStatus;
use crate::log::cleaner::types::CleanError;
use crate::log::format::filler::is_filler;
use crate::log::handle::Log;
use crate::log::read::corruption::repair::RepairError;
use crate::log::read::corruption::scrub::ScrubCursor;
use crate::log::segments::segment::Segment;
use crate::log::state::LogState;
use crate::log::types::{Offset, ReadError};
use crate::task::select;

/// The leader is asked again after this long, and the rebuild fails after so many requests in a row that bring nothing.
const REQUEST_MS: u64 = 1_000;
const REQUESTS_MAX: u32 = 10;

/// Finds corrupt ranges, and repairs them from another replica.
pub struct Corruption<'a, I: Io> {
    log: &'a Log<I>,
    state: &'a LogState<I>,
    status: &'a CleanerStatus,
}

impl<I: Io> Log<I> {
    #[inline]
    pub fn corruption(&self) -> Corruption<'_, I> {
        Corruption {
            log: self,
            state: &self.0.state,
            status: &self.0.cleaner,
        }
    }
}

impl<I: Io> Corruption<'_, I> {
    pub fn corrupt_ranges(&self) -> Vec<Range<Offset>> {
        self.log.0.reader.corrupt_ranges()
    }

    /// The corrupt ranges that recovery has skipped and that a new leader epoch follows. That epoch,
    /// and others before it, may really start inside the range.
    pub fn ranges_before_epochs(&self) -> Vec<Range<Offset>> {
        let mut merged: Vec<Range<Offset>> = Vec::new();
        if !self.log.0.checkpointer.is_held() {
            return merged;
        }
        for range in self.corrupt_ranges() {
            match merged.last_mut() {
                Some(last) if last.end == range.start => last.end = range.end,
                _ => merged.push(range),
            }
        }
        merged.retain(|it| self.log.epoch_at(Offset(it.end.0 - 1)) < self.log.epoch_at(it.end));
        merged
    }

    /// Takes the epoch starts inside those ranges from another replica's batches.
    fn learn_epochs(&self, records: &Records<'_>) {
        let Ok(first) = Batch::first(records) else {
            return;
        };
        let mut ranges = self.ranges_before_epochs();
        ranges.retain(|it| {
            first.header.base_offset <= it.start.max(self.log.log_start()).0
                || self.status.repair.is_waiting.get()
        });
        for range in ranges {
            for batch in records.batches().map_while(Result::ok) {
                let start = Offset(batch.header.base_offset);
                let epoch = LeaderEpoch(batch.header.partition_leader_epoch);
                if range.contains(&start)
                    && self.log.epoch_at(start.max(self.log.log_start())) < Some(epoch)
                    && Some(epoch) <= self.log.epoch_at(range.end)
                    && batch.check_crc().is_ok()
                {
                    self.state
                        .epochs
                        .borrow_mut()
                        .backdate(epoch, start.max(self.log.log_start()));
                }
            }
        }
    }

    pub fn take_corruptions_found(&self) -> u64 {
        self.log.0.reader.take_corruptions_found()
    }

    pub fn forget_deleted_corruption(&self) {
        self.log.0.reader.forget_deleted_corruption();
    }

    pub async fn scrub(self, cursor: &mut ScrubCursor, bytes_max: u64) -> Result<u64, ReadError> {
        self.log.0.reader.scrub(cursor, bytes_max).await
    }

    pub async fn recheck_corrupt_ranges(self, bytes_max: u64) -> io::Result<()> {
        self.log.0.reader.recheck_corrupt_ranges(bytes_max).await
    }

    /// Repairs corrupt ranges with another replica's batches, and returns the bytes that it wrote in place. `Reader::repair` has the
    /// rules. Where they do not fit because of compaction, a rebuild runs in the background and asks for more.
    pub async fn repair(self, records: &Records<'_>) -> Result<u64, RepairError> {
        self.learn_epochs(records);
        let (cleaner, exchange) = (self.status, &self.status.repair);
        if self.log.config().compaction.is_none() && !self.log.cleaner().was_cleaned() {
            return self.log.0.reader.repair(records).await;
        }
        if exchange.is_waiting.get() {
            let bytes = records.pieces().collect::<Vec<_>>().concat();
            exchange.response.replace(Some(bytes));
            self.state.changed.notify();
            return Ok(0);
        }
        if let Some(error) = exchange.error.take() {
            return Err(io::Error::other(error).into());
        }
        let Ok(Batch { header, .. }) = Batch::first(records) else {
            return self.log.0.reader.repair(records).await;
        };
        let overlaps = |it: &Range<Offset>| {
            it.start.0 <= header.last_offset() && header.base_offset < it.end.0
        };
        let Some(range) = self.corrupt_ranges().into_iter().find(overlaps) else {
            return Ok(0);
        };
        // Below the planned end, the leader's batches could bring back values that count as removed.
        if range.start >= cleaner.planned_end() {
            match self.log.0.reader.repair(records).await {
                Ok(0) | Err(RepairError::Mismatch(_) | RepairError::NotAtRangeStart) => {}
                result => return result,
            }
        }
        self.start_rebuild(self.state.segments.containing(range.start));
        Ok(0)
    }

    /// The offset from which a rebuild needs the leader's batches, once.
    pub fn take_repair_request(&self) -> Option<Offset> {
        self.status.repair.request.take()
    }

    /// If the segment is not ready, the next response of the leader tries again.
    fn start_rebuild(&self, segment: Rc<Segment<I>>) {
        let state = self.state;
        if state.segments.active().is(&segment) && state.may_append().is_ok() {
            return self.log.0.writer.roll_and_seal();
        }
        // A rewritten segment cannot be truncated, so all of it must be committed.
        if !segment.sealed.get() || segment.next.get() > self.log.high_watermark() {
            return;
        }
        let Ok(job) = Job::begin(self.log, Purpose::Repair, u64::MAX) else {
            return;
        };
        state.io.spawn(async move {
            let exchange = &job.log.0.cleaner.repair;
            match rebuild(&job, &segment).await {
                Ok(()) => {
                    let file = segment.path().display();
                    tracing::info!(%file, "rewrote a corrupt segment with the leader's records");
                }
                Err(CleanError::Cancelled) => {}
                Err(error) => exchange.error.set(Some(error)),
            }
            job.finish().await;
        });
    }
}

async fn rebuild<I: Io>(job: &Job<I>, segment: &Rc<Segment<I>>) -> Result<(), CleanError> {
    let mut output = Output::create(job, segment.base, segment.bytes.get()).await?;
    let mut input = Input::open(job, segment, job.log.log_start()).await?;
    let mut first_copied = segment.next.get();
    loop {
        match input.advance().await {
            Ok(None) => break,
            Ok(Some(header)) => {
                let payload = &input.batch()[BATCH_HEADER_BYTES..];
                output.push(&header, payload).await?;
            }
            Err(CleanError::Corrupt(offsets)) => {
                first_copied = first_copied.min(offsets.start);
                copy_from_leader(job, offsets.end, &mut output).await?;
                input.skip_corruption();
            }
            Err(error) => return Err(error),
        }
    }
    output.inputs.push(Rc::clone(segment));
    let written = output.finish().await?;
    job.prepare_swaps(segment.next.get()).await?;
    let log = &job.log;
    let (end, epoch) = (log.log_end(), log.latest_epoch().unwrap_or_default());
    // The leader may have cleaned less, or more.
    log.cleaner()
        .store_cleaner_state(|state| {
            state.cleaned = state.cleaned.min(first_copied);
            state.copied_end = state.copied_end.max(end);
            state.copied_epoch = state.copied_epoch.max(epoch);
        })
        .await?;
    job.swap(written).await
}

/// Extends the output to `end`.
async fn copy_from_leader<I: Io>(
    job: &Job<I>,
    end: Offset,
    output: &mut Output<'_, I>,
) -> Result<(), CleanError> {
    let mut requests = 0;
    while output.next_offset() < end.0 {
        let from = Offset(output.next_offset());
        let response = ask_leader(job, from.max(job.log.log_start())).await?;
        for batch in Records::from_slice(&response).batches() {
            let Ok(batch) = batch else { break };
            if !copy_batch(job, &batch, end, output).await? {
                break;
            }
        }
        requests = match output.next_offset() > from.0 {
            true => 0,
            false => requests + 1,
        };
        if requests == REQUESTS_MAX {
            let text = format!("the leader sends no intact batch for offset {from}");
            return Err(io::Error::other(text).into());
        }
    }
    Ok(())
}

/// False if the batch does not continue the output. It may belong to the response to another request.
async fn copy_batch<I: Io>(
    job: &Job<I>,
    batch: &Batch<'_>,
    end: Offset,
    output: &mut Output<'_, I>,
) -> Result<bool, CleanError> {
    let (header, next) = (&batch.header, output.next_offset());
    let (epoch, last) = (header.partition_leader_epoch, header.last_offset());
    let known_epoch = job.log.epoch_at(Offset(last));
    let is_valid = batch.check_crc().is_ok()
        && header.last_offset_delta >= 0
        && known_epoch.is_none_or(|known| known.0 == epoch);
    if !is_valid || next >= end.0 || header.base_offset > next.max(job.log.log_start().0) {
        return Ok(false);
    }
    // The leader's first batch lies beyond the range if retention or DeleteRecords has passed it meanwhile.
    if is_filler(header) || header.base_offset >= end.0 {
        let removed_end = last.saturating_add(1).min(end.0);
        output.remove_until(removed_end, header).await?;
    } else if header.base_offset >= next && last < end.0 {
        let payload = batch.records.pieces().collect::<Vec<_>>().concat();
        output.push(header, &payload).await?;
    }
    Ok(true)
}

/// The next response, which is empty if none arrives in time.
async fn ask_leader<I: Io>(job: &Job<I>, from: Offset) -> Result<Vec<u8>, CleanError> {
    let (state, exchange) = (job.state(), &job.log.0.cleaner.repair);
    exchange.is_waiting.set(true);
    exchange.request.set(Some(from));
    state.owner.hindered();
    let arrived = state.until(|| exchange.response.borrow().is_some() || job.check().is_err());
    select::until(&state.io, state.io.now().after_ms(REQUEST_MS), arrived).await;
    exchange.is_waiting.set(false);
    exchange.request.take();
    let response = exchange.response.take().unwrap_or_default();
    job.check().map(|()| response)
}
