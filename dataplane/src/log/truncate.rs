//! Cuts a log's end off, where a follower's log departed from its leader's (KIP-101).
//!
//! ```text
//! wait until nothing is on its way to the files
//! checkpoint beyond the cut?  one that says the log start alone takes its place: what follows is checked anew
//! files from the newest on:   index, segment, each gone for good before the next
//! the segment that is cut:    index gone for good, then the file cut and flushed
//! open again what is left:    segments, tail, producers, epochs, as after a crash
//! ```
//! A step that is refused for want of room, memory or descriptors is done again until it goes well. After a crash at any step the log is
//! what it was before up to some batch at or behind the cut. The follower, which asks its leader again, then cuts the rest.

use std::future::Future;
use std::io;
use std::rc::Rc;

use super::checkpoint::Checkpoint;
use super::flush::CHECKPOINT_FILE;
use super::recovery::{self, Recovered};
use super::segment::{Segment, ignore_missing};
use super::shortage::never_passes;
use super::tail::Tail;
use super::types::Offset;
use super::{Log, LogError, ReadError};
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

    /// Removes every batch, and begins anew at `at`, behind the log's end: what lies between is deleted where it came from. After a crash
    /// at any step the log is what it was up to some batch, or empty, there or here.
    pub async fn begin_at(&self, at: Offset) -> Result<Offset, LogError> {
        self.truncate(self.log_start()).await?;
        self.alone(self.begin_quiet(at)).await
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
            self.poison("cutting the log", error);
        }
        self.0.owner.hindered();
        self.0.changed.notify();
        changed
    }

    /// What is left is one segment without batches, which recovery removes because it ends before the log starts.
    async fn begin_quiet(&self, at: Offset) -> Result<Offset, LogError> {
        self.quiet().await;
        let _pass = self.0.replacing.enter().await;
        self.poisoned()?;
        let start = Checkpoint::of_start(at, at);
        let store = async || self.replace_checkpoint(&start).await;
        self.despite_shortage(store).await?;
        let remove = async || self.remove_behind(None).await;
        self.despite_shortage(remove).await?;
        self.despite_shortage(async || self.open_again().await)
            .await?;
        Ok(self.log_end())
    }

    async fn truncate_quiet(&self, to: Offset) -> Result<Offset, LogError> {
        self.flush().await?;
        self.quiet().await;
        let _pass = self.0.replacing.enter().await;
        self.poisoned()?;
        let to = to.max(self.log_start());
        let locate = async || self.locate(to).await.map_err(unreadable);
        let place = self.despite_shortage(locate).await?;
        let (segment, position) = (place.segment, place.position);
        if self.0.checkpointed.get().1 > to {
            let forget = async || self.forget_all_but_the_start().await;
            self.despite_shortage(forget).await?;
        }
        let remove = async || self.remove_behind(Some(&segment)).await;
        self.despite_shortage(remove).await?;
        let cut = async || self.cut_segment(&segment, position).await;
        self.despite_shortage(cut).await?;
        self.despite_shortage(async || self.open_again().await)
            .await?;
        Ok(self.log_end())
    }

    /// A checkpoint of what comes after the cut would be believed once the log is that long again.
    async fn forget_all_but_the_start(&self) -> io::Result<()> {
        let first = self.0.segments.borrow().front().map(|first| first.base);
        let start = Checkpoint::of_start(self.log_start(), first.unwrap_or_default());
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
        let behind = segments.iter().rev();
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
        let recovered = recovery::recover(&log.io, &log.directory, log.config.get()).await?;
        let Recovered {
            log_start,
            log_end,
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
