//! [`Log`]: puts the parts of a log together, and is their interface to the rest of the broker.

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::rc::{Rc, Weak};

use control_api::ids::LeaderEpoch;

use crate::io::{Instant, Io};
use crate::log::append::{AppendState, Appender};
use crate::log::checkpointer::Checkpointer;
use crate::log::checkpoints::Checkpoints;
use crate::log::cleaner::status::CleanerStatus;
use crate::log::epochs::EpochStart;
use crate::log::format::offset_marker::OffsetMarker;
use crate::log::io_watch::IoWatch;
use crate::log::missing_producers::{TieredProducers, TieredProducersState};
use crate::log::producer_budget::ProducerAccount;
use crate::log::producers::Producers;
use crate::log::progress::{LogOwner, Progress, Supply};
use crate::log::read::api::LogReader;
use crate::log::read::reader::Reader;
use crate::log::recovery::loss::{self, Loss};
use crate::log::recovery::open::recover;
use crate::log::retention::{Retention, RetentionState};
use crate::log::retry_lookup::RetryLookups;
use crate::log::segments::allocator::SegmentAllocator;
use crate::log::segments::segment::ignore_missing;
use crate::log::segments::set::SegmentSet;
use crate::log::shared::LogShared;
use crate::log::state::{Lifecycle, LogState};
use crate::log::transactions::abort_index::{AbortIndex, AbortIndexState};
use crate::log::transactions::api::ProducerTable;
use crate::log::types::{Level, LogConfig, LogError, Offset, WaitError};
use crate::log::write::writer::{WriteBackObserver, Writer};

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
    appender: AppendState,
    pub(super) checkpointer: Checkpointer<I>,

    // An append to the journal uses none of the following.
    pub(super) allocator: Rc<SegmentAllocator<I>>,
    pub(super) cleaner: CleanerStatus,
    pub(super) producer_account: ProducerAccount,
    pub(super) retry_lookups: RetryLookups,
    abort_index: AbortIndexState,
    pub(super) loss: Cell<Option<Loss>>,
    retention: RetentionState,
    tiered_producers: TieredProducersState,
    opened_clean: bool,
    pending_compaction: Cell<Option<Offset>>,
    checkpoint_epoch: Option<LeaderEpoch>,
}

impl<I: Io> Parts<I> {
    pub(super) const HOT_BYTES: usize =
        std::mem::offset_of!(Self, checkpointer) + Checkpointer::<I>::HOT_BYTES;
}

impl<I: Io> WriteBackObserver for Parts<I> {
    /// A checkpoint that begins now needs no segment write of its own, unless another batch arrives before its task runs.
    fn write_back_began(self: Rc<Self>) {
        if !self.checkpointer.is_interim_due() || self.state.file_lock.is_locked() {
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
        let found = recover(&io, directory, config, synced.as_ref()).await?;
        let (mut arrivals, covered_end) = found.arrivals.clone();
        arrivals.truncate(covered_end);
        if shared.tracks_arrivals.get() {
            found.estimate_arrivals(&io, &mut arrivals).await;
        }
        // The journal may have failed meanwhile.
        shared.journal.check_open(directory)?;
        found.active.segment.start_clock(&io, &config);
        let state = Rc::new(LogState {
            io,
            shared,
            directory: directory.to_path_buf(),
            arrivals: RefCell::new(arrivals),
            config: Cell::new(config),
            lifecycle: Cell::new(Lifecycle::Open),
            io_watch: IoWatch::reporting_to(Rc::clone(&owner)),
            owner,
            progress: Progress::new(found.log_start, found.log_end, found.high_watermark),
            segments: SegmentSet::new(found.segments, found.active),
            epochs: RefCell::new(found.epochs),
            changed: Default::default(),
            file_lock: Default::default(),
        });
        let allocator = SegmentAllocator::new(Rc::clone(&state));
        let writer = Writer::new(Rc::clone(&state), Rc::clone(&allocator), found.partial);
        let checkpointer = Checkpointer::new(Rc::clone(&state), Rc::clone(&writer));
        checkpointer.reset(found.checkpointed, found.bytes_since_checkpoint);
        checkpointer.unreliable_from.set(found.unreliable_from);
        state.tell_owner();
        state.assert_invariants();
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
            appender: AppendState::default(),
            retry_lookups: RetryLookups::default(),
            abort_index: AbortIndexState::default(),
            loss: Cell::new(found.loss),
            retention: RetentionState::default(),
            tiered_producers: TieredProducersState::default(),
            opened_clean: found.clean,
            pending_compaction: Cell::new(found.pending_compaction),
            checkpoint_epoch: found.checkpoint_epoch,
        });
        parts.reader.record_skipped(found.skipped);
        let observer: Weak<Parts<I>> = Rc::downgrade(&parts);
        parts.writer.observe_write_backs(observer);
        let log = Log(parts);
        log.tiered_producers().note_recovery(found.lacks_producers);
        Ok(log)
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

    // Parts. The cleaner, corruption repair and truncation use the others, and have their
    // accessors beside them.

    #[inline]
    pub fn appender(&self) -> Appender<'_, I> {
        Appender {
            state: &self.0.state,
            reader: &self.0.reader,
            retry_lookups: &self.0.retry_lookups,
            writer: &self.0.writer,
            producers: &self.0.producers,
            checkpointer: &self.0.checkpointer,
            producer_account: &self.0.producer_account,
            own: &self.0.appender,
        }
    }

    #[inline]
    pub fn reader(&self) -> LogReader<'_, I> {
        LogReader {
            reader: &self.0.reader,
        }
    }

    #[inline]
    pub fn checkpoints(&self) -> Checkpoints<'_, I> {
        Checkpoints {
            state: &self.0.state,
            writer: &self.0.writer,
            producers: &self.0.producers,
            checkpointer: &self.0.checkpointer,
            abort_index: self.abort_index(),
        }
    }

    #[inline]
    pub fn abort_index(&self) -> AbortIndex<'_, I> {
        AbortIndex {
            state: &self.0.state,
            producers: &self.0.producers,
            checkpointer: &self.0.checkpointer,
            reader: self.reader(),
            own: &self.0.abort_index,
        }
    }

    #[inline]
    pub fn producer_table(&self) -> ProducerTable<'_, I> {
        ProducerTable {
            state: &self.0.state,
            producers: &self.0.producers,
            checkpointer: &self.0.checkpointer,
            producer_account: &self.0.producer_account,
            cleaner: &self.0.cleaner,
        }
    }

    #[inline]
    pub fn tiered_producers(&self) -> TieredProducers<'_, I> {
        TieredProducers {
            state: &self.0.state,
            producers: &self.0.producers,
            checkpointer: &self.0.checkpointer,
            producer_account: &self.0.producer_account,
            checkpoints: self.checkpoints(),
            own: &self.0.tiered_producers,
        }
    }

    #[inline]
    pub fn retention(&self) -> Retention<'_, I> {
        Retention {
            state: &self.0.state,
            writer: &self.0.writer,
            producers: &self.0.producers,
            checkpointer: &self.0.checkpointer,
            allocator: &self.0.allocator,
            cleaner: &self.0.cleaner,
            checkpoints: self.checkpoints(),
            producer_table: self.producer_table(),
            own: &self.0.retention,
        }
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
        if is_due {
            self.start_flush(end);
        }
        is_due
    }

    /// Makes sure that the records before `end` are flushed without delay.
    pub fn start_flush(&self, end: Offset) {
        // Without write caching every write is a flush.
        if self.config().write_caching {
            let writer = Rc::clone(&self.0.writer);
            // The producer's own wait sees a failure.
            (self.0.state.io).spawn(async move { drop(writer.sync_until(end).await) });
        }
    }

    /// Whether records can reach [`Level::Kept`] before they are flushed.
    pub fn keeps_before_flush(&self) -> bool {
        self.config().write_caching || !self.0.state.shared.is_drained()
    }

    // Health.

    pub fn is_poisoned(&self) -> bool {
        self.progress().is_poisoned()
    }

    /// Whether the log waits for disk space, memory or file descriptors, and takes nothing until then.
    pub fn is_stalled(&self) -> bool {
        self.0.state.is_stalled()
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
        self.checkpoints().store_checkpoint(false).await?;
        loss::clear(&self.0.state.io, &self.0.state.directory).await?;
        self.0.loss.set(None);
        Ok(())
    }

    /// A load from the backup has begun, and has yet to remove the superseded values below this.
    pub fn pending_compaction(&self) -> Option<Offset> {
        self.0.pending_compaction.get()
    }

    /// The change is durable when this returns.
    pub async fn set_pending_compaction(&self, end: Option<Offset>) -> Result<(), LogError> {
        let LogState { io, directory, .. } = &*self.0.state;
        let _guard = self.0.state.file_lock.lock().await;
        let marker = OffsetMarker::PARTLY_LOADED;
        match (self.pending_compaction(), end) {
            (None, None) => return Ok(()),
            _ if self.0.state.is_closed() => return Err(LogError::Closed),
            (old, Some(end)) => {
                let other = old.filter(|it| *it != end);
                marker.set(io, directory, other, end).await?;
            }
            (Some(old), None) => {
                ignore_missing(io.remove_file(&directory.join(marker.name(old))).await)?;
            }
        }
        // The file has this name now, even if the sync fails.
        self.0.pending_compaction.set(end);
        Ok(io.sync_directory(directory).await?)
    }

    // Leader epochs.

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

    /// Sets the name that messages about corruption use.
    pub fn set_name(&self, name: String) {
        self.0.reader.set_name(name);
    }
}
