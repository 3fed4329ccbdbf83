//! Deletes whole closed segments by age and by size (`retention.ms`, `retention.bytes`), and moves the log start where it is told to
//! (DeleteRecords): single records are never taken out of a file.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use crate::io::Io;
use crate::log::arrivals::Arrivals;
use crate::log::checkpointer::Checkpointer;
use crate::log::checkpoints::Checkpoints;
use crate::log::cleaner::status::CleanerStatus;
use crate::log::format::start_marker;
use crate::log::producers::Producers;
use crate::log::segments::allocator::SegmentAllocator;
use crate::log::segments::segment::Segment;
use crate::log::segments::set::Segments;
use crate::log::state::LogState;
use crate::log::transactions::api::ProducerTable;
use crate::log::types::{LogConfig, LogError, Offset};
use crate::log::write::writer::Writer;
use crate::task::select::until;

const SEAL_WAIT_MS: u64 = 1000;
/// On a full disk, an active segment of this size is rolled so that it can be compacted.
const COMPACTED_ROLL_BYTES_MIN: u64 = 64 * 1024;

#[derive(Default)]
pub(crate) struct RetentionState {
    /// The object store has every record before this offset.
    uploaded_end: Cell<Offset>,
}

/// Deletes records from the start of the log.
pub struct Retention<'a, I: Io> {
    pub(crate) state: &'a LogState<I>,
    pub(crate) writer: &'a Rc<Writer<I>>,
    pub(crate) producers: &'a RefCell<Producers>,
    pub(crate) checkpointer: &'a Checkpointer<I>,
    pub(crate) allocator: &'a Rc<SegmentAllocator<I>>,
    pub(crate) cleaner: &'a CleanerStatus,
    pub(crate) checkpoints: Checkpoints<'a, I>,
    pub(crate) producer_table: ProducerTable<'a, I>,
    pub(crate) own: &'a RetentionState,
}

impl<I: Io> Retention<'_, I> {
    /// Gives up what is due and forgets silent producers; returns how many segments went. A log that was poisoned or is stalled does so
    /// too: it may be the one whose segments fill the disk. `now_ms` is the earliest time that it may be.
    pub async fn enforce_retention(self, now_ms: i64) -> Result<usize, LogError> {
        let config = self.state.config.get();
        // Until the cluster has told its time, the latest one is only this host's guess.
        if now_ms > 0 {
            let latest_ms = self.state.io.clock().latest_ms.max(now_ms);
            (self.state.arrivals.borrow_mut()).trim(self.state.progress.log_start(), latest_ms);
        }
        self.producers
            .borrow_mut()
            .expire(now_ms, config.producer_expiration_ms);
        self.producer_table.trim_producers();
        // A truncation or the cleaner replaces the segments, and may begin at any await.
        let must_wait = || {
            self.state.is_closed() || self.state.is_truncating() || self.cleaner.is_running.get()
        };
        if must_wait() {
            return Ok(0);
        }
        self.allocator.give_back_unwanted().await;
        if config.retention_ms >= 0 || config.compaction.is_some() {
            for segment in self.state.segments.snapshot() {
                segment.load_changed_ms(&self.state.io).await;
            }
        }
        if !must_wait()
            && let Some(rolled) = self.roll_if_all_is_due(now_ms)
        {
            self.sealed_soon(&rolled).await;
        }
        if must_wait() {
            return Ok(0);
        }
        let closed = self.state.segments.count() - 1;
        let due = self.count_due(now_ms, closed).min(self.count_sealed());
        let due = match self.state.config.get().is_tiered {
            true => self.count_due_in_tiered(due).min(self.count_sealed()),
            false => due,
        };
        if due > 0 {
            self.expire(due);
        }
        self.free_expired().await?;
        Ok(due)
    }

    /// The end of the segments that would be due if the retention were a tenth shorter. A tiered
    /// log has none, because its records stay in the store.
    pub fn expiring_end(&self, now_ms: i64) -> Option<Offset> {
        let mut config = self.state.config.get();
        config.retention_ms -= config.retention_ms / 10;
        config.retention_bytes -= config.retention_bytes / 10;
        let segments = &self.state.segments;
        let due = self.count_due_under(&config, now_ms, segments.count());
        let last = due.checked_sub(1).filter(|_| !config.is_tiered)?;
        segments.with_live(|live| live.get(last).map(|it| it.next.get()))
    }

    /// When back-dated records arrived, for a follower's [`Self::adopt_arrivals`].
    pub fn arrivals(&self) -> Vec<u8> {
        (self.state.arrivals.borrow()).to_message(self.state.progress.log_end())
    }

    /// As a follower whose log is a prefix of the leader's.
    pub fn adopt_arrivals(&self, message: &[u8]) -> Result<(), LogError> {
        let arrivals = Arrivals::from_message(message).map_err(std::io::Error::other)?;
        self.state.arrivals.replace(arrivals);
        Ok(())
    }

    /// In a tiered log, retention removes no record from this offset on.
    pub fn set_uploaded_end(&self, end: Offset) {
        self.own.uploaded_end.set(end);
    }

    /// Of the `due` oldest segments, those that are uploaded or deleted. On a full disk it is all uploaded ones.
    fn count_due_in_tiered(&self, due: usize) -> usize {
        let end = self
            .own
            .uploaded_end
            .get()
            .min(self.state.progress.high_watermark());
        let end = end.max(self.state.progress.log_start());
        let segments = &self.state.segments;
        let uploaded = segments.with_live(|live| live.partition_point(|it| it.next.get() <= end));
        match self.state.shared.disk.is_full() {
            true => uploaded.min(self.state.segments.count() - 1),
            false => uploaded.min(due),
        }
    }

    /// Gives up what lies before `to`, for good once this returns. Files that hold nothing else go when retention comes by.
    pub async fn delete_before(self, to: Offset) -> Result<(), LogError> {
        self.state.truncation_ended().await;
        self.state.check_not_poisoned()?;
        let to = to.min(self.state.progress.high_watermark());
        if to > self.state.progress.log_start() {
            self.advance_log_start(to);
        }
        // Whoever asked before may not have waited for this.
        if to <= self.checkpointer.stored_start().max(Offset(0)) {
            return Ok(());
        }
        self.checkpoints.store_checkpoint_with_reserve(false).await
    }

    /// Moves the log start behind the oldest segments. No reader finds them any more.
    fn expire(&self, due: usize) {
        let state = self.state;
        let start = state.progress.log_start();
        let end = state.segments.expire(due);
        if end > start {
            let config = state.config.get();
            tracing::info!(
                directory = %state.directory.display(),
                first_offset = start.0,
                last_offset = end.0 - 1,
                segments = due,
                retention_ms = config.retention_ms,
                retention_bytes = config.retention_bytes,
                local_only = config.is_tiered,
                "retention deletes records"
            );
        }
        self.advance_log_start(end);
    }

    fn advance_log_start(&self, log_start: Offset) {
        let state = self.state;
        state.progress.advance_log_start(log_start);
        state.epochs.borrow_mut().forget_before(log_start);
        state.assert_invariants();
        state.owner.range_changed();
    }

    /// Removes the files of what is below the log start. The disk may forget their names in any order, so that a power loss could leave
    /// a gap: a checkpoint tells recovery the log start first. Where none can be stored, on a full disk or of a poisoned log, the files
    /// go one by one from the oldest on, each for good before the next; but not the last one of all, which alone says then what offset
    /// comes next. Nor does a segment go that would take transaction state with it.
    async fn free_expired(&self) -> Result<(), LogError> {
        let segments = &self.state.segments;
        let oldest = || segments.with_expired(|expired| expired.front().cloned());
        loop {
            let Some(segment) = oldest() else {
                return Ok(());
            };
            if !self.start_is_stored(&segment)
                && let stored @ Err(_) = self.checkpoints.store_checkpoint_with_reserve(false).await
            {
                if segments.with_expired(Segments::len) == 1 && self.is_empty_on_disk() {
                    return Ok(());
                }
                if self.holds_unstored_transactions(&segment) {
                    return stored;
                }
                tracing::debug!(segment = %segment.base, "cannot write the checkpoint; deleting the segment without it");
            }
            let _guard = self.state.file_lock.lock().await;
            if self.state.is_deleted() {
                return Ok(());
            }
            // After a truncation its file is gone, and its name may belong to a new segment.
            if !oldest().is_some_and(|it| Rc::ptr_eq(&it, &segment)) {
                continue;
            }
            // An empty file needs no block. If even that cannot be made before the segment is freed, it can afterwards.
            let (io, directory) = (&self.state.io, &self.state.directory);
            let mark = async || {
                let created = start_marker::create(io, directory, segment.next.get());
                created.await.is_ok()
            };
            let is_recorded = self.start_is_stored(&segment) || mark().await;
            self.free(&segment).await?;
            if !is_recorded {
                mark().await;
            }
            if !self.start_is_stored(&segment) {
                self.state.io.sync_directory(&self.state.directory).await?;
            }
            segments.forget_expired(&segment);
        }
    }

    async fn free(&self, segment: &Rc<Segment<I>>) -> Result<(), LogError> {
        // The caller's, and the one in the list of expired segments.
        const HANDLES: usize = 2;
        if self.start_is_stored(segment) && self.allocator.recycle(segment, HANDLES).await {
            return Ok(());
        }
        Ok(self.allocator.free(segment, HANDLES).await?)
    }

    /// Whether recovery needs this segment to find the producers' last markers. Without one of those, a repeated commit marker would
    /// commit the producer's next transaction.
    fn holds_unstored_transactions(&self, segment: &Segment<I>) -> bool {
        self.checkpointer.stored_end() <= segment.next.get()
            && !self.producers.borrow().transactions.is_empty()
    }

    /// Whether nothing lies on the disk for good that comes behind the log start.
    fn is_empty_on_disk(&self) -> bool {
        self.state.progress.synced() <= self.state.progress.log_start()
    }

    /// Whether recovery would know that the log begins behind this segment.
    fn start_is_stored(&self, segment: &Segment<I>) -> bool {
        segment.next.get() <= self.checkpointer.stored_start()
    }

    /// Where everything is due, the active segment is closed first, so that it can go with the others, as in Kafka. On a full disk it is
    /// also closed for the cleaner, because no append will do that.
    fn roll_if_all_is_due(&self, now_ms: i64) -> Option<Rc<Segment<I>>> {
        let active = self.state.segments.active();
        let may_roll =
            !self.state.progress.is_poisoned() && !self.state.is_stalled() && active.bytes() > 0;
        let all = self.state.segments.count();
        let must_compact = self.state.shared.disk.is_full()
            && self.state.config.get().compaction.is_some()
            && active.bytes() >= COMPACTED_ROLL_BYTES_MIN;
        if !may_roll || !must_compact && self.count_due(now_ms, all) < all {
            return None;
        }
        self.writer.roll_and_seal();
        Some(Rc::clone(&active.segment))
    }

    /// Waits for a sealing that was begun; one that takes its time is left to the next pass.
    async fn sealed_soon(&self, segment: &Segment<I>) {
        let io = &self.state.io;
        let sealed = self
            .state
            .until(|| segment.sealed.get() || self.state.progress.is_poisoned());
        let _ = until(io, io.now().after_ms(SEAL_WAIT_MS), sealed).await;
    }

    /// The oldest segments that nobody writes any more.
    fn count_sealed(&self) -> usize {
        let segments = &self.state.segments;
        segments.with_live(|live| live.iter().take_while(|it| it.sealed.get()).count())
    }

    /// How many of the `among` oldest segments are due; only those whose records consumers could read.
    fn count_due(&self, now_ms: i64, among: usize) -> usize {
        self.count_due_under(&self.state.config.get(), now_ms, among)
    }

    fn count_due_under(&self, config: &LogConfig, now_ms: i64, among: usize) -> usize {
        let LogConfig {
            retention_bytes,
            retention_ms,
            ..
        } = *config;
        let is_aged =
            |newest_ms: i64| retention_ms >= 0 && now_ms.saturating_sub(newest_ms) > retention_ms;
        let segments = self.state.segments.snapshot();
        let mut excess = match u64::try_from(retention_bytes) {
            Ok(kept) => self.state.segments.bytes().saturating_sub(kept),
            Err(_) => 0,
        };
        segments
            .iter()
            .take(among)
            .take_while(|segment| {
                let bytes = segment.bytes.get();
                let too_large = excess >= bytes && bytes > 0;
                excess = excess.saturating_sub(bytes);
                let is_deleted = segment.next.get() <= self.state.progress.log_start();
                segment.next.get() <= self.state.progress.high_watermark()
                    && (too_large
                        || is_deleted
                        || self.state.retained_since_ms(segment).is_some_and(is_aged))
            })
            .count()
    }
}
