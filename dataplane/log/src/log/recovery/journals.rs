//! Reads the journals that an earlier process left in use, from their files and from shared memory.
//!
//! A damaged part is taken from its other copy: the marker and the header from the backup, and entries from shared memory. Without a
//! copy, one flipped bit is corrected, and wider damage is skipped.

use std::io;
use std::path::{Component, Path, PathBuf};

use foldhash::HashMap;

use crate::io::{BLOCK_BYTES, Buffer, FilePosition, Io, OpenMode, Slice};
use crate::log::format::codec::CodecError;
use crate::log::journal::files::{MARKER_BYTES_MAX, backup_path};
use crate::log::journal::format::{
    Backup, Entry, Header, Marker, corrected_slot, entries, salvaged_entries,
};
use crate::log::recovery::patch::Extent;

const SLOTS_PER_READ: usize = 16;
/// A block counts as unreadable after this many I/O errors.
const READ_TRIES: usize = 3;
const EIO: i32 = 5;

/// What one journal holds.
#[derive(Default)]
pub(super) struct Contents {
    /// The batches that no void has cancelled, by the log's directory below the data directory.
    pub(super) logs: Vec<(PathBuf, Vec<Extent>)>,
    /// Why acknowledged entries may be missing.
    pub(super) damage: Option<String>,
}

/// `in_memory`: the journal's buffers from shared memory. An error leaves everything for the next attempt.
pub(super) async fn read<I: Io>(
    io: &I,
    data: &Path,
    marker_path: &Path,
    in_memory: Vec<Slice>,
) -> io::Result<Contents> {
    let unusable = |path: &Path| {
        Ok(Contents {
            logs: Vec::new(),
            damage: Some(format!(
                "{} is missing, corrupt or from another process, and has no backup",
                path.display()
            )),
        })
    };
    let (backup_header, backup) = read_backup(io, &backup_path(marker_path)).await?;
    let expected_bytes = backup.as_ref().map(|it| it.journal_bytes);
    let marker = read_marker(io, marker_path).await?;
    let Some(Marker { salt, journal }) = marker.or(backup.map(|it| it.marker)) else {
        return unusable(marker_path);
    };
    let path = data.join(&journal);
    let mut source = Source::open(io, &path, OpenMode::ReadDirect).await?;
    if source.file.is_none() && journal.is_absolute() {
        require_directory(io, &path).await?;
    }
    let block = source.read(0, BLOCK_BYTES).await?;
    let stored = intact(Header::decode(&block), &path)?.or_else(|| Header::corrected(&block));
    let mut headers = stored.into_iter().chain(backup_header);
    let Some(header) = headers.find(|it| it.salt == salt) else {
        return unusable(&path);
    };
    // Shared memory holds every live slot, so the file is then not needed.
    let first_numbers = in_memory
        .iter()
        .filter_map(|slot| entries(slot, from_start(header)).next());
    let first_numbers = Vec::from_iter(first_numbers.map(|entry| entry.number));
    let is_in_memory = !first_numbers.is_empty();
    source.has_unreadable_block = false;
    let mut found = entries_of(&in_memory, header);
    // The file adds to the memory only from the slot on in which the memory's entries end.
    let last_known = order(&mut found, header).and_then(|end| {
        first_numbers
            .into_iter()
            .filter(|first| *first <= end)
            .max()
    });
    let on_disk = source.slots(header, last_known).await?;
    found.extend(entries_of(&on_disk, header));
    let has_all_slots = match expected_bytes {
        // A longer file was being extended.
        Some(expected) => source.bytes >= expected,
        None => {
            source.bytes > BLOCK_BYTES as u64
                && (source.bytes - BLOCK_BYTES as u64).is_multiple_of(header.slot_bytes as u64)
        }
    };
    // Without a header, only an entry shows that the file was not wiped or replaced.
    let is_ours = match stored {
        Some(stored) => stored.salt == salt,
        None => on_disk
            .iter()
            .any(|slot| entries(slot, from_start(header)).next().is_some()),
    };
    let is_whole = has_all_slots && is_ours && !source.has_unreadable_block;
    let slots = in_memory.iter().chain(&on_disk);
    let (logs, is_complete) = collect(found, slots, header, is_whole || is_in_memory);
    let damage =
        (!is_complete).then(|| format!("{} is missing, corrupt or truncated", path.display()));
    Ok(Contents { logs, damage })
}

async fn read_marker<I: Io>(io: &I, path: &Path) -> io::Result<Option<Marker>> {
    let mut source = Source::open(io, path, OpenMode::Direct).await?;
    // The segments may need the space that it has reserved.
    if let Some(file) = &source.file
        && source.bytes > MARKER_BYTES_MAX as u64
    {
        io.truncate(file, MARKER_BYTES_MAX as u64).await?;
        io.sync(file).await?;
    }
    let bytes = source.read(0, MARKER_BYTES_MAX).await?;
    Ok(intact(Marker::decode(&bytes), path)?.or_else(|| Marker::corrected(&bytes)))
}

async fn read_backup<I: Io>(io: &I, path: &Path) -> io::Result<(Option<Header>, Option<Backup>)> {
    let mut source = Source::open(io, path, OpenMode::ReadDirect).await?;
    if source.file.is_none() {
        return Ok((None, None));
    }
    let bytes = source.read(0, BLOCK_BYTES + MARKER_BYTES_MAX).await?;
    Ok((
        intact(Header::decode(&bytes), path)?,
        intact(Backup::decode(&bytes), path)?,
    ))
}

/// `None` for damage, and an error for a file of a later version.
fn intact<T>(decoded: Result<T, CodecError>, path: &Path) -> io::Result<Option<T>> {
    if let Err(error) = &decoded {
        let error = error.damage_of(path)?;
        tracing::warn!(file = %path.display(), %error, "a journal file is missing or corrupt; recovering from the other copies. Check the disk");
    }
    Ok(decoded.ok())
}

/// The journal's disk may only be unmounted, and a start without it would give the records up for good.
async fn require_directory<I: Io>(io: &I, journal: &Path) -> io::Result<()> {
    let directory = journal.parent().unwrap_or(journal);
    io.list(directory).await.map(drop).map_err(|error| {
        let text = format!(
            "cannot read the journal directory {}: {error}. Mount its disk, or create the directory to give up its records",
            directory.display()
        );
        io::Error::new(error.kind(), text)
    })
}

/// A header with which reclaimed entries are found too.
fn from_start(header: Header) -> Header {
    Header {
        first_entry: 0,
        ..header
    }
}

/// An intact entry, and its slot.
type Found<'a> = (Entry<'a>, &'a Slice);

fn entries_of(slots: &[Slice], header: Header) -> Vec<Found<'_>> {
    let all = slots
        .iter()
        .flat_map(|slot| entries(slot, header).map(move |entry| (entry, slot)));
    all.collect()
}

/// The batches of each log, and whether every entry that may have been durable was found. `is_whole`: no slot is missing.
fn collect<'a>(
    mut found: Vec<Found<'a>>,
    slots: impl Iterator<Item = &'a Slice>,
    header: Header,
    is_whole: bool,
) -> (Vec<(PathBuf, Vec<Extent>)>, bool) {
    let mut torn_from = order(&mut found, header).filter(|_| is_whole);
    if torn_from.is_none() {
        for slot in slots {
            found.extend(salvaged_entries(slot, header).map(|entry| (entry, slot)));
        }
        torn_from = order(&mut found, header).filter(|_| is_whole);
    }

    let mut logs: HashMap<&str, Vec<Extent>> = HashMap::default();
    for (entry, slot) in found {
        if entry.batch.is_empty() {
            logs.remove(entry.place.log);
        // What follows a gap in a torn write was never acknowledged.
        } else if torn_from.is_none_or(|torn| entry.number < torn) {
            logs.entry(entry.place.log).or_default().push(Extent {
                segment: entry.place.segment,
                position: entry.place.position,
                bytes: slot.slice(entry.batch),
                follows_unflushed: entry.place.follows_unflushed,
            });
        }
    }
    let mut logs = Vec::from_iter(logs);
    logs.sort_unstable_by_key(|(log, _)| *log);
    let logs = logs
        .into_iter()
        .map(|(log, extents)| (PathBuf::from(log), extents));
    let is_below = |log: &Path| {
        log.components()
            .all(|part| matches!(part, Component::Normal(_)))
    };
    (
        logs.filter(|(log, _)| is_below(log)).collect(),
        torn_from.is_some(),
    )
}

/// Sorts the entries and removes duplicates. Returns the first missing number, or `None` if that entry is known to have been durable.
fn order(found: &mut Vec<Found<'_>>, header: Header) -> Option<u64> {
    found.sort_by_key(|(entry, _)| entry.number);
    found.dedup_by_key(|(entry, _)| entry.number);
    let numbered = found.iter().zip(header.first_entry..);
    let contiguous = numbered.take_while(|((entry, _), expected)| entry.number == *expected);
    let first_missing = header.first_entry + contiguous.count() as u64;
    let is_complete = found
        .iter()
        .all(|(entry, _)| entry.durable <= first_missing);
    is_complete.then_some(first_missing)
}

/// A file that reads as empty if it is missing, and as zeros where it is unreadable.
struct Source<'a, I: Io> {
    io: &'a I,
    path: &'a Path,
    file: Option<I::File>,
    bytes: u64,
    has_unreadable_block: bool,
}

impl<'a, I: Io> Source<'a, I> {
    async fn open(io: &'a I, path: &'a Path, mode: OpenMode) -> io::Result<Self> {
        let (bytes, file) = match io.open(path, mode).await {
            Ok(file) => (io.file_bytes(&file).await?, Some(file)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => (0, None),
            Err(error) => return Err(error),
        };
        Ok(Source {
            io,
            path,
            file,
            bytes,
            has_unreadable_block: false,
        })
    }

    /// With `first_min`, it skips the rest of a slot whose first block holds an intact earlier entry.
    async fn slots(&mut self, header: Header, first_min: Option<u64>) -> io::Result<Vec<Slice>> {
        let slots_per_read = first_min.map_or(SLOTS_PER_READ, |_| 1);
        let (mut slots, step) = (Vec::new(), slots_per_read * header.slot_bytes);
        for position in (BLOCK_BYTES as u64..self.bytes).step_by(step) {
            if let Some(first_min) = first_min {
                let block = self.read(position, BLOCK_BYTES).await?;
                let first = entries(&block, from_start(header)).next();
                if first.is_some_and(|entry| entry.number < first_min) {
                    continue;
                }
            }
            let mut rest = self.read(position, step).await?;
            let mut number = (position - BLOCK_BYTES as u64) / header.slot_bytes as u64;
            while !rest.is_empty() {
                let mut slot = rest.split_to(header.slot_bytes.min(rest.len()));
                if let Some(corrected) = corrected_slot(&slot, header) {
                    tracing::warn!(file = %self.path.display(), slot = number, "corrected a flipped bit in the journal. Check the disk");
                    slot = to_slice(&corrected)?;
                }
                if first_min.is_none() || entries(&slot, header).next().is_some() {
                    slots.push(slot);
                }
                number += 1;
            }
        }
        Ok(slots)
    }

    /// Fewer bytes at the end of the file.
    async fn read(&mut self, position: u64, bytes: usize) -> io::Result<Slice> {
        if let Some(read) = self.try_read(position, bytes).await? {
            return Ok(read);
        }
        let mut content = Vec::new();
        for at in (position..position + bytes as u64).step_by(BLOCK_BYTES) {
            let block = self.try_read(at, BLOCK_BYTES).await?;
            content.extend_from_slice(block.as_deref().unwrap_or(&[0; BLOCK_BYTES]));
            if block.is_none() && !std::mem::replace(&mut self.has_unreadable_block, true) {
                tracing::warn!(file = %self.path.display(), position = at, "skipping unreadable blocks of a journal file. Check the disk");
            }
        }
        to_slice(&content)
    }

    /// `None` if the device keeps failing.
    async fn try_read(&self, position: u64, bytes: usize) -> io::Result<Option<Slice>> {
        let Some(file) = self.file.as_ref().filter(|_| position < self.bytes) else {
            return Ok(Some(Slice::default()));
        };
        for _ in 0..READ_TRIES {
            let buffer = Buffer::allocate(bytes).ok_or(io::ErrorKind::OutOfMemory)?;
            match self
                .io
                .read(file, FilePosition(position), buffer, bytes)
                .await
            {
                (Err(error), _) if error.raw_os_error() == Some(EIO) => {}
                (read, buffer) => return Ok(Some(buffer.slice(0..read?))),
            }
        }
        Ok(None)
    }
}

fn to_slice(bytes: &[u8]) -> io::Result<Slice> {
    let mut buffer = Buffer::allocate(bytes.len()).ok_or(io::ErrorKind::OutOfMemory)?;
    buffer.extend_from_slice(bytes);
    Ok(buffer.slice(0..bytes.len()))
}
