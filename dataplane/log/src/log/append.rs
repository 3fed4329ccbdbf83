//! Appends: gives a batch its offsets and leader epoch, checks its producer's sequence, and hands it to the writer.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;

use control_api::ids::LeaderEpoch;
use wire::{BATCH_HEADER_BYTES, Batch, TimestampType};

use crate::io::{BufferLoan, ClockReading, Io};
use crate::log::arrivals::is_backdated;
use crate::log::checkpointer::Checkpointer;
use crate::log::format::stamp::{Stamp, stamped_header};
use crate::log::limits::{BATCH_BYTES_MAX, SEGMENT_BYTES_MAX};
use crate::log::producer_budget::ProducerAccount;
use crate::log::producers::{Noted, ProducerBatch, Producers, Repeated, Sequenced};
use crate::log::read::reader::Reader;
use crate::log::retry_lookup::{RetryLookups, Searcher};
use crate::log::state::LogState;
use crate::log::transactions::state::marker_of;
use crate::log::types::{Acknowledgement, AppendError, Appended, Offset};
use crate::log::write::writer::Writer;

/// A producer of copied batches stays for at least this fraction of its expiration time, because its timestamps may be back-dated.
const GRACE_DIVISOR: i64 = 100;

#[derive(Default)]
pub(crate) struct AppendState {
    /// As a follower: the leader's high watermark when it sent the current batches.
    leader_high_watermark: Cell<Offset>,
}

/// Appends batches as a leader or a follower.
pub struct Appender<'a, I: Io> {
    pub(crate) state: &'a Rc<LogState<I>>,
    pub(crate) reader: &'a Rc<Reader<I>>,
    pub(crate) retry_lookups: &'a RetryLookups,
    pub(crate) writer: &'a Rc<Writer<I>>,
    pub(crate) producers: &'a RefCell<Producers>,
    pub(crate) checkpointer: &'a Checkpointer<I>,
    pub(crate) producer_account: &'a ProducerAccount,
    pub(crate) own: &'a AppendState,
}

impl<I: Io> Appender<'_, I> {
    /// As the leader in `epoch`: takes a batch that was validated, gives it the next offsets and copies it at most once. Nothing changes on an
    /// error; after [`AppendError::Busy`], await [`Self::room`] and try again.
    #[inline]
    pub fn append_as_leader(
        &self,
        batch: &Batch<'_>,
        epoch: LeaderEpoch,
        acknowledgement: Acknowledgement,
    ) -> Result<Appended, AppendError> {
        let state = self.state;
        state.may_append()?;
        if self.producers.borrow().has_forgotten()
            && let Some(original) = self.find_original(batch)?
        {
            return self.duplicate(batch, Repeated::This(original));
        }
        if let Some(known) = self.appended_before(batch)? {
            return Ok(known);
        }
        self.producers.borrow().check_transaction(&batch.header)?;
        let clock = state.io.clock();
        let stamp = Stamp {
            base_offset: state.progress.log_end(),
            epoch,
            log_append_time: state.config.get().log_append_time.then_some(clock.wall_ms),
        };
        self.append_stamped(batch, stamp, acknowledgement, clock, clock.latest_ms)
    }

    /// As a follower: takes a batch of the leader's log as it is, with its offsets and epoch, and copies it at most once. It begins at the log's
    /// end.
    pub fn append_as_follower(
        &self,
        batch: &Batch<'_>,
        acknowledgement: Acknowledgement,
    ) -> Result<Appended, AppendError> {
        let state = self.state;
        state.may_append()?;
        let header = &batch.header;
        let stamp = Stamp {
            base_offset: Offset(header.base_offset),
            epoch: LeaderEpoch(header.partition_leader_epoch),
            log_append_time: (header.attributes.timestamp_type() == TimestampType::LogAppendTime)
                .then_some(header.max_timestamp),
        };
        let newest = state.epochs.borrow().latest();
        let due = state.progress.log_end();
        if stamp.base_offset != due || newest.is_some_and(|newest| stamp.epoch < newest) {
            return Err(AppendError::OutOfOrder);
        }
        let clock = state.io.clock();
        let active_ms = self.active_ms(header, clock.latest_ms);
        let taken = self.append_stamped(batch, stamp, acknowledgement, clock, active_ms)?;
        state
            .epochs
            .borrow_mut()
            .begin(stamp.epoch, stamp.base_offset);
        Ok(taken)
    }

    /// Buffers in which to receive the rest of a batch of `bytes` bytes, of which `received_bytes`
    /// are here. They are not copied if it is this log's next batch.
    pub fn lend_buffers(&self, bytes: usize, received_bytes: usize) -> Option<BufferLoan> {
        self.writer.lend_buffers(bytes, received_bytes)
    }

    /// As a follower: the batches below this offset were committed before they were sent, possibly long ago.
    pub fn expect_history_until(&self, leader_high_watermark: Offset) {
        self.own.leader_high_watermark.set(leader_high_watermark);
    }

    /// Estimates when the leader appended a batch, so that copying a log does not renew its producers.
    fn active_ms(&self, header: &wire::BatchHeader, now_ms: i64) -> i64 {
        if header.base_offset >= self.own.leader_high_watermark.get().0 || header.max_timestamp < 0
        {
            return now_ms;
        }
        let expiration_ms = self.state.config.get().producer_expiration_ms;
        let earliest_ms = now_ms.saturating_sub(expiration_ms - expiration_ms / GRACE_DIVISOR);
        header.max_timestamp.max(earliest_ms).min(now_ms)
    }

    #[inline]
    fn append_stamped(
        &self,
        batch: &Batch<'_>,
        stamp: Stamp,
        acknowledgement: Acknowledgement,
        clock: ClockReading,
        active_ms: i64,
    ) -> Result<Appended, AppendError> {
        let state = self.state;
        let now_ms = clock.wall_ms;
        let header = &batch.header;
        let bytes = batch.bytes.len();
        if bytes > BATCH_BYTES_MAX {
            return Err(AppendError::TooLarge);
        }
        if bytes < BATCH_HEADER_BYTES || header.last_offset_delta < 0 {
            return Err(AppendError::Invalid);
        }
        let Stamp {
            base_offset,
            epoch,
            log_append_time,
        } = stamp;
        let next_offset = base_offset
            .0
            .checked_add(i64::from(header.last_offset_delta) + 1);
        let next_offset = Offset(next_offset.ok_or(AppendError::Invalid)?);
        let max_timestamp = log_append_time.unwrap_or(batch.max_timestamp);
        debug_assert!(
            base_offset == state.segments.active().segment.next.get(),
            "a batch must follow the last one of the active segment"
        );
        let rolls = self.must_roll(bytes, next_offset, max_timestamp, now_ms);
        let stamped = stamped_header(batch, &stamp);
        let parts = std::iter::once(&stamped[..]).chain(batch.records.pieces());
        let active = self
            .writer
            .append(parts, bytes, next_offset, rolls, acknowledgement)?;

        // Nothing below can fail.
        let interval = state.config.get().index_interval_bytes;
        (active.segment).add_batch(
            base_offset..next_offset,
            bytes,
            max_timestamp,
            now_ms,
            interval,
        );
        debug_assert!(
            state.progress.log_end() == next_offset,
            "the log must end with the new batch"
        );
        debug_assert!(
            active.segment.base <= base_offset,
            "a batch must not precede its segment"
        );
        if is_backdated(max_timestamp, clock.latest_ms) {
            self.record_arrival(
                base_offset..next_offset,
                active.segment.base,
                clock.latest_ms,
            );
        }
        self.checkpointer.note_appended(bytes);
        let log_append_time_ms = log_append_time.unwrap_or(-1);
        if header.producer_id >= 0 || header.records_count == 0 {
            self.note_producer(batch, base_offset, epoch, log_append_time_ms, active_ms);
        }
        Ok(Appended {
            base_offset,
            next_offset,
            leader_epoch: epoch,
            log_append_time_ms,
            duplicate: false,
            forgotten: false,
        })
    }

    #[cold]
    fn record_arrival(&self, offsets: Range<Offset>, segment: Offset, now_ms: i64) {
        let mut arrivals = self.state.arrivals.borrow_mut();
        if self.state.shared.tracks_arrivals.get() && !arrivals.is_known(offsets.start) {
            arrivals.record(offsets, segment, now_ms);
        }
    }

    fn note_producer(
        &self,
        batch: &Batch<'_>,
        offset: Offset,
        epoch: LeaderEpoch,
        log_append_time_ms: i64,
        active_ms: i64,
    ) {
        let mut producers = self.producers.borrow_mut();
        producers.failover.note_leader_epoch(epoch, offset);
        let mut noted = Noted {
            offset,
            marker: None,
            log_append_time_ms,
            active_ms,
            is_compacted: false,
        };
        if batch.header.attributes.is_transactional() {
            producers
                .transactions
                .settle(self.state.progress.high_watermark());
            noted.marker = marker_of(batch);
            noted.is_compacted = self.state.config.get().compaction.is_some();
        }
        if producers.note(&batch.header, noted) {
            drop(producers);
            self.producer_account.update();
        }
    }

    /// Whether the batch would be accepted although its producer's previous sequence is unknown.
    #[inline]
    pub fn is_unchecked(&self, batch: &Batch<'_>) -> bool {
        Sequenced::of(&batch.header).is_some_and(|it| self.producers.borrow().is_unchecked(&it))
    }

    /// Where a batch stands that an idempotent producer sends again (KIP-98).
    pub fn appended_before(&self, batch: &Batch<'_>) -> Result<Option<Appended>, AppendError> {
        let Some(sequenced) = Sequenced::of(&batch.header) else {
            return Ok(None);
        };
        let repeated = self.producers.borrow().check(&sequenced)?;
        repeated.map(|it| self.duplicate(batch, it)).transpose()
    }

    /// Whether the log has a batch with the same sequences that is known to have other bytes.
    pub fn has_different_original(&self, batch: &Batch<'_>) -> bool {
        let producers = self.producers.borrow();
        Sequenced::of(&batch.header).is_some_and(|it| producers.has_different_original(&it))
    }

    fn find_original(&self, batch: &Batch<'_>) -> Result<Option<ProducerBatch>, AppendError> {
        let searcher = || Searcher {
            state: self.state.clone(),
            reader: self.reader.clone(),
        };
        (self.retry_lookups).find_original(batch, &self.producers.borrow(), searcher)
    }

    #[cold]
    fn duplicate(&self, batch: &Batch<'_>, repeated: Repeated) -> Result<Appended, AppendError> {
        if batch.header.attributes.is_transactional()
            && let Repeated::This(original) = &repeated
            && let Some(sequenced) = Sequenced::of(&batch.header)
            && !(self.producers.borrow()).is_retry_in_transaction(&sequenced, original)
        {
            return Err(AppendError::ReusedSequence);
        }
        let (known, next_offset, forgotten) = match repeated {
            Repeated::This(known) => (known, Offset(known.last_offset.0 + 1), false),
            Repeated::Before(known) => (known, known.base_offset, true),
        };
        Ok(Appended {
            base_offset: known.base_offset,
            next_offset,
            // Of one that was deleted since, nobody needs to know.
            leader_epoch: self
                .state
                .epochs
                .borrow()
                .at(known.base_offset)
                .unwrap_or_default(),
            log_append_time_ms: known.log_append_time_ms,
            duplicate: true,
            forgotten,
        })
    }

    /// Waits until an append of `bytes` bytes may no longer be busy, or until the log takes no more batches.
    pub async fn room(self, bytes: usize) {
        if !self.retry_lookups.wait().await {
            self.writer.room(bytes).await;
        }
    }

    fn must_roll(
        &self,
        bytes: usize,
        next_offset: Offset,
        max_timestamp: i64,
        now_ms: i64,
    ) -> bool {
        let (config, active) = (self.state.config.get(), self.state.segments.active());
        active.bytes() > 0
            && (active.bytes() + bytes as u64 > config.segment_bytes.min(SEGMENT_BYTES_MAX)
                || next_offset.0 - active.segment.base.0 > i64::from(i32::MAX)
                || (active.segment).is_past_segment_ms(config.roll_ms(), max_timestamp, now_ms))
    }
}
