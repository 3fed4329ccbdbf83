//! A Raft log in memory: its state, where each entry is, the newest entries, and the bytes that are
//! not written yet. `log_writer.rs` writes those on another thread.

use super::log_format::{
    Action, Checkpoint, LogRecord, LogTypes, Payload, StoredId, damaged, index_after,
};
use super::log_space::OpenFile;
use super::log_writer::{Piece, Work};
use super::repair;
use codeq::{Decode, Encode};
use raft_log::ChunkId;
use raft_log::chunked_wal::{ChunkedWal, Config, WalLock};
use std::collections::VecDeque;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The memory of a cached entry beside its bytes.
const CACHED_OVERHEAD_BYTES: usize = 256;

pub(super) struct LogFiles {
    config: Config,
    /// The record that reaches this size is a file's last.
    file_bytes: u64,
    state: Checkpoint,
    /// Oldest first. Records are added to the last.
    files: VecDeque<LogFile>,
    entries: Entries,
    /// The position after the last record.
    end: u64,
    unwritten: Vec<Piece>,
    /// Files to delete after the next flush, which has the purge that covers them.
    purged_files: Vec<PathBuf>,
    _lock: WalLock,
}

struct LogFile {
    start: u64,
    file: Arc<File>,
    /// The log's last entry when the file began.
    last_before: Option<StoredId>,
}

impl LogFiles {
    /// Puts right what a loss of power may leave; any other damage is an error.
    pub(super) fn open(directory: &Path, file_bytes: u64, cache_bytes: usize) -> io::Result<Self> {
        let config = Config::new(directory.display());
        let lock = ChunkedWal::<LogTypes>::acquire_lock(&config)?;
        repair::mend::<LogTypes>(&config)?;
        let found = repair::files(&config)?;
        let mut log = LogFiles {
            config,
            file_bytes,
            state: Checkpoint::default(),
            files: VecDeque::new(),
            entries: Entries::new(cache_bytes),
            end: 0,
            unwritten: Vec::new(),
            purged_files: Vec::new(),
            _lock: lock,
        };
        let mut last_bytes = Vec::new();
        for file in &found {
            last_bytes = fs::read(&file.path)?;
            log.replay(&file.path, file.start, &last_bytes)?;
        }
        let first = index_after(log.state.purged);
        if log.state.last > log.state.purged && log.entries.first_index() != Some(first) {
            return Err(damaged(format!(
                "the Raft log in {} is missing entry {first}, which was not purged",
                directory.display()
            )));
        }
        if let Some(last) = log.files.back() {
            // A killed process leaves records that are not flushed, and Raft takes all for flushed.
            // After a failed flush Linux keeps their pages as clean, so only a new write stores them.
            last.file.write_all_at(&last_bytes, 0)?;
            last.file.sync_data()?;
            log.config.sync_dir()?;
        } else {
            log.begin_file()?;
        }
        log.release_purged_files();
        Ok(log)
    }

    pub(super) fn state(&self) -> &Checkpoint {
        &self.state
    }

    pub(super) fn act(&mut self, action: Action) -> io::Result<()> {
        self.add(LogRecord::Action(action))
    }

    pub(super) fn add(&mut self, record: LogRecord) -> io::Result<()> {
        self.append(record)?;
        if self.end - self.last_file().start >= self.file_bytes {
            self.begin_file()?;
        }
        self.release_purged_files();
        Ok(())
    }

    /// The entries with indexes in `start..end` that the log has.
    pub(super) fn read(
        &self,
        start: u64,
        end: u64,
    ) -> impl Iterator<Item = io::Result<(StoredId, Payload)>> {
        self.entries.range(start, end).map(|(place, cached)| {
            let payload = cached.map_or_else(|| self.load(place), |it| Ok(it.clone()))?;
            Ok((place.id, payload))
        })
    }

    /// The id of the entry before `index`, which may be the last purged one.
    pub(super) fn id_before(&self, index: u64) -> io::Result<Option<StoredId>> {
        if index == index_after(self.state.purged) {
            return Ok(self.state.purged);
        }
        let found = self.entries.range(index.saturating_sub(1), index).next();
        let missing = || io::Error::other(format!("the Raft log has no entry before {index}"));
        found.map(|(place, _)| Some(place.id)).ok_or_else(missing)
    }

    pub(super) fn open_file(&self) -> OpenFile {
        let start = self.last_file().start;
        OpenFile {
            path: self.path(start),
            bytes: self.end - start,
            bytes_max: self.file_bytes,
        }
    }

    /// Whether the unwritten records fill the cache.
    pub(super) fn is_backlogged(&self) -> bool {
        self.end - self.entries.written >= self.entries.cache_bytes_max as u64
    }

    pub(super) fn take_work(&mut self, flush: bool) -> Work {
        let mut work = Work {
            pieces: std::mem::take(&mut self.unwritten),
            end: self.end,
            flush,
            deletions: Vec::new(),
        };
        if flush {
            work.deletions.append(&mut self.purged_files);
        }
        work
    }

    /// The records before `end` can now be read from their files.
    pub(super) fn mark_written(&mut self, end: u64) {
        self.entries.written = end;
        self.entries.evict();
    }

    fn replay(&mut self, path: &Path, start: u64, bytes: &[u8]) -> io::Result<()> {
        self.end = start;
        self.push_file(OpenOptions::new().read(true).write(true).open(path)?);
        let mut rest = bytes;
        while !rest.is_empty() {
            let offset = bytes.len() - rest.len();
            let replayed = LogRecord::decode(&mut rest).and_then(|record| {
                self.state.apply(&record)?;
                self.index(record, bytes.len() - rest.len() - offset);
                Ok(())
            });
            replayed.map_err(|error| repair::corrupt(path, offset, &error))?;
            self.mark_written(self.end);
        }
        Ok(())
    }

    fn begin_file(&mut self) -> io::Result<()> {
        self.push_file(File::create_new(self.path(self.end))?);
        self.append(LogRecord::Checkpoint(self.state.clone()))
    }

    fn push_file(&mut self, file: File) {
        self.files.push_back(LogFile {
            start: self.end,
            file: Arc::new(file),
            last_before: self.state.last,
        });
    }

    fn append(&mut self, record: LogRecord) -> io::Result<()> {
        self.state.apply(&record)?;
        let last = self.last_file();
        let continues = |piece: &Piece| Arc::ptr_eq(&piece.file, &last.file);
        if !self.unwritten.last().is_some_and(continues) {
            self.unwritten.push(Piece {
                file: Arc::clone(&last.file),
                offset: self.end - last.start,
                bytes: Vec::new(),
            });
        }
        let piece = self.unwritten.last_mut().expect("it was just added");
        let length = record.encode(&mut piece.bytes)?;
        self.index(record, length);
        Ok(())
    }

    /// Takes in a record at the end of the log, after the state has.
    fn index(&mut self, record: LogRecord, length: usize) {
        if let LogRecord::Action(Action::Append(id, payload)) = record {
            let place = Place {
                id,
                position: self.end,
                length,
            };
            self.entries.push(place, payload);
        } else {
            let first = index_after(self.state.purged);
            self.entries.retain(first, index_after(self.state.last));
        }
        self.end += length as u64;
    }

    fn release_purged_files(&mut self) {
        let purged = self.state.purged;
        let is_covered = |next: &LogFile| purged.is_some() && next.last_before <= purged;
        while self.files.get(1).is_some_and(is_covered) {
            self.purged_files.push(self.path(self.files[0].start));
            self.files.pop_front();
        }
    }

    fn load(&self, place: &Place) -> io::Result<Payload> {
        let after = self.files.partition_point(|it| it.start <= place.position);
        let file = &self.files[after - 1];
        let offset = place.position - file.start;
        let mut bytes = vec![0; place.length];
        file.file.read_exact_at(&mut bytes, offset)?;
        let error = match LogRecord::decode(&bytes[..]) {
            Ok(LogRecord::Action(Action::Append(id, payload))) if id == place.id => {
                return Ok(payload);
            }
            Ok(_) => damaged(format!("the record is not entry {:?}", place.id)),
            Err(error) => error,
        };
        let path = self.path(file.start);
        Err(repair::corrupt(&path, offset as usize, &error))
    }

    fn last_file(&self) -> &LogFile {
        self.files.back().expect("an open log has a file")
    }

    fn path(&self, start: u64) -> PathBuf {
        self.config.chunk_path(ChunkId(start)).into()
    }
}

/// Where an entry's record is.
struct Place {
    id: StoredId,
    position: u64,
    length: usize,
}

impl Place {
    fn cached_bytes(&self) -> usize {
        self.length + CACHED_OVERHEAD_BYTES
    }
}

/// The log's entries, with consecutive indexes.
struct Entries {
    places: VecDeque<Place>,
    /// The payloads of the last places. It has all that are not written.
    cache: VecDeque<Payload>,
    cache_bytes: usize,
    cache_bytes_max: usize,
    /// The position up to which the files have the records.
    written: u64,
}

impl Entries {
    fn new(cache_bytes_max: usize) -> Self {
        Entries {
            places: VecDeque::new(),
            cache: VecDeque::new(),
            cache_bytes: 0,
            cache_bytes_max,
            written: 0,
        }
    }

    fn first_index(&self) -> Option<u64> {
        self.places.front().map(|place| place.id.1)
    }

    fn uncached(&self) -> usize {
        self.places.len() - self.cache.len()
    }

    fn push(&mut self, place: Place, payload: Payload) {
        self.cache_bytes += place.cached_bytes();
        self.places.push_back(place);
        self.cache.push_back(payload);
    }

    /// Keeps the entries with indexes in `start..end`.
    fn retain(&mut self, start: u64, end: u64) {
        while let Some(last) = self.places.back().filter(|place| place.id.1 >= end) {
            if self.cache.pop_back().is_some() {
                self.cache_bytes -= last.cached_bytes();
            }
            self.places.pop_back();
        }
        while self.first_index().is_some_and(|first| first < start) {
            if self.uncached() == 0 {
                self.evict_oldest();
            }
            self.places.pop_front();
        }
    }

    fn evict(&mut self) {
        while self.cache_bytes > self.cache_bytes_max
            && self.places[self.uncached()].position < self.written
        {
            self.evict_oldest();
        }
    }

    fn evict_oldest(&mut self) {
        self.cache_bytes -= self.places[self.uncached()].cached_bytes();
        self.cache.pop_front();
    }

    fn range(&self, start: u64, end: u64) -> impl Iterator<Item = (&Place, Option<&Payload>)> {
        let first = self.first_index().unwrap_or(0);
        let slot = |index: u64| index.saturating_sub(first).min(self.places.len() as u64) as usize;
        (slot(start)..slot(end)).map(|slot| {
            let cached = slot.checked_sub(self.uncached());
            (&self.places[slot], cached.map(|at| &self.cache[at]))
        })
    }
}
