//! What a tail buffer's notes say of it, so that a process that is killed loses nothing that it had taken: where its bytes belong.
//!
//! ```text
//! word   0            1               2 .. 40                   40 ..
//!        mark         segment         the log's directory,      of the run that begins at each block of the buffer:
//!        (CRC of      (its base       as bytes behind           position in the segment | bytes written u32, bytes u32
//!        1 .. 40)     offset)         their length
//! ```
//! Everything is stored before the word that makes it count: a run's positions before its length, a batch before the length that takes it in,
//! and what a buffer is before its mark. A buffer that is taken for anything has no mark. `shared_memory.rs` reads this.
//!
//! A buffer of the journal is named after the journal's marker file and has no runs, because its entries check themselves.

use std::path::{Component, Path, PathBuf};
use std::sync::atomic::Ordering;

use crate::io::BLOCK_BYTES;
use crate::log::types::{Note, Offset};

const SEGMENT: usize = 1;
const NAME: usize = 2;
const RUNS: usize = 40;
const NAME_BYTES_MAX: usize = (RUNS - NAME - 1) * 8;

/// So that no mark is 0.
const MARKED: u64 = 1 << 32;

/// How many words a buffer's notes take.
pub const fn words_of(buffer_bytes: usize) -> usize {
    RUNS + 2 * (buffer_bytes / BLOCK_BYTES)
}

/// A log's directory as notes have it.
pub(crate) struct LogName([u64; RUNS - NAME]);

impl LogName {
    /// `None` where it is not below `data`, or too long.
    pub(crate) fn new(data: &Path, directory: &Path) -> Option<LogName> {
        let name = directory.strip_prefix(data).ok()?.to_str()?;
        if name.is_empty() || name.len() > NAME_BYTES_MAX {
            return None;
        }
        let mut words = [0; RUNS - NAME];
        words[0] = name.len() as u64;
        for (word, bytes) in words[1..].iter_mut().zip(name.as_bytes().chunks(8)) {
            let mut whole = [0; 8];
            whole[..bytes.len()].copy_from_slice(bytes);
            *word = u64::from_le_bytes(whole);
        }
        Some(LogName(words))
    }

    /// A buffer holds bytes of this log's segment from here on.
    pub(crate) fn begin_buffer(&self, notes: &[Note], segment: Offset) {
        notes[SEGMENT].store(segment.0 as u64, Ordering::Relaxed);
        for (note, word) in notes[NAME..RUNS].iter().zip(self.0) {
            note.store(word, Ordering::Relaxed);
        }
        notes[RUNS..]
            .iter()
            .for_each(|note| note.store(0, Ordering::Relaxed));
        notes[0].store(mark(notes), Ordering::Release);
    }
}

fn mark(notes: &[Note]) -> u64 {
    let words = notes[SEGMENT..RUNS].iter();
    let crc = words.fold(0, |crc, word| {
        crc32c::crc32c_append(crc, &word.load(Ordering::Relaxed).to_le_bytes())
    });
    MARKED | u64::from(crc)
}

/// The place of a run's notes that begins at this byte of its buffer.
fn place(start: usize) -> usize {
    RUNS + 2 * (start / BLOCK_BYTES)
}

/// A run begins with bytes of the block before it, which are written or noted there.
pub(crate) fn begin_run(notes: &[Note], start: usize, position: u64, carried: usize) {
    notes[place(start)].store(position, Ordering::Relaxed);
    let lengths = (carried as u64) << 32 | carried as u64;
    notes[place(start) + 1].store(lengths, Ordering::Release);
}

/// So many bytes of the run are whole.
#[inline]
pub(crate) fn grown(notes: &[Note], start: usize, bytes: usize) {
    let lengths = &notes[place(start) + 1];
    let written = lengths.load(Ordering::Relaxed) & !u64::from(u32::MAX);
    lengths.store(written | bytes as u64, Ordering::Release);
}

/// So many bytes of the run are in the file.
pub(crate) fn written(notes: &[Note], start: usize, written: usize) {
    let lengths = &notes[place(start) + 1];
    let bytes = lengths.load(Ordering::Relaxed) & u64::from(u32::MAX);
    lengths.store((written as u64) << 32 | bytes, Ordering::Release);
}

/// Whether the file has all of the run.
pub(crate) fn is_written(notes: &[Note], start: usize) -> bool {
    let lengths = notes[place(start) + 1].load(Ordering::Relaxed);
    lengths >> 32 == lengths & u64::from(u32::MAX)
}

/// Nobody wants what the buffer holds.
pub(crate) fn forget(notes: &[Note]) {
    notes[0].store(0, Ordering::Release);
}

/// Bytes in a buffer that may be missing in their file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Unwritten {
    /// Of the log, below the data directory.
    pub(crate) directory: PathBuf,
    pub(crate) segment: Offset,
    /// Of the run, in the segment.
    pub(crate) position: u64,
    pub(crate) bytes: usize,
    pub(crate) written: usize,
    /// Of the run, in the buffer.
    pub(crate) start: usize,
}

/// What a buffer's notes say is unwritten. Nothing if they are not whole.
pub(crate) fn unwritten(notes: &[Note], buffer_bytes: usize) -> Vec<Unwritten> {
    runs(notes, buffer_bytes, |written, bytes| written < bytes)
}

/// The runs that the file has in full.
pub(crate) fn fully_written(notes: &[Note], buffer_bytes: usize) -> Vec<Unwritten> {
    runs(notes, buffer_bytes, |written, bytes| {
        written == bytes && bytes > 0
    })
}

fn runs(
    notes: &[Note],
    buffer_bytes: usize,
    is_wanted: fn(usize, usize) -> bool,
) -> Vec<Unwritten> {
    let word = |place: usize| notes[place].load(Ordering::Relaxed);
    let Some(directory) = owner(notes) else {
        return Vec::new();
    };
    let runs = (0..buffer_bytes).step_by(BLOCK_BYTES).filter_map(|start| {
        let (position, lengths) = (word(place(start)), word(place(start) + 1));
        let (bytes, written) = (lengths as u32 as usize, (lengths >> 32) as usize);
        let fits = is_wanted(written, bytes) && bytes <= buffer_bytes - start;
        let is_block = position.is_multiple_of(BLOCK_BYTES as u64);
        (fits && is_block).then(|| Unwritten {
            directory: directory.clone(),
            segment: Offset(word(SEGMENT) as i64),
            position,
            bytes,
            written,
            start,
        })
    });
    runs.collect()
}

/// The name of the log or journal that a buffer belongs to, if its notes are intact.
pub(crate) fn owner(notes: &[Note]) -> Option<PathBuf> {
    if notes[0].load(Ordering::Relaxed) != mark(notes) {
        return None;
    }
    let bytes = notes[NAME + 1..RUNS].iter();
    let mut bytes: Vec<u8> = bytes
        .flat_map(|word| word.load(Ordering::Relaxed).to_le_bytes())
        .collect();
    bytes.truncate(usize::try_from(notes[NAME].load(Ordering::Relaxed)).ok()?);
    let directory = PathBuf::from(String::from_utf8(bytes).ok()?);
    let is_below = |part: Component<'_>| matches!(part, Component::Normal(_));
    directory.components().all(is_below).then_some(directory)
}
