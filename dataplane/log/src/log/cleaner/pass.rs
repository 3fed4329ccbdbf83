//! One cleaning pass: maps the keys of the dirty part, then rewrites the segments from the oldest on and merges small ones.

use std::collections::BTreeSet;
use std::hash::Hasher;
use std::rc::Rc;

use wire::{BATCH_HEADER_BYTES, BatchHeader};

use crate::io::Io;
use crate::log::cleaner::filter::{Filter, Filtered};
use crate::log::cleaner::input::Input;
use crate::log::cleaner::job::Job;
use crate::log::cleaner::key_map::KeyMap;
use crate::log::cleaner::output::Output;
use crate::log::cleaner::plan::Plan;
use crate::log::cleaner::status::Mapping;
use crate::log::cleaner::transactions::{AbortedBatches, Markers};
use crate::log::cleaner::types::CleanError;
use crate::log::format::filler::emptied;
use crate::log::handle::Log;
use crate::log::limits::{CLEANER_MERGED_SEGMENTS_MAX, CLEANER_RETENTION_PERIODS};
use crate::log::producers::evicted::EvictedProducers;
use crate::log::record_stream::RecordStream;
use crate::log::segments::segment::Segment;
use crate::log::types::Offset;
use crate::task::pace::Pace;

/// A log that is dirtier than this is cleaned at full speed. Fast producers could otherwise outrun the cleaner until the disk is full.
const YIELDING_DIRTY_RATIO_MAX: f64 = 0.9;

pub(super) async fn run<I: Io>(
    job: &Job<I>,
    plan: &Plan,
    map_bytes: usize,
) -> Result<(), CleanError> {
    let (log, dirty, log_start) = (&job.log, &plan.dirty, job.log.log_start());
    if let Some(corrupt) =
        (log.corruption().corrupt_ranges().into_iter()).find(|it| it.start < plan.segments_end)
    {
        return Err(CleanError::Corrupt(corrupt));
    }
    (job.yields).set(plan.need.dirty_ratio <= YIELDING_DIRTY_RATIO_MAX);
    let mut segments = Vec::from(job.state().segments.snapshot());
    segments.retain(|it| it.next.get() > log_start && it.next.get() <= plan.segments_end);
    segments.retain(|it| it.sealed.get() && it.bytes.get() > 0);

    let records = (dirty.end.0 - dirty.start.0) as u64;
    let mut map = KeyMap::new(&job.state().io, dirty.start, records, map_bytes).await?;
    let result = async {
        let mapped = map_keys(job, &segments, plan, &mut map).await?;
        if mapped.has_transactions {
            depend_on_markers(log).await?;
        }
        let map_end = mapped.end;
        let keys = map.keys() as u64;
        let mapping = (map_end >= dirty.end).then_some(Mapping { keys, records });
        log.0.cleaner.last_mapping.set(mapping);
        segments.retain(|segment| segment.base < map_end);
        let mut pass = Pass {
            job,
            log_start,
            filter: Filter::new(&map, map_end, plan.tombstones_end),
            producer_batches: log.0.producers.borrow().batch_offsets(),
            evicted: log.0.producers.borrow().evicted.clone(),
            dirty_end: dirty.end,
            aborted: AbortedBatches::new(log, plan.segments_end),
            markers: Markers::new(plan.markers_end),
            unprepared_end: Some(dirty.end),
        };
        pass.rewrite(segments).await?;
        (log.0.cleaner.first_obsolete_marker).set(pass.markers.first_obsolete);
        Ok::<_, CleanError>((map_end, pass.filter.first_kept_tombstone))
    };
    let result = result.await;
    job.count(|stats| stats.map_utilization = map.utilization());
    map.free().await;

    let (cleaned, first_tombstone) = result?;
    let now_ms = job.state().io.clock().latest_ms;
    job.check()?;
    let stored = log.cleaner().store_cleaner_state(|state| {
        state.planned_end = state.planned_end.max(dirty.end);
        state.first_tombstone = first_tombstone;
        state.record_pass(cleaned, now_ms, plan.delete_retention_ms);
    });
    Ok(stored.await?)
}

/// The pass relies on markers that may lie beyond its end. If an unclean election takes one back, this replica must copy its log again.
async fn depend_on_markers<I: Io>(log: &Log<I>) -> Result<(), CleanError> {
    let (end, epoch) = (log.high_watermark(), log.latest_epoch().unwrap_or_default());
    let stored = log.cleaner().store_cleaner_state(|state| {
        state.copied_end = state.copied_end.max(end);
        state.copied_epoch = state.copied_epoch.max(epoch);
    });
    Ok(stored.await?)
}

struct Mapped {
    /// The offset up to which the keys fit.
    end: Offset,
    has_transactions: bool,
}

async fn map_keys<I: Io>(
    job: &Job<I>,
    segments: &[Rc<Segment<I>>],
    plan: &Plan,
    map: &mut KeyMap,
) -> Result<Mapped, CleanError> {
    let dirty = &plan.dirty;
    let mut aborted = AbortedBatches::new(&job.log, plan.segments_end);
    let mut has_transactions = false;
    let mut pace = Pace::default();
    for segment in segments.iter().filter(|it| it.next.get() > dirty.start) {
        let mut input = Input::open(job, segment, dirty.start).await?;
        while let Some(header) = input.advance().await? {
            has_transactions |= header.attributes.is_transactional();
            if header.attributes.is_control() || aborted.contain(&header).await? {
                continue;
            }
            let failed = |error| CleanError::Batch(Offset(header.base_offset), error);
            let payload = &input.batch()[BATCH_HEADER_BYTES..];
            let mut records = RecordStream::new(&header, payload).map_err(failed)?;
            loop {
                let mut key = map.hasher();
                let record = records.next(|piece| key.write(piece)).await;
                let Some(record) = record.map_err(failed)? else {
                    break;
                };
                let is_dirty = record.has_key && dirty.contains(&record.offset);
                if is_dirty && let Err(end) = map.add(&key, record.offset) {
                    return Ok(Mapped {
                        end,
                        has_transactions,
                    });
                }
                pace.step().await;
            }
        }
    }
    let end = map.flush().err().unwrap_or(dirty.end);
    Ok(Mapped {
        end,
        has_transactions,
    })
}

struct Pass<'a, I: Io> {
    job: &'a Job<I>,
    /// As it was stored before the pass.
    log_start: Offset,
    filter: Filter<'a>,
    /// The base offsets of the batches that the producer state remembers. They stay, even empty, so that a new replica learns it too.
    producer_batches: BTreeSet<Offset>,
    /// Their batches stay too, so that a retry is found.
    evicted: EvictedProducers,
    /// Aborted batches from here on stay.
    dirty_end: Offset,
    aborted: AbortedBatches<'a, I>,
    markers: Markers,
    /// The planned end, until it was stored before the first swap.
    unprepared_end: Option<Offset>,
}

/// What the merge rules need to know of a segment, or of an output so far.
struct Extent {
    base: Offset,
    bytes: u64,
    max_timestamp: i64,
}

impl<'a, I: Io> Pass<'a, I> {
    async fn rewrite(&mut self, segments: Vec<Rc<Segment<I>>>) -> Result<(), CleanError> {
        let total_bytes = segments.iter().map(|it| it.bytes.get()).sum();
        let mut segments = segments.into_iter().peekable();
        while let Some(first) = segments.next() {
            let extent = Extent {
                base: first.base,
                bytes: first.bytes.get(),
                max_timestamp: first.max_timestamp.get().0,
            };
            let merges = (segments.peek()).is_some_and(|next| self.may_merge(&extent, next));
            if !merges && !self.would_change(&first).await? {
                continue;
            }
            let mut output = Output::create(self.job, first.base, total_bytes).await?;
            self.copy(first, &mut output).await?;
            while let Some(next) = segments.next_if(|next| self.may_extend(&output, next)) {
                self.copy(next, &mut output).await?;
            }
            let written = output.finish().await?;
            if let Some(end) = self.unprepared_end.take() {
                self.job.prepare_swaps(end).await?;
            }
            self.job.swap(written).await?;
        }
        Ok(())
    }

    fn may_extend(&self, output: &Output<'a, I>, next: &Segment<I>) -> bool {
        let extent = Extent {
            base: output.index.base(),
            // Fillers alone make no segment of their own.
            bytes: output.index.covered_bytes() * u64::from(output.has_records),
            max_timestamp: output.index.max_timestamp().0,
        };
        output.inputs.len() < CLEANER_MERGED_SEGMENTS_MAX && self.may_merge(&extent, next)
    }

    fn may_merge(&self, extent: &Extent, next: &Segment<I>) -> bool {
        let config = self.job.log.config();
        // Retention deletes a segment by its newest record. Merging old with new in every pass would keep the old for ever.
        let period_ms = (config.retention_ms / CLEANER_RETENTION_PERIODS).max(1);
        let keeps_age = config.retention_ms < 0
            || extent.max_timestamp < 0
            || next.max_timestamp.get().0 / period_ms <= extent.max_timestamp / period_ms;
        keeps_age
            && extent.bytes + next.bytes.get() <= config.segment_bytes
            && next.next.get().0 - extent.base.0 <= i64::from(i32::MAX)
    }

    /// Reads up to the first batch that loses something.
    async fn would_change(&mut self, segment: &Rc<Segment<I>>) -> Result<bool, CleanError> {
        let mut input = Input::open(self.job, segment, self.log_start).await?;
        let markers_at_start = self.markers.clone();
        while let Some(header) = input.advance().await? {
            let filtered = self.filter(&header, &input).await?;
            let changes = match header.records_count {
                0 => header.producer_id >= 0 && !self.is_producer_batch(&header),
                _ => !matches!(filtered, Filtered::Unchanged),
            };
            if changes {
                self.markers = markers_at_start;
                self.filter.removed_tombstones = 0;
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn copy(
        &mut self,
        segment: Rc<Segment<I>>,
        output: &mut Output<'a, I>,
    ) -> Result<(), CleanError> {
        let mut input = Input::open(self.job, &segment, self.log_start).await?;
        let mut removed = 0;
        while let Some(header) = input.advance().await? {
            let mut kept = 0;
            match self.filter(&header, &input).await? {
                Filtered::Unchanged => {
                    kept = header.records_count;
                    let payload = &input.batch()[BATCH_HEADER_BYTES..];
                    output.push(&header, payload).await?;
                }
                Filtered::Rewritten(header, payload) => {
                    kept = header.records_count;
                    output.push(&header, &payload).await?;
                }
                Filtered::Empty if self.is_producer_batch(&header) => {
                    output.push(&emptied(header), &[]).await?;
                }
                Filtered::Empty => {
                    output
                        .remove_until(header.last_offset() + 1, &header)
                        .await?;
                }
            }
            removed += u64::from(header.records_count.abs_diff(kept));
        }
        drop(input);
        output.inputs.push(segment);
        let tombstones = std::mem::take(&mut self.filter.removed_tombstones);
        self.job.count(|stats| {
            stats.removed_records += removed;
            stats.removed_tombstones += tombstones;
        });
        Ok(())
    }

    async fn filter(
        &mut self,
        header: &BatchHeader,
        input: &Input<'_, I>,
    ) -> Result<Filtered, CleanError> {
        let payload = &input.batch()[BATCH_HEADER_BYTES..];
        if self.markers.removes(&self.job.log, header, payload)
            || header.base_offset < self.dirty_end.0 && self.aborted.contain(header).await?
        {
            return Ok(Filtered::Empty);
        }
        let filtered = self.filter.apply(header, payload).await;
        if !matches!(filtered, Ok(Filtered::Empty)) {
            self.markers.note_kept(header);
        }
        filtered.map_err(|error| CleanError::Batch(Offset(header.base_offset), error))
    }

    fn is_producer_batch(&self, header: &BatchHeader) -> bool {
        let offset = Offset(header.base_offset);
        let is_evicted = self.evicted.covers(header.producer_id, offset);
        header.base_sequence >= 0 && is_evicted
            || header.producer_id >= 0 && self.producer_batches.contains(&offset)
    }
}
