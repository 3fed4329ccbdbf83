//! [`Log`]: puts the parts of a log together, and is their interface to the rest of the broker.

use std::cell::{Cell, RefCell};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::rc::{Rc, Weak};

use control_api::ids::LeaderEpoch;

use crate::io::{Instant, Io};
use crate::log::checkpointer::Checkpointer;
use crate::log::cleaner::status::CleanerStatus;
use crate::log::epochs::EpochStart;
use crate::log::io_watch::IoWatch;
use crate::log::limits::{ABORTS_PER_FILE, CHECKPOINT_ABORTS_MAX};
use crate::log::producer_budget::ProducerAccount;
use crate::log::producers::{ActiveProducer, Producers};
use crate::log::progress::{LogOwner, Progress, Supply};
use crate::log::read::batches::Read;
use crate::log::read::corruption::scrub::ScrubCursor;
use crate::log::read::lookup::FoundRecord;
use crate::log::read::reader::Reader;
use crate::log::recovery::loss::{self, Loss};
use crate::log::recovery::open::recover;
use crate::log::segments::allocator::SegmentAllocator;
use crate::log::segments::set::SegmentSet;
use crate::log::shared::LogShared;
use crate::log::state::{Lifecycle, LogState};
use crate::log::transactions::state::PageCache;
use crate::log::types::{Bound, Level, LogConfig, LogError, Offset, ReadError, WaitError};
use crate::log::write::writer::{WriteBackObserver, Writer};
use crate::task::boxed::boxed;

/// Clones are the same log.
pub struct Log<I: Io>(pub(super) Rc<Parts<I>>);

impl<I: Io> Clone for Log<I> {
    fn clone(&self) -> Log<I> {
        Log(Rc::clone(&self.0))
    }
}

#[repr(C)]
pub(super) struct Parts<I: Io> {
    pub(super) state: Rc<LogState<I>>,
    pub(super) writer: Rc<Writer<I>>,
    pub(super) producers: Rc<RefCell<Producers>>,
    pub(super) reader: Rc<Reader<I>>,
    /// As a follower: the leader's high watermark when it sent the batches that are being appended.
    pub(super) leader_high_watermark: Cell<Offset>,
    pub(super) checkpointer: Checkpointer<I>,

    // An append to the journal uses none of the following.
    pub(super) allocator: Rc<SegmentAllocator<I>>,
    pub(super) cleaner: CleanerStatus,
    pub(super) producer_account: ProducerAccount,
    pub(super) abort_page: PageCache,
    pub(super) loss: Cell<Option<Loss>>,
    pub(super) uploaded_end: Cell<Offset>,
    pub(super) lacks_producers: Cell<bool>,
    opened_clean: bool,
    checkpoint_epoch: Option<LeaderEpoch>,
}

impl<I: Io> Parts<I> {
    pub(super) const HOT_BYTES: usize =
        std::mem::offset_of!(Self, checkpointer) + Checkpointer::<I>::HOT_BYTES;
}

impl<I: Io> WriteBackObserver for Parts<I> {
    /// A checkpoint that begins now needs no segment write of its own, unless another batch arrives before its task runs.
    fn write_back_began(self: Rc<Self>) {
        if !self.checkpointer.is_interim_due() || self.state.file_lock.is_held() {
            return;
        }
        self.state.io.clone().spawn(async move {
            // A failure of the log itself is reported where it happens.
            if let Err(LogError::Io(error)) = self.checkpointer.store_interim(&self.producers).await {
                let directory = self.state.directory.display();
                tracing::warn!(%directory, %error, "cannot write the interim checkpoint; the next checkpoint will be a durable one");
            }
        });
    }
}

impl<I: Io> Log<I> {
    /// Opens or creates the log in `directory` and recovers what a crash left.
    pub async fn open(
        io: I,
        shared: Rc<LogShared>,
        directory: &Path,
        config: LogConfig,
        owner: Rc<dyn LogOwner>,
    ) -> Result<Log<I>, LogError> {
        shared.journal.check_open(directory)?;
        let synced = shared.synced_segments.borrow().take(directory);
        let found = recover(&io, directory, config, synced).await?;
        // The journal may have failed meanwhile.
        shared.journal.check_open(directory)?;
        found.active.segment.start_clock(&io, &config);
        let state = Rc::new(LogState {
            io,
            shared,
            directory: directory.to_path_buf(),
            config: Cell::new(config),
            lifecycle: Cell::new(Lifecycle::Open),
            io_watch: IoWatch::reporting_to(Rc::clone(&owner)),
            owner,
            progress: Progress::new(found.log_start, found.log_end, found.high_watermark),
            segments: SegmentSet::new(found.segments, found.active),
            epochs: RefCell::new(found.epochs),
            changed: Default::default(),
            file_lock: Rc::default(),
        });
        let allocator = SegmentAllocator::new(Rc::clone(&state));
        let writer = Writer::new(Rc::clone(&state), Rc::clone(&allocator), found.partial);
        let checkpointer = Checkpointer::new(Rc::clone(&state), Rc::clone(&writer));
        checkpointer.reset(found.checkpointed, found.bytes_since_checkpoint);
        checkpointer.unreliable_from.set(found.unreliable_from);
        state.tell_owner();
        let producers = Rc::new(RefCell::new(found.producers));
        let parts = Rc::new(Parts {
            producer_account: state.shared.producers.open(&producers),
            reader: Reader::new(Rc::clone(&state), Rc::clone(&writer)),
            state,
            allocator,
            writer,
            checkpointer,
            cleaner: CleanerStatus::new(found.cleaner),
            producers,
            leader_high_watermark: Cell::default(),
            abort_page: PageCache::default(),
            loss: Cell::new(found.loss),
            uploaded_end: Cell::default(),
            lacks_producers: Cell::new(found.lacks_producers),
            opened_clean: found.clean,
            checkpoint_epoch: found.checkpoint_epoch,
        });
        parts.reader.record_skipped(found.skipped);
        let observer: Weak<Parts<I>> = Rc::downgrade(&parts);
        parts.writer.observe_write_backs(observer);
        Ok(Log(parts))
    }

    /// Whether the log ends where an orderly close recorded that it does. A log that is quick to read is closed without that record.
    pub fn opened_clean(&self) -> bool {
        self.0.opened_clean
    }

    pub fn config(&self) -> LogConfig {
        self.0.state.config.get()
    }

    /// What is already on its way is finished under the old settings.
    pub fn set_config(&self, config: LogConfig) {
        // A truncation recovers the log again, and must keep what its opening has kept.
        let skips_corruption = self.config().skips_corruption;
        self.0.state.config.set(LogConfig {
            skips_corruption,
            ..config
        });
        self.0.writer.settle_durability();
    }

    // Offsets.

    fn progress(&self) -> &Progress {
        &self.0.state.progress
    }

    pub fn log_start(&self) -> Offset {
        self.progress().log_start()
    }

    /// One past the last appended offset.
    pub fn log_end(&self) -> Offset {
        self.progress().log_end()
    }

    /// Everything before it survives the death of the process.
    pub fn kept(&self) -> Offset {
        self.progress().kept()
    }

    /// Everything before it survives a power loss.
    pub fn flushed(&self) -> Offset {
        self.progress().flushed()
    }

    /// Everything before it is in the segment files, durably.
    pub fn synced(&self) -> Offset {
        self.progress().synced()
    }

    pub fn high_watermark(&self) -> Offset {
        self.progress().high_watermark()
    }

    /// Everything before `offset` was committed under an earlier process.
    pub fn raise_high_watermark(&self, offset: Offset) {
        let offset = offset.clamp(self.high_watermark(), self.log_end());
        self.progress().set_high_watermark(offset);
        self.0.state.owner.range_changed();
    }

    /// Lets the owner recompute the high watermark, for example after a follower's acknowledgement.
    pub fn tell_owner(&self) {
        self.0.state.tell_owner();
    }

    // Durability.

    /// Whether everything before `end` has reached `level`.
    pub fn has_reached(&self, end: Offset, level: Level) -> bool {
        end <= match level {
            Level::Kept => self.kept(),
            Level::Flushed => self.flushed(),
            Level::Visible => self.high_watermark(),
            Level::FlushedAndVisible => self.high_watermark().min(self.flushed()),
        }
    }

    /// Resolves once everything before `end` has reached `level`, or the log is stalled.
    pub async fn wait(&self, end: Offset, level: Level) -> Result<(), WaitError> {
        self.0
            .state
            .wait_until(|| self.has_reached(end, level))
            .await
    }

    /// An error if the log is poisoned, or its supply is as bad as `given_up_at`.
    pub fn may_be_reached(&self, given_up_at: Supply) -> Result<(), WaitError> {
        self.0.state.may_be_reached(given_up_at)
    }

    /// Writes everything appended so far to the segment files, durably.
    pub async fn flush(&self) -> Result<(), LogError> {
        self.0.writer.sync_until(self.log_end()).await
    }

    /// Whether `flush.messages` records are unflushed up to `end`, so that its producer must wait for a flush. Starts that flush.
    pub fn flush_if_due(&self, end: Offset) -> bool {
        let config = self.config();
        let unflushed = u64::try_from(end.0 - self.flushed().0).unwrap_or(0);
        let is_due = unflushed >= config.flush_messages.max(1);
        // Without write caching every write is a flush.
        if is_due && config.write_caching {
            let writer = Rc::clone(&self.0.writer);
            // The producer's own wait sees a failure.
            (self.0.state.io).spawn(async move { drop(writer.sync_until(end).await) });
        }
        is_due
    }

    /// Stores what recovery would otherwise have to read. Does nothing if nothing changed.
    pub async fn checkpoint(&self) -> Result<(), LogError> {
        if self.0.checkpointer.is_current() {
            return Ok(());
        }
        self.store_checkpoint(false).await
    }

    /// As [`Log::checkpoint`], with an interim checkpoint where that suffices. It is much cheaper, and a power loss may undo it.
    pub async fn advance_recovery_point(&self) -> Result<(), LogError> {
        if !self.suffices_interim() {
            return self.checkpoint().await;
        }
        self.0.checkpointer.store_interim(&self.0.producers).await
    }

    /// Whether a coming write-back will store a checkpoint if one is needed.
    pub fn checkpoints_at_write_back(&self) -> bool {
        !self.0.writer.staged().is_empty() && self.suffices_interim()
    }

    fn suffices_interim(&self) -> bool {
        self.0.checkpointer.suffices_interim() && !self.has_full_abort_page()
    }

    /// Only a durable checkpoint moves aborted transactions to their files.
    fn has_full_abort_page(&self) -> bool {
        self.0.producers.borrow().transactions.aborts.len() >= ABORTS_PER_FILE
    }

    pub(super) async fn store_checkpoint(&self, clean: bool) -> Result<(), LogError> {
        if !self.needs_rescan()
            && let Err(error) = Box::pin(self.store_abort_pages()).await
        {
            if self.0.producers.borrow().transactions.aborts.len() > CHECKPOINT_ABORTS_MAX {
                return Err(error.into());
            }
            let directory = self.0.state.directory.display();
            tracing::warn!(%directory, %error, "cannot update the index of aborted transactions; the checkpoint keeps its new entries");
        }
        self.0.checkpointer.store(&self.0.producers, clean).await
    }

    /// Whether another checkpoint is worth its flushes: opening would have to read much, or could not tell where the log starts.
    pub fn wants_checkpoint(&self) -> bool {
        let checkpointer = &self.0.checkpointer;
        checkpointer.is_wanted(self.bytes_since_checkpoint())
            || checkpointer.has_outgrown_durable()
            || self.has_full_abort_page()
    }

    pub fn bytes_since_checkpoint(&self) -> u64 {
        self.0.checkpointer.uncovered_bytes()
    }

    /// A job ends soon after the log was closed or a truncation began.
    pub(super) async fn cleaner_has_stopped(&self) {
        let is_running = &self.0.cleaner.is_running;
        if is_running.get() {
            self.0.state.changed.notify();
            self.0.state.until(|| !is_running.get()).await;
        }
    }

    // Health.

    pub fn is_poisoned(&self) -> bool {
        self.progress().is_poisoned()
    }

    /// Whether the log waits for disk space, memory or file descriptors, and takes nothing until then.
    pub fn is_stalled(&self) -> bool {
        self.progress().supply() == Supply::Stalled
    }

    /// Whether a file operation that the log depends on makes no progress. Must be called at least once a second.
    pub fn is_io_hung(&self, now: Instant) -> bool {
        self.0.writer.is_io_hung(now)
    }

    /// Whether a file operation is pending or queued. If not, [`Log::is_io_hung`] depends on the journal alone.
    pub fn awaits_io(&self) -> bool {
        self.0.writer.awaits_io()
    }

    /// Whether producers keep the disk of the log's shard busy.
    pub fn is_disk_busy(&self) -> bool {
        self.0.state.shared.load.is_busy(self.0.state.io.now())
    }

    /// Which records recovery found missing.
    pub fn loss(&self) -> Option<Loss> {
        self.0.loss.get()
    }

    /// The log counts as complete from now on.
    pub async fn clear_loss(&self) -> Result<(), LogError> {
        if self.loss().is_none() {
            return Ok(());
        }
        // The stored checkpoint may describe the records that were lost.
        self.store_checkpoint(false).await?;
        loss::clear(&self.0.state.io, &self.0.state.directory).await?;
        self.0.loss.set(None);
        Ok(())
    }

    // Leader epochs and producers.

    pub fn latest_epoch(&self) -> Option<LeaderEpoch> {
        self.0.state.epochs.borrow().latest()
    }

    /// The newest epoch in the checkpoint from which the log was opened. It outlasts the deletion of all records.
    pub fn checkpoint_epoch(&self) -> Option<LeaderEpoch> {
        self.0.checkpoint_epoch
    }

    /// Every leader epoch that it knows, oldest first.
    pub fn epochs(&self) -> Vec<EpochStart> {
        self.0.state.epochs.borrow().entries().to_vec()
    }

    /// A leader takes over: `epoch` begins at the log's end, unless it or a later one has begun.
    pub fn begin_epoch(&self, epoch: LeaderEpoch) {
        self.0
            .state
            .epochs
            .borrow_mut()
            .begin(epoch, self.log_end());
    }

    /// The largest known epoch up to `epoch` and its end, for OffsetForLeaderEpoch (KIP-101, KIP-279).
    pub fn offset_for_leader_epoch(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        self.0.state.epochs.borrow().end_of(epoch, self.log_end())
    }

    /// The leader epoch of the record at `offset`, or that it will get.
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.0.state.epochs.borrow().at(offset)
    }

    pub fn knows_producer(&self, id: i64) -> bool {
        self.0.producers.borrow().knows(id)
    }

    /// The idempotent producers that it remembers.
    pub fn producers(&self) -> Vec<ActiveProducer> {
        self.0.producers.borrow().active()
    }

    // Segments.

    pub fn segments(&self) -> usize {
        self.0.state.segments.count()
    }

    pub fn bytes(&self) -> u64 {
        self.0.state.segments.bytes()
    }

    /// About how much is stored from an offset on.
    pub fn bytes_from(&self, offset: Offset) -> u64 {
        self.0.state.segments.bytes_from(offset)
    }

    /// Whether the offset's segment is the next that retention deletes.
    pub fn is_in_oldest_segment(&self, offset: Offset) -> bool {
        let segments = &self.0.state.segments;
        segments.with_live(|live| live.get(1).is_some_and(|second| offset < second.base))
    }

    /// Whether the next segment is expected soon, so that retention should not let the log wait.
    pub fn fills_segments(&self) -> bool {
        self.0.allocator.fills_segments()
    }

    // Reading. `Reader` documents these.

    pub fn begin_bulk_read(&self) -> super::BulkRead<'_> {
        self.0.reader.begin_bulk_read()
    }

    pub async fn read(
        &self,
        from: Offset,
        bytes_max: usize,
        at_least_one: bool,
        bound: Bound,
    ) -> Result<Read, ReadError> {
        let reader = &self.0.reader;
        match reader.read_staged(from, bytes_max, bound) {
            Some(read) => Ok(read),
            // Boxed, so that the callers' futures stay small.
            None => boxed(|| reader.read(from, bytes_max, at_least_one, bound)).await,
        }
    }

    pub async fn offset_for_timestamp(
        &self,
        timestamp: i64,
    ) -> Result<Option<FoundRecord>, ReadError> {
        let reader = &self.0.reader;
        (reader.despite_swaps(|| reader.offset_for_timestamp(timestamp))).await
    }

    pub async fn max_timestamp(&self) -> Result<Option<FoundRecord>, ReadError> {
        let reader = &self.0.reader;
        reader.despite_swaps(|| reader.max_timestamp()).await
    }

    pub async fn max_timestamp_to_log_end(&self) -> Result<Option<FoundRecord>, ReadError> {
        let reader = &self.0.reader;
        (reader.despite_swaps(|| reader.max_timestamp_to_log_end())).await
    }

    pub fn set_name(&self, name: String) {
        self.0.reader.set_name(name);
    }

    pub fn corrupt_ranges(&self) -> Vec<Range<Offset>> {
        self.0.reader.corrupt_ranges()
    }

    pub fn take_corruptions_found(&self) -> u64 {
        self.0.reader.take_corruptions_found()
    }

    pub fn forget_deleted_corruption(&self) {
        self.0.reader.forget_deleted_corruption();
    }

    pub async fn scrub(&self, cursor: &mut ScrubCursor, bytes_max: u64) -> Result<u64, ReadError> {
        self.0.reader.scrub(cursor, bytes_max).await
    }

    pub async fn recheck_corrupt_ranges(&self, bytes_max: u64) -> io::Result<()> {
        self.0.reader.recheck_corrupt_ranges(bytes_max).await
    }
}
