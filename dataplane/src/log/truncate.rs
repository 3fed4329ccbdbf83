//! Cuts a log's end off, where a follower's log departed from its leader's (KIP-101).
//!
//! ```text
//! wait until nothing is on its way to the files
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

use super::checkpoint::{Checkpoint, RecoveryPoint};
use super::flush::CHECKPOINT_FILE;
use super::gate::Pass;
use super::limits::READ_AT_OPEN_BYTES_MAX;
use super::recovery::{self, Recovered};
use super::segment::{Segment, ignore_missing};
use super::shortage::{is_shortage, never_passes};
use super::tail::Tail;
use super::types::Offset;
use super::{Log, LogError, ReadError, witness};
use crate::io::{Io, OpenMode};

impl<I: Io> Log<I> {
    /// Removes every batch that ends behind `to`; returns where the log ends then: at `to`, or before the batch or the gap that `to` lies in.
    /// Nothing is appended meanwhile. What fails between poisons the log, whose files recovery then finds in order. To be awaited to its end,
    /// as is [`Log::begin_at`]: a log that is half cut takes nothing more.
    pub async fn truncate(&self, to: Offset) -> Result<Offset, LogError> {
        if to >= self.log_end() {
            // Nothing was appended in an epoch that begins here, and the leader may have batches of older ones.
            self.0.epochs.borrow_mut().truncate(self.log_end());
            return Ok(self.log_end());
        }
        self.alone(self.truncate_quiet(to)).await
    }

    /// Removes every batch, and starts the log at `at`, which may lie before its present start or behind its end. After a crash at any
    /// step the log is what it was up to some batch, or empty, there or here.
    pub async fn begin_at(&self, at: Offset) -> Result<Offset, LogError> {
        self.alone(async {
            let _guard = self.exclude_writers().await?;
            self.restart_at(at).await
        })
        .await
    }

    /// Whether batches are being removed from its end.
    pub fn is_being_cut(&self) -> bool {
        self.0.truncating.get()
    }

    /// For who cuts it next, closes it, or removes its files.
    pub async fn cut_has_ended(&self) {
        while self.is_being_cut() {
            let generation = self.0.changed.generation();
            self.0.changed.changed_since(generation).await;
        }
    }

    /// Nothing is appended while the log's files are changed.
    async fn alone(
        &self,
        change: impl Future<Output = Result<Offset, LogError>>,
    ) -> Result<Offset, LogError> {
        if self.0.closed.get() {
            return Err(LogError::Closed);
        }
        self.0.truncating.set(true);
        let changed = change.await;
        self.forget_truncated_corruption();
        self.0.truncating.set(false);
        self.tell_owner();
        if let Err(LogError::Io(error)) = &changed {
            self.poison("truncate the log", error);
        }
        self.0.owner.hindered();
        self.0.changed.notify();
        changed
    }

    /// Waits until nothing is on its way to the files, and keeps checkpoints and retention out.
    async fn exclude_writers(&self) -> Result<Pass, LogError> {
        self.flush().await?;
        self.quiet().await;
        let guard = self.0.replacing.enter().await;
        self.poisoned()?;
        // Everything is written. After a kill, bytes that the truncation removes must not count as lost.
        self.0.tail.borrow().forget();
        let (io, directory) = (&self.0.io, &self.0.directory);
        let forget = async || {
            let names = io.list(directory).await?;
            witness::remove_except(io, directory, &names, None).await
        };
        self.despite_shortage(forget).await?;
        Ok(guard)
    }

    /// All segments are gone before the new start is stored: recovery would take one behind it for a part of the log.
    async fn restart_at(&self, at: Offset) -> Result<Offset, LogError> {
        let forget = async || self.forget_all_but_the_start().await;
        self.despite_shortage(forget).await?;
        let remove = async || self.remove_behind(None).await;
        self.despite_shortage(remove).await?;
        let start = Checkpoint::of_start(at, at);
        let store = async || self.replace_checkpoint(&start).await;
        self.despite_shortage(store).await?;
        self.despite_shortage(async || self.open_again().await)
            .await?;
        Ok(self.log_end())
    }

    async fn truncate_quiet(&self, to: Offset) -> Result<Offset, LogError> {
        let _guard = self.exclude_writers().await?;
        if to <= self.log_start() {
            return self.restart_at(self.log_start()).await;
        }
        let locate = async || self.first_removed_batch(to).await.map_err(unreadable);
        let (segment, point) = self.despite_shortage(locate).await?;
        if point.offset <= self.log_start() {
            return self.restart_at(self.log_start()).await;
        }
        let index = segment
            .index
            .borrow()
            .as_ref()
            .map(|it| it.prefix(point.position));
        let rewind = async || self.rewind_checkpoint(point).await;
        self.despite_shortage(rewind).await?;
        let remove = async || self.remove_behind(Some(&segment)).await;
        self.despite_shortage(remove).await?;
        let cut = async || self.cut_segment(&segment, point.position).await;
        self.despite_shortage(cut).await?;
        if let Some(index) = index.filter(|it| it.covered_bytes() > READ_AT_OPEN_BYTES_MAX) {
            // Without it recovery walks the whole segment, and finds the same.
            let _ = (self
                .0
                .io
                .replace_file(&segment.index_path(), index.encode()))
            .await;
        }
        self.despite_shortage(async || self.open_again().await)
            .await?;
        Ok(self.log_end())
    }

    /// The place of the batch that holds `to`, with that segment's index loaded.
    async fn first_removed_batch(
        &self,
        to: Offset,
    ) -> Result<(Rc<Segment<I>>, RecoveryPoint), ReadError> {
        let place = self.locate(to).await?;
        let (segment, position) = (place.segment, place.position);
        let point = RecoveryPoint {
            offset: place.offset,
            segment: segment.base,
            position,
        };
        self.load_index(&segment).await?;
        Ok((segment, point))
    }

    /// A checkpoint behind the cut must go: it would be believed once the log is that long again. One before it is replaced only to
    /// spare recovery work, so a full disk does not hold up that truncation.
    async fn rewind_checkpoint(&self, point: RecoveryPoint) -> io::Result<()> {
        let must_go = self.0.checkpointed.get().1 > point.offset;
        if self.config().has_gaps {
            // The offset at which the log will end is unknown.
            return self.forget_all_but_the_start().await;
        }
        if !must_go && !self.wants_checkpoint() {
            return Ok(());
        }
        let checkpoint = self.checkpoint_at(point).await?;
        match self.replace_checkpoint(&checkpoint).await {
            Err(error) if !must_go && is_shortage(&error) => Ok(()),
            stored => stored,
        }
    }

    /// Stores a checkpoint that says only where the log starts.
    async fn forget_all_but_the_start(&self) -> io::Result<()> {
        let log_start = self.log_start();
        let bases: Vec<Offset> = self.0.segments.borrow().iter().map(|it| it.base).collect();
        let first = bases.into_iter().rfind(|base| *base <= log_start);
        let start = Checkpoint::of_start(log_start, first.unwrap_or(log_start));
        self.replace_checkpoint(&start).await
    }

    async fn replace_checkpoint(&self, checkpoint: &Checkpoint) -> io::Result<()> {
        let path = self.0.directory.join(CHECKPOINT_FILE);
        self.0.io.replace_file(&path, checkpoint.encode()).await
    }

    async fn remove_behind(&self, kept: Option<&Rc<Segment<I>>>) -> io::Result<()> {
        let io = &self.0.io;
        self.0.active().file.replace(None);
        let segments = self.0.segments.borrow().clone();
        let deleted = self.0.doomed.borrow().clone();
        let behind = deleted.iter().chain(&segments).rev();
        let is_kept = |segment: &Rc<Segment<I>>| kept.is_some_and(|kept| Rc::ptr_eq(segment, kept));
        for segment in behind.take_while(|segment| !is_kept(segment)) {
            ignore_missing(io.remove_file(&segment.index_path()).await)?;
            ignore_missing(io.remove_file(segment.path()).await)?;
            io.sync_directory(&self.0.directory).await?;
        }
        Ok(())
    }

    async fn cut_segment(&self, segment: &Segment<I>, position: u64) -> io::Result<()> {
        let io = &self.0.io;
        ignore_missing(io.remove_file(&segment.index_path()).await)?;
        io.sync_directory(&self.0.directory).await?;
        let file = match io.open(segment.path(), OpenMode::Direct).await {
            // Its first write never began.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            file => file?,
        };
        io.truncate(&file, position).await?;
        io.sync(&file).await.map_err(never_passes)
    }

    async fn open_again(&self) -> io::Result<()> {
        let log = &*self.0;
        self.forget_recycled().await;
        let mut config = log.config.get();
        config.flushed_before = Offset(0);
        let recovered = recovery::recover(&log.io, &log.directory, config).await?;
        let Recovered {
            log_start,
            log_end,
            loss,
            segments,
            active,
            epochs,
            producers,
            partial,
            checkpointed,
            bytes_since_checkpoint,
            ..
        } = recovered;
        log.segments.replace(segments);
        log.active.replace(active);
        log.tail
            .replace(Tail::new(partial, log.shared.name_of(&log.directory)));
        log.spare.borrow_mut().clear();
        log.producers.replace(producers);
        log.epochs.replace(epochs);
        log.read_ends.take();
        log.warm.take();
        log.unsealed.take();
        log.doomed.take();
        log.loss.set(loss);
        log.dirty.take();
        log.checkpointed.set(checkpointed);
        log.bytes_since_checkpoint.set(bytes_since_checkpoint);
        log.progress.cut_to(log_start, log_end);
        log.start_clock(&log.active().segment);
        Ok(())
    }
}

fn unreadable(error: ReadError) -> io::Error {
    match error {
        ReadError::Io(error) => error,
        other => io::Error::new(io::ErrorKind::InvalidData, other),
    }
}
