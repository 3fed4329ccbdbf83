//! One segment file: batches back to back from a base offset on, and its sparse index. What is written of it is `active.rs`'s.
//!
//! The partition's log owns its segments and is alone in using them. The file's name is the base offset in twenty digits, so names
//! sort as offsets do. What follows the last batch in the file is zeros (`space.rs`), and behind those may lie what this log has
//! deleted (`allocator.rs`); never bytes of another log.

use std::cell::{Cell, RefCell};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use crate::io::{Io, OpenMode};
use crate::log::format::checkpoint::SegmentSummary;
use crate::log::format::index::Index;
use crate::log::limits::{FREED_BYTES_AT_ONCE, INDEX_FILE_BYTES_MAX};
use crate::log::memory::chunks::{ChunkCache, ChunkKey};
use crate::log::segments::cleaned::CleanedName;
use crate::log::segments::split_headers::SplitHeaders;
use crate::log::types::{Boundary, LogConfig, Offset};

/// What a segment knows of time besides its records.
#[derive(Clone, Copy, Debug, Default)]
struct SegmentClock {
    /// When this process began or found the segment.
    created_ms: i64,
    /// By how much `segment.ms` is shorter for this segment (`segment.jitter.ms`).
    jitter_ms: i64,
    /// When the file was changed last, once it was asked for that or this process appended.
    changed_ms: Option<i64>,
}

#[repr(C)]
pub(crate) struct Segment<I: Io> {
    pub(crate) base: Offset,
    /// Bytes of batches, appended ones included.
    pub(crate) bytes: Cell<u64>,
    /// One past the last offset.
    pub(crate) next: Cell<Offset>,
    pub(crate) max_timestamp: Cell<(i64, Offset)>,
    /// The largest timestamp of the first batch, from which `segment.ms` counts.
    pub(crate) first_timestamp: Cell<Option<i64>>,
    clock: Cell<SegmentClock>,
    /// Loaded while the segment is active or warm.
    pub(crate) index: RefCell<Option<Index>>,
    /// Known where this process has appended every batch.
    pub(crate) split_headers: RefCell<SplitHeaders>,

    // An append to the journal uses none of the following.
    /// How often the cleaner has rewritten its offsets. Only generation 0 is appended to.
    pub(crate) generation: u64,
    path: PathBuf,
    /// Up to where the stored index reaches.
    pub(crate) index_stored_bytes: Cell<u64>,
    /// Bytes that the file had when the log was opened. The tail's copy of the last block of them was read from disk.
    pub(crate) recovered_bytes: Cell<u64>,
    /// The file was repaired, so what the tail has of it may be out of date.
    pub(crate) bypasses_tail: Cell<bool>,
    /// For reading; open while the segment is warm.
    reader: RefCell<Option<I::File>>,
    /// What the file's chunks are known by, from the first one on.
    chunk_key: Cell<Option<u64>>,
    /// Closed, cut to its batches, and its index stored: nothing is written any more.
    pub(crate) sealed: Cell<bool>,
}

impl<I: Io> Segment<I> {
    pub(crate) const HOT_BYTES: usize = std::mem::offset_of!(Self, generation);

    /// A segment without batches and without a file.
    pub(crate) fn new(directory: &Path, base: Offset) -> Segment<I> {
        Segment {
            base,
            generation: 0,
            path: segment_path(directory, base),
            bytes: Cell::new(0),
            next: Cell::new(base),
            max_timestamp: Cell::new((crate::log::format::index::NO_TIMESTAMP, base)),
            first_timestamp: Cell::new(None),
            clock: Cell::default(),
            index: RefCell::new(Some(Index::new(base))),
            index_stored_bytes: Cell::new(0),
            split_headers: RefCell::new(SplitHeaders::NONE_YET),
            recovered_bytes: Cell::new(0),
            bypasses_tail: Cell::new(false),
            reader: RefCell::new(None),
            chunk_key: Cell::new(None),
            sealed: Cell::new(false),
        }
    }

    /// A closed segment that a checkpoint or a stored index vouches for.
    pub(crate) fn closed(directory: &Path, summary: &SegmentSummary) -> Segment<I> {
        let segment = Segment::new(directory, summary.base);
        segment.bytes.set(summary.bytes);
        segment.next.set(summary.next);
        segment
            .max_timestamp
            .set((summary.max_timestamp, summary.max_timestamp_offset));
        segment.index_stored_bytes.set(summary.bytes);
        segment.index.replace(None);
        segment.split_headers.replace(SplitHeaders::UNKNOWN);
        segment.sealed.set(true);
        segment
    }

    /// A segment that the cleaner wrote.
    pub(crate) fn cleaned(
        directory: &Path,
        name: CleanedName,
        summary: &SegmentSummary,
    ) -> Segment<I> {
        Segment {
            generation: name.generation,
            path: directory.join(name.file_name()),
            ..Segment::closed(directory, summary)
        }
    }

    /// A segment as a scan found it.
    pub(crate) fn scanned(
        directory: &Path,
        index: Index,
        first_timestamp: Option<i64>,
    ) -> Segment<I> {
        let segment = Segment::new(directory, index.base());
        segment.bytes.set(index.covered_bytes());
        segment.recovered_bytes.set(index.covered_bytes());
        segment.next.set(index.next_offset());
        segment.max_timestamp.set(index.max_timestamp());
        segment.first_timestamp.set(first_timestamp);
        segment.index.replace(Some(index));
        segment.split_headers.replace(SplitHeaders::UNKNOWN);
        segment
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn index_path(&self) -> PathBuf {
        self.path.with_extension("index")
    }

    pub(crate) fn start(&self) -> Boundary {
        Boundary {
            position: 0,
            offset: self.base,
        }
    }

    pub(crate) fn end(&self) -> Boundary {
        Boundary {
            position: self.bytes.get(),
            offset: self.next.get(),
        }
    }

    /// A boundary that is not after the batch with `offset`: the nearest one if the index is loaded.
    pub(crate) fn boundary_before(&self, offset: Offset) -> Boundary {
        let index = self.index.borrow();
        index
            .as_ref()
            .map_or(self.start(), |index| index.boundary_of(offset))
    }

    /// Adds a batch to the end of the active segment.
    pub(crate) fn add_batch(
        &self,
        offsets: Range<Offset>,
        bytes: usize,
        max_timestamp: i64,
        now_ms: i64,
        index_interval_bytes: u32,
    ) {
        let mut index = self.index.borrow_mut();
        let index = index
            .as_mut()
            .expect("the active segment's index is loaded");
        self.split_headers.borrow_mut().note(index.covered_bytes());
        index.append(
            offsets.start,
            offsets.end,
            bytes,
            max_timestamp,
            index_interval_bytes,
        );
        self.bytes.set(self.bytes.get() + bytes as u64);
        self.next.set(offsets.end);
        self.max_timestamp.set(index.max_timestamp());
        self.clock.set(SegmentClock {
            changed_ms: Some(now_ms),
            ..self.clock.get()
        });
        if self.first_timestamp.get().is_none() {
            self.first_timestamp.set(Some(max_timestamp));
        }
    }

    /// Called when it becomes the active segment.
    pub(crate) fn start_clock(&self, io: &I, config: &LogConfig) {
        let jitter_ms_max = config.segment_jitter_ms.min(config.segment_ms);
        let jitter_ms = match u64::try_from(jitter_ms_max) {
            Ok(0) | Err(_) => 0,
            Ok(max) => (io.random_u64() % max) as i64,
        };
        self.clock.set(SegmentClock {
            created_ms: io.wall_clock_ms(),
            jitter_ms,
            ..self.clock.get()
        });
    }

    /// How long it has been the active segment in this process. A step back of the clock counts as time that has passed.
    pub(crate) fn active_ms(&self, now_ms: i64) -> u64 {
        now_ms.abs_diff(self.clock.get().created_ms)
    }

    /// Whether `segment.ms` ends it before a batch of this time. Without record times the clock decides, as in Kafka.
    pub(crate) fn is_past_segment_ms(
        &self,
        segment_ms: i64,
        max_timestamp: i64,
        now_ms: i64,
    ) -> bool {
        let clock = self.clock.get();
        let waited_ms = match self.first_timestamp.get() {
            Some(first) if first >= 0 => max_timestamp.saturating_sub(first),
            _ => now_ms.saturating_sub(clock.created_ms),
        };
        waited_ms > segment_ms.saturating_sub(clock.jitter_ms)
    }

    /// The time of the newest record, or of the file's last change if no record has one.
    pub(crate) fn newest_ms(&self) -> Option<i64> {
        match self.max_timestamp.get() {
            (newest, _) if newest >= 0 => Some(newest),
            _ => self.clock.get().changed_ms,
        }
    }

    /// Asks for the time of the file's last change, if [`Segment::newest_ms`] needs it. After an error the next call asks again.
    pub(crate) async fn load_changed_ms(&self, io: &I) {
        if self.bytes.get() == 0 || self.newest_ms().is_some() {
            return;
        }
        let changed_ms = self.read_changed_ms(io).await;
        let clock = self.clock.get();
        self.clock.set(SegmentClock {
            changed_ms: clock.changed_ms.or(changed_ms),
            ..clock
        });
    }

    pub(crate) async fn read_changed_ms(&self, io: &I) -> Option<i64> {
        let file = io.open(&self.path, OpenMode::ReadCached).await.ok()?;
        io.changed_ms(&file).await.ok()
    }

    pub(crate) fn summary(&self) -> SegmentSummary {
        let (max_timestamp, max_timestamp_offset) = self.max_timestamp.get();
        SegmentSummary {
            base: self.base,
            next: self.next.get(),
            bytes: self.bytes.get(),
            max_timestamp,
            max_timestamp_offset,
        }
    }

    /// The file for reading whole blocks.
    pub(crate) async fn open_reader(&self, io: &I) -> io::Result<I::File> {
        if let Some(file) = self.reader.borrow().as_ref() {
            return Ok(file.clone());
        }
        let file = io.open_closable(&self.path, OpenMode::ReadDirect).await?;
        self.reader.replace(Some(file.clone()));
        Ok(file)
    }

    pub(crate) fn chunk(&self, chunks: &ChunkCache, number: u64) -> ChunkKey {
        let file = self.chunk_key.get().unwrap_or_else(|| chunks.name_file());
        self.chunk_key.set(Some(file));
        ChunkKey { file, number }
    }

    /// Makes the next read open the file again and miss the chunks that were cached so far.
    pub(crate) fn drop_cached_bytes(&self) {
        self.reader.replace(None);
        self.chunk_key.set(None);
    }

    /// The memory that its index takes.
    pub(crate) fn index_bytes(&self) -> usize {
        self.index.borrow().as_ref().map_or(0, Index::memory_bytes)
    }

    /// Lets go of what only readers need.
    pub(crate) fn cool(&self) {
        self.reader.replace(None);
        if self.sealed.get() {
            self.index.replace(None);
        }
    }

    /// Notes that nothing is written any more. From here the index is loaded again when a reader needs it.
    pub(crate) fn seal(&self) {
        self.sealed.set(true);
        self.index.replace(None);
    }

    /// The stored index, if it is whole and covers no more than the file. An error when another program wrote it.
    pub(crate) async fn load_index(&self, io: &I, file_bytes: u64) -> io::Result<Option<Index>> {
        let path = self.index_path();
        let Ok(bytes) = io.read_file(&path, INDEX_FILE_BYTES_MAX).await else {
            return Ok(None);
        };
        match Index::decode(&bytes, self.base) {
            Ok(index) => Ok(Some(index).filter(|index| index.covered_bytes() <= file_bytes)),
            Err(error) => error.damage_of(&path).map(|_| None),
        }
    }

    pub(crate) async fn store_index(&self, io: &I) -> io::Result<()> {
        let (bytes, covered) = match self.index.borrow().as_ref() {
            Some(index) => (index.encode(), index.covered_bytes()),
            None => return Ok(()),
        };
        io.replace_file(&self.index_path(), bytes).await?;
        self.index_stored_bytes.set(covered);
        Ok(())
    }

    /// The first step of deleting it, so that no index outlives its segment.
    pub(crate) async fn remove_index(&self, io: &I) -> io::Result<()> {
        self.cool();
        ignore_missing(io.remove_file(&self.index_path()).await)
    }

    /// The file, if nobody would see what it holds next: no reader knows the segment beside the caller's `handles`, and no backup has a
    /// hard link to it.
    pub(crate) async fn open_if_alone(self: &Rc<Self>, io: &I, handles: usize) -> Option<I::File> {
        if Rc::strong_count(self) > handles {
            return None;
        }
        let file = io.open(&self.path, OpenMode::Direct).await.ok()?;
        (io.links(&file).await.ok()? == 1).then_some(file)
    }
}

/// Removes a file of so many bytes, a long one without keeping other writes waiting for all of it.
pub async fn remove_segment_file<I: Io>(io: &I, path: &Path, bytes: u64) -> io::Result<()> {
    let long = match bytes > FREED_BYTES_AT_ONCE {
        true => io.open(path, OpenMode::Direct).await.ok(),
        false => None,
    };
    ignore_missing(io.remove_file(path).await)?;
    if let Some(file) = long {
        // What is left of it goes when it is closed.
        let _ = free_little_by_little(io, &file, path, bytes).await;
    }
    Ok(())
}

/// Cuts the file that was at `path` to nothing, unless a backup has a hard link to it. No loss of power brings back a part of it, and
/// who still reads it finds its end, and then that it was deleted.
async fn free_little_by_little<I: Io>(
    io: &I,
    file: &I::File,
    path: &Path,
    bytes: u64,
) -> io::Result<()> {
    if io.links(file).await? > 0 {
        return Ok(());
    }
    let directory = path
        .parent()
        .expect("a segment path should have a parent directory");
    io.sync_directory(directory).await?;
    for steps_left in (0..bytes.div_ceil(FREED_BYTES_AT_ONCE)).rev() {
        io.truncate(file, steps_left * FREED_BYTES_AT_ONCE).await?;
    }
    Ok(())
}

pub(crate) fn segment_path(directory: &Path, base: Offset) -> PathBuf {
    directory.join(format!("{:020}.log", base.0))
}

/// The base offset in a segment file's name.
pub(crate) fn base_of(name: &str) -> Option<Offset> {
    let digits = name.strip_suffix(".log")?;
    if digits.len() != 20 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    digits.parse().ok().map(Offset)
}

pub fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_we_would_give_are_segments() {
        let path = segment_path(Path::new("/p"), Offset(42));
        assert_eq!(path, Path::new("/p/00000000000000000042.log"));
        assert_eq!(base_of("00000000000000000042.log"), Some(Offset(42)));
        for name in [
            "42.log",
            "00000000000000000042.index",
            "0000000000000000004x.log",
            "99999999999999999999.log",
            "+0000000000000000042.log",
        ] {
            assert_eq!(base_of(name), None, "{name}");
        }
    }
}
