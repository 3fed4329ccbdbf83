//! Measures and erases the directory of a partition whose log is closed.

use crate::io::{Io, OpenMode};
use crate::log::{ignore_missing, remove_segment_file};
use std::io;
use std::path::Path;

/// The extension of a directory that is being erased. A part of a log could pass for a whole one.
pub(in crate::shard) const ERASING: &str = "erasing";

pub(in crate::shard) async fn measure<I: Io>(io: &I, directory: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for name in io.list(directory).await? {
        bytes += file_bytes(io, &directory.join(name)).await?;
    }
    Ok(bytes)
}

async fn file_bytes<I: Io>(io: &I, path: &Path) -> io::Result<u64> {
    let file = io.open(path, OpenMode::ReadCached).await?;
    io.file_bytes(&file).await
}

pub(in crate::shard) async fn erase<I: Io>(io: &I, directory: &Path) -> io::Result<()> {
    let renamed = directory.with_extension(ERASING);
    remove_files(io, &renamed).await?;
    ignore_missing(io.rename(directory, &renamed).await)?;
    ignore_missing(io.sync_directory(topic_directory(directory)).await)?;
    finish_erasing(io, &renamed).await
}

/// For a directory that has been renamed.
pub(in crate::shard) async fn finish_erasing<I: Io>(io: &I, renamed: &Path) -> io::Result<()> {
    remove_files(io, renamed).await?;
    super::strays::leave_directory(io, topic_directory(renamed)).await
}

async fn remove_files<I: Io>(io: &I, directory: &Path) -> io::Result<()> {
    let names = match io.list(directory).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        names => names?,
    };
    for name in names {
        let path = directory.join(name);
        // The size only paces the removal.
        let bytes = file_bytes(io, &path).await.unwrap_or(0);
        remove_segment_file(io, &path, bytes).await?;
    }
    ignore_missing(io.remove_directory(directory).await)
}

fn topic_directory(partition: &Path) -> &Path {
    (partition.parent()).expect("a partition's directory should be in that of its topic")
}
