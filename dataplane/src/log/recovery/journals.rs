//! Reads the journals that an earlier process left in use, from their files and from shared memory.

use std::collections::BTreeMap;
use std::io;
use std::path::{Component, Path, PathBuf};

use crate::io::{BLOCK_BYTES, Buffer, FilePosition, Io, OpenMode, Slice};
use crate::log::journal::files::MARKER_BYTES_MAX;
use crate::log::journal::format::{Entry, Header, Marker, entries};
use crate::log::recovery::patch::Extent;

const SLOTS_PER_READ: usize = 16;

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
    marker: &Path,
    in_memory: Vec<Slice>,
) -> io::Result<Contents> {
    let damaged = |damage: String| {
        Ok(Contents {
            logs: Vec::new(),
            damage: Some(damage),
        })
    };
    let file = io.open(marker, OpenMode::Direct).await?;
    // The segments may need the space that it has reserved.
    if io.file_bytes(&file).await? > MARKER_BYTES_MAX as u64 {
        io.truncate(&file, MARKER_BYTES_MAX as u64).await?;
        io.sync(&file).await?;
    }
    let Marker { salt, journal } =
        match Marker::decode(&read_at(io, &file, 0, MARKER_BYTES_MAX).await?) {
            Ok(marker) => marker,
            Err(error) => {
                return damaged(format!(
                    "{} is corrupt: {}",
                    marker.display(),
                    error.damage_of(marker)?
                ));
            }
        };
    let (is_elsewhere, path) = (journal.is_absolute(), data.join(journal));
    let file = match io.open(&path, OpenMode::ReadDirect).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // Its disk may only be unmounted, and a start without it would give the records up for good.
            if let Some(directory) = path.parent().filter(|_| is_elsewhere)
                && let Err(error) = io.list(directory).await
            {
                let text = format!(
                    "cannot read the journal directory {}: {error}. Mount its disk, or create the directory to give up its records",
                    directory.display()
                );
                return Err(io::Error::new(error.kind(), text));
            }
            return damaged(format!("{} is missing", path.display()));
        }
        file => file?,
    };
    let header = match Header::decode(&read_at(io, &file, 0, BLOCK_BYTES).await?) {
        Ok(header) if header.salt == salt => header,
        Ok(_) => return damaged(format!("{} was written by another process", path.display())),
        Err(error) => {
            return damaged(format!(
                "{} is corrupt: {}",
                path.display(),
                error.damage_of(&path)?
            ));
        }
    };
    let (mut slots, file_bytes) = (in_memory, io.file_bytes(&file).await?);
    let step = SLOTS_PER_READ * header.slot_bytes;
    for position in (BLOCK_BYTES as u64..file_bytes).step_by(step) {
        let mut rest = read_at(io, &file, position, step).await?;
        while !rest.is_empty() {
            slots.push(rest.split_to(header.slot_bytes.min(rest.len())));
        }
    }
    let (logs, is_complete) = collect(&slots, header);
    let is_whole = file_bytes > BLOCK_BYTES as u64
        && (file_bytes - BLOCK_BYTES as u64).is_multiple_of(header.slot_bytes as u64);
    let damage =
        (!is_complete || !is_whole).then(|| format!("{} is corrupt or truncated", path.display()));
    Ok(Contents { logs, damage })
}

/// The batches of each log, and whether every entry that is known to have been durable was found.
fn collect(slots: &[Slice], header: Header) -> (Vec<(PathBuf, Vec<Extent>)>, bool) {
    let all = slots
        .iter()
        .flat_map(|slot| entries(slot, header).map(move |entry| (entry, slot)));
    let mut found: Vec<(Entry<'_>, &Slice)> = all.collect();
    found.sort_by_key(|(entry, _)| entry.number);
    found.dedup_by_key(|(entry, _)| entry.number);
    let numbered = found.iter().zip(header.first_entry..);
    let first_missing = header.first_entry
        + numbered
            .take_while(|((entry, _), due)| entry.number == *due)
            .count() as u64;
    let is_complete = found
        .iter()
        .all(|(entry, _)| entry.durable <= first_missing);

    let mut logs: BTreeMap<&str, Vec<Extent>> = BTreeMap::new();
    for (entry, slot) in found {
        if entry.batch.is_empty() {
            logs.remove(entry.place.log);
        // What follows a gap in a torn write was never acknowledged.
        } else if entry.number < first_missing || !is_complete {
            logs.entry(entry.place.log).or_default().push(Extent {
                segment: entry.place.segment,
                position: entry.place.position,
                bytes: slot.slice(entry.batch),
            });
        }
    }
    let logs = logs
        .into_iter()
        .map(|(log, extents)| (PathBuf::from(log), extents));
    let is_below = |log: &Path| {
        log.components()
            .all(|part| matches!(part, Component::Normal(_)))
    };
    (logs.filter(|(log, _)| is_below(log)).collect(), is_complete)
}

/// Fewer bytes at the end of the file.
async fn read_at<I: Io>(io: &I, file: &I::File, position: u64, bytes: usize) -> io::Result<Slice> {
    let buffer = Buffer::allocate(bytes).ok_or(io::ErrorKind::OutOfMemory)?;
    let (read, buffer) = io.read(file, FilePosition(position), buffer, bytes).await;
    Ok(buffer.slice(0..read?))
}
