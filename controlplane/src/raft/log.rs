//! A Raft group's log and vote, as openraft calls them.
//!
//! Appends return at once and report through a callback when they are on stable storage; `flusher.rs`
//! groups them into one flush.

use super::flusher::Flusher;
use super::log_files::LogFiles;
use super::log_format::{
    Action, Checkpoint, LogRecord, Payload, StoredId, index_after, load_vote, store_vote,
};
use super::log_space::LogSpace;
use super::log_writer::LogWriter;
use super::reserve::Reserve;
use super::types::{Entry, LogId, TypeConfig, Vote};
use super::wire::WireLogId;
use crate::limits::{BATCH_BYTES_SOFT_MAX, ENTRIES_PER_BATCH_MAX};
use control_api::latency::Latency;
// Not tokio's, which has a task that has done much already wait for its next turn: some of ours wait on a thread.
use futures::channel::oneshot;
use futures::{Stream, TryStreamExt, stream};
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use prometheus::Histogram;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

/// A file of the log. Whole files are deleted once a snapshot covers them.
pub(crate) const FILE_BYTES: usize = 8 << 20;
/// Recent entries kept in memory, which is where followers are served from.
const CACHE_FILES: usize = 8;

/// Cheap to clone; all clones are one log.
#[derive(Clone)]
pub(crate) struct LogStore {
    flusher: Arc<Flusher>,
    log: Arc<Mutex<LogFiles>>,
    /// From a write to its being on stable storage.
    flush_seconds: Option<Histogram>,
    pub(crate) flushes: Latency,
    space: Option<Arc<LogSpace>>,
}

impl LogStore {
    /// Puts right what a loss of power may leave; any other damage is an error.
    pub(crate) fn open(directory: &Path) -> io::Result<Self> {
        LogStore::open_sized(directory, FILE_BYTES)
    }

    /// For a controller with this much memory. A file is read whole when the log is opened, so the files shrink with the cache.
    pub(crate) fn open_within(directory: &Path, memory_bytes: usize) -> io::Result<Self> {
        LogStore::open_sized(directory, FILE_BYTES.min(memory_bytes / 16 / CACHE_FILES))
    }

    /// With files of about so many bytes.
    pub(crate) fn open_sized(directory: &Path, file_bytes: usize) -> io::Result<Self> {
        std::fs::create_dir_all(directory)?;
        let log = LogFiles::open(directory, file_bytes as u64, CACHE_FILES * file_bytes)?;
        let log = Arc::new(Mutex::new(log));
        let source = Arc::clone(&log);
        let mut writer = LogWriter::new(directory, file_bytes as u64);
        let write = move |flush: bool| {
            let work = lock(&source).take_work(flush);
            let end = work.end;
            writer.write(work)?;
            lock(&source).mark_written(end);
            Ok(())
        };
        Ok(LogStore {
            flusher: Arc::new(Flusher::start(write)?),
            log,
            flush_seconds: None,
            flushes: Latency::default(),
            space: None,
        })
    }

    /// Has every flush observed.
    pub(crate) fn timed(mut self, flush_seconds: Histogram) -> Self {
        self.flush_seconds = Some(flush_seconds);
        self
    }

    /// Makes writes use the reserve on a full disk, and then wait for space.
    pub(crate) fn with_reserve(mut self, reserve: &Arc<Reserve>) -> Self {
        self.space = Some(Arc::new(LogSpace::new(Arc::clone(reserve))));
        self
    }

    /// Must precede each record.
    async fn make_room(&self, payload_bytes: usize) -> io::Result<()> {
        let is_backlogged = self.log().is_backlogged();
        if is_backlogged {
            self.flushed().await?;
        }
        let open_file = || self.log().open_file();
        match &self.space {
            Some(space) => space.take(payload_bytes, open_file).await,
            None => Ok(()),
        }
    }

    /// Begins the log of a new disk, which is on stable storage when this returns. The directory must be empty or absent.
    pub(crate) fn format(directory: &Path, disk: &str) -> io::Result<()> {
        LogStore::create(directory, disk, None, None, Vec::new())
    }

    /// Like [`Self::format`], for a log that starts with a vote and with the entries after `purged`.
    pub(super) fn create(
        directory: &Path,
        disk: &str,
        vote: Option<Vote>,
        purged: Option<LogId>,
        entries: Vec<Entry>,
    ) -> io::Result<()> {
        let log = LogStore::open(directory)?;
        {
            let mut log = log.log();
            let disk = Some(disk.to_owned());
            let state = log.state().clone();
            log.add(LogRecord::Checkpoint(Checkpoint { disk, ..state }))?;
            if let Some(vote) = vote {
                log.act(Action::SaveVote(store_vote(&vote)?))?;
            }
            if let Some(purged) = purged {
                log.act(Action::PurgeUpto(store_id(&purged)))?;
            }
            for (id, payload) in entries.into_iter().map(record) {
                log.act(Action::Append(id, payload))?;
            }
        }
        log.flusher.flush()
    }

    /// Whether the log was begun with this disk and has its files still.
    pub(crate) fn is_of(&self, disk: &str) -> bool {
        self.log().state().disk.as_deref() == Some(disk)
    }

    pub(crate) fn is_blank(&self) -> bool {
        self.log().state().last.is_none()
    }

    /// Whether the log lacks what a leader of `term` has seen this node acknowledge.
    pub(crate) fn has_lost(&self, acknowledged: &WireLogId, term: u64) -> bool {
        let log = self.log();
        let state = log.state();
        let obeys = state.vote.is_none_or(|(own, _)| own <= term);
        let ends = [state.last, state.purged].into_iter().flatten();
        let end = ends.map(|(_, index)| index).max();
        obeys && end < Some(acknowledged.index)
    }

    fn log(&self) -> MutexGuard<'_, LogFiles> {
        lock(&self.log)
    }

    /// Calls `done` when everything written so far is on stable storage.
    fn after_flush(&self, done: impl FnOnce(io::Result<()>) + Send + 'static) -> io::Result<()> {
        let began = tokio::time::Instant::now();
        let histogram = self.flush_seconds.clone();
        let flushes = self.flushes.clone();
        self.flusher.request(move |result| {
            flushes.record_since(began);
            if let Some(histogram) = histogram {
                histogram.observe(began.elapsed().as_secs_f64());
            }
            done(result);
        })
    }

    /// Makes one change and waits until it is on stable storage.
    async fn write(&self, action: Action) -> io::Result<()> {
        self.make_room(0).await?;
        self.log().act(action)?;
        self.flushed().await
    }

    async fn flushed(&self) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        // Nobody waits any more when the node is being stopped.
        self.after_flush(|result| drop(sender.send(result)))?;
        receiver.await.map_err(io::Error::other)?
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = bounds(&range);
        let log = self.log();
        log.read(start, end).map(|read| read.map(entry)).collect()
    }

    /// For applying. A controller that catches up must not hold its whole backlog in memory.
    async fn entries_stream<R>(
        &mut self,
        range: R,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = bounds(&range);
        let batches =
            stream::try_unfold((self.clone(), start), move |(mut log, next)| async move {
                if next >= end {
                    return io::Result::Ok(None);
                }
                let entries = log.limited_get_log_entries(next, end).await?;
                let Some(next) = entries.last().map(|last| last.log_id.index + 1) else {
                    return Ok(None);
                };
                let batch = stream::iter(entries.into_iter().map(io::Result::Ok));
                Ok(Some((batch, (log, next))))
            });
        Box::pin(batches.try_flatten())
    }

    /// For followers: as many entries as go into one frame, at least one.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let log = self.log();
        let mut entries = Vec::new();
        let mut bytes = 0;
        for read in log.read(start, end).take(ENTRIES_PER_BATCH_MAX) {
            let (id, payload) = read?;
            bytes += payload.parts().1.len();
            entries.push(entry((id, payload)));
            if bytes >= BATCH_BYTES_SOFT_MAX {
                break;
            }
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.log().state().vote.map(load_vote))
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let log = self.log();
        Ok(LogState {
            last_purged_log_id: log.state().purged.map(load_id),
            last_log_id: log.state().last.map(load_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.write(Action::SaveVote(store_vote(vote)?)).await
    }

    /// Not waited for: a lost one is found again from the leader.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let Some(committed) = committed else {
            return Ok(());
        };
        self.make_room(0).await?;
        self.log().act(Action::Commit(store_id(&committed)))?;
        self.flusher.write_soon()
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.log().state().committed.map(load_id))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        for (id, payload) in entries.into_iter().map(record) {
            self.make_room(payload.parts().1.len()).await?;
            self.log().act(Action::Append(id, payload))?;
        }
        self.after_flush(|result| callback.io_completed(result))
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let next = last.map_or(0, |last| last.index + 1);
        let state = self.log().state().clone();
        let committed = index_after(state.committed);
        if next < committed {
            return Err(io::Error::other(format!(
                "the leader's Raft log conflicts with committed entries: it diverges after {next} entries, but this controller has committed {committed}"
            )));
        }
        if index_after(state.last) <= next {
            return Ok(());
        }
        let kept = self.log().id_before(next)?;
        self.write(Action::TruncateAfter(kept)).await
    }

    async fn purge(&mut self, up_to: LogId) -> io::Result<()> {
        if up_to.index < index_after(self.log().state().purged) {
            return self.flushed().await;
        }
        self.write(Action::PurgeUpto(store_id(&up_to))).await
    }
}

fn lock(log: &Mutex<LogFiles>) -> MutexGuard<'_, LogFiles> {
    // A panic inside the log leaves it in an unknown state: nothing may be acknowledged from it any more.
    log.lock().expect("a log that panicked is not used again")
}

fn record(entry: Entry) -> (StoredId, Payload) {
    (store_id(&entry.log_id), Payload(entry.payload))
}

fn entry((id, payload): (StoredId, Payload)) -> Entry {
    openraft::Entry {
        log_id: load_id(id),
        payload: payload.0,
    }
}

fn store_id(id: &LogId) -> StoredId {
    let wire = WireLogId::from(id);
    (wire.term, wire.index)
}

fn load_id((term, index): StoredId) -> LogId {
    WireLogId { term, index }.into()
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last + 1,
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}
