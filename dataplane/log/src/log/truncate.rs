//! Cuts a log's end off, where a follower's log departed from its leader's (KIP-101).
//!
//! ```text
//! wait until nothing is on its way to the files, and void the log's journal entries
//! store the checkpoint that the log will have after the cut (rewind.rs)
//! files from the newest on:   index, segment, each gone for good before the next
//! the segment that is cut:    index replaced, then the file cut and flushed
//! open again what is left:    segments, tail, producers, epochs, as after a crash
//! ```
//! A step that is refused for want of room, memory or descriptors is done again until it goes well. After a crash at any step the log is
//! what it was before up to some batch at or behind the cut. The follower, which asks its leader again, then cuts the rest.

use std::future::Future;
use std::io;
use std::rc::Rc;

use crate::io::{Io, OpenMode};
use crate::log::format::checkpoint::{Checkpoint, RecoveryPoint};
use crate::log::handle::Log;
use crate::log::limits::{CHECKPOINT_ABORTS_MAX, READ_AT_OPEN_BYTES_MAX};
use crate::log::producers::Producers;
use crate::log::recovery::open::recover;
use crate::log::recovery::witness;
use crate::log::segments::segment::{Segment, ignore_missing};
use crate::log::state::{Lifecycle, LogState};
use crate::log::types::{LogError, Offset, ReadError, is_shortage, never_passes};
use crate::task::lock::LockGuard;

/// Removes records from the end of the log, and reloads the other parts.
pub struct Truncation<'a, I: Io> {
    pub(super) log: &'a Log<I>,
    pub(super) state: &'a LogState<I>,
}

impl<I: Io> Log<I> {
    #[inline]
    pub fn truncation(&self) -> Truncation<'_, I> {
        Truncation {
            log: self,
            state: &self.0.state,
        }
    }
}

impl<I: Io> Truncation<'_, I> {
    /// Removes every batch that ends behind `to`; returns where the log ends then: at `to`, before the batch that `to` lies in, or at the log
    /// start if `to` lies in the cleaned part.
    /// Nothing is appended meanwhile. What fails between poisons the log, whose files recovery then finds in order. To be awaited to its end,
    /// as is [`Self::begin_at`]: a log that is half cut takes nothing more.
    pub async fn truncate(self, to: Offset) -> Result<Offset, LogError> {
        if to >= self.log.log_end() {
            // Nothing was appended in an epoch that begins here, and the leader may have batches of older ones.
            self.state.epochs.borrow_mut().truncate(self.log.log_end());
            return Ok(self.log.log_end());
        }
        self.alone(self.truncate_quiet(to)).await
    }

    /// Removes every batch, and starts the log at `at`, which may lie before its present start or behind its end. After a crash at any
    /// step the log is what it was up to some batch, or empty, there or here.
    pub async fn begin_at(self, at: Offset) -> Result<Offset, LogError> {
        self.begin_with_producers(at, &[]).await
    }

    /// As [`Self::begin_at`], with the producer state of `ProducerTable::producer_snapshot`.
    pub async fn begin_with_producers(
        self,
        at: Offset,
        snapshot: &[u8],
    ) -> Result<Offset, LogError> {
        let producers = match snapshot {
            [] => Producers::default(),
            bytes => {
                Checkpoint::decode(bytes)
                    .map_err(io::Error::other)?
                    .producers
            }
        };
        self.alone(async {
            let _guard = self.exclude_writers().await?;
            self.restart_at(at, producers).await
        })
        .await
    }

    /// Whether recovery has skipped a corrupt range, so that the producer state lacks its batches.
    #[inline]
    pub fn needs_rescan(&self) -> bool {
        self.log.0.checkpointer.is_held()
    }

    /// Recovers the log again from its checkpoint, once the skipped ranges are repaired. Nothing is appended meanwhile.
    pub async fn rescan(self) -> Result<Offset, LogError> {
        self.alone(async {
            let _guard = self.exclude_writers().await?;
            self.state.segments.active().file.replace(None);
            let end = self.log.log_end();
            let reopen = async || self.open_again(end).await;
            self.state.despite_shortage(reopen).await?;
            self.check_reaches(end)
        })
        .await
    }

    /// Takes the log offline if recovery has found corruption and ended it before `end`. The next start then reports the loss.
    pub fn check_reaches(&self, end: Offset) -> Result<Offset, LogError> {
        let found = self.log.log_end();
        if found >= end {
            return Ok(found);
        }
        let error = io::Error::other(format!("the records from offset {found} on are corrupt"));
        self.log.0.writer.poison("recover the log", &error);
        Err(error.into())
    }

    /// Whether [`Self::truncate`] at this batch boundary removes every batch.
    pub fn is_emptied_by_truncation(&self, to: Offset) -> bool {
        to <= self.log.log_start() || to < self.log.0.cleaner.planned_end()
    }

    /// Whether batches are being removed from its end.
    pub fn is_being_cut(&self) -> bool {
        self.state.is_truncating()
    }

    /// For who cuts it next, closes it, or removes its files.
    pub async fn cut_has_ended(self) {
        self.state.truncation_ended().await;
    }

    /// Nothing is appended while the log's files are changed.
    async fn alone(
        &self,
        change: impl Future<Output = Result<Offset, LogError>>,
    ) -> Result<Offset, LogError> {
        if self.state.is_closed() {
            return Err(LogError::Closed);
        }
        debug_assert!(!self.state.is_truncating(), "truncations must not overlap");
        self.state.lifecycle.set(Lifecycle::Truncating);
        let changed = change.await;
        self.log.0.reader.forget_truncated_corruption();
        self.state.end_truncation();
        self.log.tell_owner();
        if let Err(LogError::Io(error)) = &changed {
            self.log.0.writer.poison("truncate the log", error);
        }
        self.state.owner.hindered();
        self.state.changed.notify();
        changed
    }

    /// Waits until nothing is on its way to the files, and keeps checkpoints and retention out.
    async fn exclude_writers(&self) -> Result<LockGuard<'_>, LogError> {
        self.log.cleaner().cleaner_has_stopped().await;
        self.log.flush().await?;
        self.log.0.writer.quiesce().await;
        let guard = self.state.file_lock.lock().await;
        self.state.check_not_poisoned()?;
        debug_assert!(
            self.log.synced() == self.log.log_end(),
            "the segments must have everything before the journal forgets it"
        );
        // Everything is synced. After a crash, what the truncation removes must neither come back nor count as lost.
        let cancel = async || self.log.0.writer.cancel_replay().await;
        self.state.despite_shortage(cancel).await?;
        let (io, directory) = (&self.state.io, &self.state.directory);
        let forget = async || {
            let names = io.list(directory).await?;
            self.log.0.checkpointer.remove_interim(&names).await?;
            witness::remove_except(io, directory, &names, None).await
        };
        self.state.despite_shortage(forget).await?;
        Ok(guard)
    }

    /// All segments are gone before the new start is stored: recovery would take one behind it for a part of the log.
    async fn restart_at(&self, at: Offset, producers: Producers) -> Result<Offset, LogError> {
        let forget = async || self.forget_all_but_the_start().await;
        self.state.despite_shortage(forget).await?;
        let remove = async || self.remove_behind(None).await;
        self.state.despite_shortage(remove).await?;
        let start = Checkpoint {
            producers,
            ..Checkpoint::of_start(at, at)
        };
        let store = async || self.log.0.checkpointer.replace(&start).await;
        self.state.despite_shortage(store).await?;
        self.state
            .despite_shortage(async || self.open_again(Offset(0)).await)
            .await?;
        Ok(self.log.log_end())
    }

    /// A transaction whose batches were deleted stays open, and markers that were deleted still fence their producers.
    async fn remove_all(&self) -> Result<Offset, LogError> {
        let producers = (self.log.0.producers.borrow())
            .before(self.log.log_start(), self.log.config().is_tiered);
        self.restart_at(self.log.log_start(), producers).await
    }

    async fn truncate_quiet(&self, to: Offset) -> Result<Offset, LogError> {
        let _guard = self.exclude_writers().await?;
        if to <= self.log.log_start() {
            return self.remove_all().await;
        }
        // The records that the removed ones superseded are gone, so only another replica can supply what is left.
        if to < self.log.0.cleaner.planned_end() {
            let directory = self.state.directory.display();
            tracing::warn!(%directory, %to, "the truncation reaches into compacted records; discarding the log");
            return self.remove_all().await;
        }
        let locate = async || self.first_removed_batch(to).await.map_err(unreadable);
        let (segment, point) = self.state.despite_shortage(locate).await?;
        if point.offset <= self.log.log_start() {
            return self.remove_all().await;
        }
        let index = segment
            .index
            .borrow()
            .as_ref()
            .map(|it| it.prefix(point.position));
        let rewind = async || self.rewind_checkpoint(point).await;
        self.state.despite_shortage(rewind).await?;
        let remove = async || self.remove_behind(Some(&segment)).await;
        self.state.despite_shortage(remove).await?;
        let cut = async || self.cut_segment(&segment, point.position).await;
        self.state.despite_shortage(cut).await?;
        if let Some(index) = index.filter(|it| it.covered_bytes() > READ_AT_OPEN_BYTES_MAX) {
            // Without it recovery walks the whole segment, and finds the same.
            let _ = (self
                .state
                .io
                .replace_file(&segment.index_path(), index.encode()))
            .await;
        }
        self.state
            .despite_shortage(async || self.open_again(point.offset).await)
            .await?;
        Ok(self.log.log_end())
    }

    /// The place of the batch that holds `to`, with that segment's index loaded.
    async fn first_removed_batch(
        &self,
        to: Offset,
    ) -> Result<(Rc<Segment<I>>, RecoveryPoint), ReadError> {
        let place = self.log.0.reader.locate(to).await?;
        let (segment, position) = (place.segment, place.position);
        let point = RecoveryPoint {
            offset: place.offset,
            segment: segment.base,
            position,
        };
        self.log.0.reader.load_index(&segment).await?;
        Ok((segment, point))
    }

    /// A checkpoint behind the cut must go: it would be believed once the log is that long again. One before it is replaced only to
    /// spare recovery work, so a full disk does not hold up that truncation.
    async fn rewind_checkpoint(&self, point: RecoveryPoint) -> io::Result<()> {
        if !(self.log.0.producers.borrow().transactions).can_rewind(point.offset) {
            // Markers below the high watermark go, as after an unclean election. Reopening reads the whole log.
            return self.forget_all_but_the_start().await;
        }
        let must_go = self.log.0.checkpointer.stored_end() > point.offset;
        if !must_go && (!self.log.checkpoints().wants_checkpoint() || self.needs_rescan()) {
            return Ok(());
        }
        // After a recovery without a checkpoint, no aborted transaction is in a file yet.
        if self.needs_rescan()
            || self.log.0.producers.borrow().transactions.aborts.len() > CHECKPOINT_ABORTS_MAX
        {
            return match must_go {
                true => self.forget_all_but_the_start().await,
                false => Ok(()),
            };
        }
        let checkpoint = self.checkpoint_at(point).await?;
        match self.log.0.checkpointer.replace(&checkpoint).await {
            Err(error) if !must_go && is_shortage(&error) => Ok(()),
            stored => stored,
        }
    }

    async fn forget_all_but_the_start(&self) -> io::Result<()> {
        let start = self
            .log
            .0
            .checkpointer
            .of_start(&self.log.0.producers.borrow());
        self.log.0.checkpointer.replace(&start).await
    }

    async fn remove_behind(&self, kept: Option<&Rc<Segment<I>>>) -> io::Result<()> {
        let io = &self.state.io;
        self.state.segments.active().file.replace(None);
        let segments = self.state.segments.snapshot();
        let deleted = self.state.segments.with_expired(Clone::clone);
        let behind = deleted.iter().chain(&segments).rev();
        let is_kept = |segment: &Rc<Segment<I>>| kept.is_some_and(|kept| Rc::ptr_eq(segment, kept));
        for segment in behind.take_while(|segment| !is_kept(segment)) {
            ignore_missing(io.remove_file(&segment.index_path()).await)?;
            ignore_missing(io.remove_file(segment.path()).await)?;
            io.sync_directory(&self.state.directory).await?;
        }
        Ok(())
    }

    async fn cut_segment(&self, segment: &Segment<I>, position: u64) -> io::Result<()> {
        let io = &self.state.io;
        ignore_missing(io.remove_file(&segment.index_path()).await)?;
        io.sync_directory(&self.state.directory).await?;
        let file = match io.open(segment.path(), OpenMode::Direct).await {
            // Its first write never began.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            file => file?,
        };
        io.truncate(&file, position).await?;
        io.sync(&file).await.map_err(never_passes)
    }

    /// The batches before `flushed` are on disk, so recovery takes an invalid one there for corrupt and not for torn.
    async fn open_again(&self, flushed: Offset) -> io::Result<()> {
        let (parts, state) = (&*self.log.0, self.state);
        parts.allocator.forget_recycled().await;
        let mut config = self.log.config();
        config.flushed_before = if config.skips_corruption {
            flushed
        } else {
            Offset(0)
        };
        let removed_end = self.log.cleaner().removed_tombstones_end();
        let found = recover(&state.io, &state.directory, config, None).await?;
        found
            .active
            .segment
            .start_clock(&state.io, &self.log.config());
        state.segments.reset(found.segments, found.active);
        state.epochs.replace(found.epochs);
        state.arrivals.borrow_mut().truncate(found.log_end);
        state.progress.cut_to(found.log_start, found.log_end);
        state.assert_invariants();
        parts.writer.reset(found.partial);
        parts.reader.forget_positions();
        (parts.checkpointer).reset(found.checkpointed, found.bytes_since_checkpoint);
        (parts.checkpointer.unreliable_from).set(found.unreliable_from);
        parts.reader.record_skipped(found.skipped);
        parts.producers.replace(found.producers);
        parts.retry_lookups.clear();
        self.log.abort_index().clear_cache();
        parts.cleaner.state.replace(found.cleaner);
        (self.log.cleaner()).resume_after_reload(removed_end.min(found.log_end));
        parts.loss.set(found.loss);
        self.log
            .tiered_producers()
            .note_recovery(found.lacks_producers);
        state.owner.range_changed();
        Ok(())
    }
}

fn unreadable(error: ReadError) -> io::Error {
    match error {
        ReadError::Io(error) => error,
        other => io::Error::new(io::ErrorKind::InvalidData, other),
    }
}
