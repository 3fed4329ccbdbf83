//! A second copy of the log start, in the name of a file.
//!
//! The checkpoint holds the first copy. The marker stands in when the checkpoint is damaged, so that an empty log keeps its next offset,
//! and when a full disk has no room for a checkpoint: an empty file needs no block.
//!
//! From feature level 10 on, the marker of a log with transactions contains a copy of a checkpoint. The segments cannot tell which
//! transaction markers were deleted, and without a producer's last one a repeated commit marker would commit its next transaction.

use std::io;
use std::path::Path;

use crate::io::Io;
use crate::log::format::checkpoint::Checkpoint;
use crate::log::format::offset_marker::OffsetMarker;
use crate::log::limits::CHECKPOINT_BYTES_MAX;
use crate::log::segments::segment::ignore_missing;
use crate::log::types::{Offset, is_shortage};

pub(crate) fn name(start: Offset) -> String {
    OffsetMarker::START.name(start)
}

/// The log starts that the files of a partition's directory record.
pub(crate) fn offsets(names: &[String]) -> impl Iterator<Item = Offset> {
    OffsetMarker::START.offsets(names)
}

/// The marker is durable once the directory is synced.
pub(crate) async fn create<I: Io>(io: &I, directory: &Path, start: Offset) -> io::Result<()> {
    OffsetMarker::START.set(io, directory, None, start).await
}

/// The checkpoint in the highest marker, unless that is empty or damaged. It may be older than the marker's name.
pub(crate) async fn read_copy<I: Io>(
    io: &I,
    directory: &Path,
    names: &[String],
) -> io::Result<Option<Checkpoint>> {
    let Some(log_start) = offsets(names).max() else {
        return Ok(None);
    };
    let path = directory.join(name(log_start));
    let copy = match io.read_file(&path, CHECKPOINT_BYTES_MAX).await {
        Err(error) if is_shortage(&error) => return Err(error),
        read => read.ok().and_then(|bytes| Checkpoint::decode(&bytes).ok()),
    };
    Ok(copy.map(|copy| Checkpoint { log_start, ..copy }))
}

pub(crate) async fn advance<I: Io>(
    io: &I,
    directory: &Path,
    from: Offset,
    to: Offset,
) -> io::Result<()> {
    if to <= from.max(Offset(0)) {
        return Ok(());
    }
    OffsetMarker::START.set(io, directory, Some(from), to).await
}

/// Leaves one marker, for the start that recovery found. A higher one would delete records if the checkpoint were damaged later.
pub(crate) async fn reset<I: Io>(
    io: &I,
    directory: &Path,
    names: &[String],
    start: Offset,
) -> io::Result<()> {
    // A log opens without its marker if the disk is full; the next checkpoint that moves the start makes one.
    let is_new = start > Offset(0)
        && !names.contains(&name(start))
        && create(io, directory, start).await.is_ok();
    if is_new {
        io.sync_directory(directory).await?;
    }
    let mut must_sync = false;
    for stale in offsets(names).filter(|offset| *offset != start) {
        ignore_missing(io.remove_file(&directory.join(name(stale))).await)?;
        must_sync |= stale > start;
    }
    if must_sync {
        io.sync_directory(directory).await?;
    }
    Ok(())
}
