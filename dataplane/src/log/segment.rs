//! One segment file: batches back to back from a base offset on, and its sparse index. What is written of it is `active.rs`'s.
//!
//! The partition's log owns its segments and is alone in using them. The file's name is the base offset in twenty digits, so names
//! sort as offsets do. What follows the last batch in the file is zeros (`space.rs`), and behind those may lie what this log has
//! deleted (`recycling.rs`); never bytes of another log.

use std::cell::{Cell, RefCell};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use super::ages::SegmentClock;
use super::checkpoint::SegmentSummary;
use super::chunks::{ChunkCache, ChunkKey};
use super::corruption::Boundary;
use super::index::Index;
use super::limits::{FREED_BYTES_AT_ONCE, INDEX_FILE_BYTES_MAX};
use super::spare::SpareSegments;
use super::split_headers::SplitHeaders;
use super::types::Offset;
use crate::io::{Io, OpenMode};

pub(super) struct Segment<I: Io> {
    pub(super) base: Offset,
    path: PathBuf,
    /// Bytes of batches, appended ones included.
    pub(super) bytes: Cell<u64>,
    /// One past the last offset.
    pub(super) next: Cell<Offset>,
    pub(super) max_timestamp: Cell<(i64, Offset)>,
    /// The largest timestamp of the first batch, from which `segment.ms` counts.
    pub(super) first_timestamp: Cell<Option<i64>>,
    pub(super) clock: Cell<SegmentClock>,
    /// Loaded while the segment is active or warm.
    pub(super) index: RefCell<Option<Index>>,
    /// Up to where the stored index reaches.
    pub(super) index_stored_bytes: Cell<u64>,
    /// Known where this process has appended every batch.
    pub(super) split_headers: RefCell<SplitHeaders>,
    /// Bytes that the file had when the log was opened. The tail's copy of the last block of them was read from disk.
    pub(super) recovered_bytes: Cell<u64>,
    /// The file was repaired, so what the tail has of it may be out of date.
    pub(super) bypasses_tail: Cell<bool>,

    /// For reading; open while the segment is warm.
    reader: RefCell<Option<I::File>>,
    /// What the file's chunks are known by, from the first one on.
    chunk_key: Cell<Option<u64>>,
    /// Closed, cut to its batches, and its index stored: nothing is written any more.
    pub(super) sealed: Cell<bool>,
}

impl<I: Io> Segment<I> {
    /// A segment without batches and without a file.
    pub(super) fn new(directory: &Path, base: Offset) -> Segment<I> {
        Segment {
            base,
            path: segment_path(directory, base),
            bytes: Cell::new(0),
            next: Cell::new(base),
            max_timestamp: Cell::new((super::index::NO_TIMESTAMP, base)),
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
    pub(super) fn closed(directory: &Path, summary: &SegmentSummary) -> Segment<I> {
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

    /// A segment as a scan found it.
    pub(super) fn scanned(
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

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn index_path(&self) -> PathBuf {
        self.path.with_extension("index")
    }

    pub(super) fn start(&self) -> Boundary {
        Boundary {
            position: 0,
            offset: self.base,
        }
    }

    pub(super) fn end(&self) -> Boundary {
        Boundary {
            position: self.bytes.get(),
            offset: self.next.get(),
        }
    }

    /// A boundary that is not after the batch with `offset`: the nearest one if the index is loaded.
    pub(super) fn boundary_before(&self, offset: Offset) -> Boundary {
        let index = self.index.borrow();
        index
            .as_ref()
            .map_or(self.start(), |index| index.boundary_of(offset))
    }

    pub(super) fn summary(&self) -> SegmentSummary {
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
    pub(super) async fn open_reader(&self, io: &I) -> io::Result<I::File> {
        if let Some(file) = self.reader.borrow().as_ref() {
            return Ok(file.clone());
        }
        let file = io.open(&self.path, OpenMode::ReadDirect).await?;
        self.reader.replace(Some(file.clone()));
        Ok(file)
    }

    pub(super) fn chunk(&self, chunks: &ChunkCache, number: u64) -> ChunkKey {
        let file = self.chunk_key.get().unwrap_or_else(|| chunks.name_file());
        self.chunk_key.set(Some(file));
        ChunkKey { file, number }
    }

    /// Makes the next read open the file again and miss the chunks that were cached so far.
    pub(super) fn drop_cached_bytes(&self) {
        self.reader.replace(None);
        self.chunk_key.set(None);
    }

    /// Lets go of what only readers need.
    pub(super) fn cool(&self) {
        self.reader.replace(None);
        if self.sealed.get() {
            self.index.replace(None);
        }
    }

    /// Notes that nothing is written any more. From here the index is loaded again when a reader needs it.
    pub(super) fn seal(&self) {
        self.sealed.set(true);
        self.index.replace(None);
    }

    /// The stored index, if it is whole and covers no more than the file. An error when another program wrote it.
    pub(super) async fn load_index(&self, io: &I, file_bytes: u64) -> io::Result<Option<Index>> {
        let path = self.index_path();
        let Ok(bytes) = io.read_file(&path, INDEX_FILE_BYTES_MAX).await else {
            return Ok(None);
        };
        match Index::decode(&bytes, self.base) {
            Ok(index) => Ok(Some(index).filter(|index| index.covered_bytes() <= file_bytes)),
            Err(error) => error.damage_of(&path).map(|_| None),
        }
    }

    pub(super) async fn store_index(&self, io: &I) -> io::Result<()> {
        let (bytes, covered) = match self.index.borrow().as_ref() {
            Some(index) => (index.encode(), index.covered_bytes()),
            None => return Ok(()),
        };
        io.replace_file(&self.index_path(), bytes).await?;
        self.index_stored_bytes.set(covered);
        Ok(())
    }

    /// The first step of deleting it, so that no index outlives its segment.
    pub(super) async fn remove_index(&self, io: &I) -> io::Result<()> {
        self.cool();
        ignore_missing(io.remove_file(&self.index_path()).await)
    }

    /// Removes the files, or leaves the segment's own to be prepared if more are wanted.
    pub(super) async fn free(
        self: &Rc<Self>,
        io: &I,
        spares: &SpareSegments,
        handles: usize,
    ) -> io::Result<()> {
        self.remove_index(io).await?;
        let may_be_offered = spares.wants_more() && self.open_if_alone(io, handles).await.is_some();
        if may_be_offered && spares.offer(io, &self.path).await {
            return Ok(());
        }
        remove_segment_file(io, &self.path, self.bytes.get()).await
    }

    /// The file, if nobody would see what it holds next: no reader knows the segment beside the caller's `handles`, and no backup has a
    /// hard link to it.
    pub(super) async fn open_if_alone(self: &Rc<Self>, io: &I, handles: usize) -> Option<I::File> {
        if Rc::strong_count(self) > handles {
            return None;
        }
        let file = io.open(&self.path, OpenMode::Direct).await.ok()?;
        (io.links(&file).await.ok()? == 1).then_some(file)
    }
}

/// Removes a file of so many bytes, a long one without keeping other writes waiting for all of it.
pub(super) async fn remove_segment_file<I: Io>(io: &I, path: &Path, bytes: u64) -> io::Result<()> {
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

pub(super) fn segment_path(directory: &Path, base: Offset) -> PathBuf {
    directory.join(format!("{:020}.log", base.0))
}

/// The base offset in a segment file's name.
pub(super) fn base_of(name: &str) -> Option<Offset> {
    let digits = name.strip_suffix(".log")?;
    if digits.len() != 20 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    digits.parse().ok().map(Offset)
}

pub(crate) fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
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
