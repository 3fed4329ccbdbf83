//! Writes to the segments what an earlier process had only in its journals or in shared memory, before any log is opened.
//!
//! The bytes go where that process would have put them, so the loader finds the log as if they had always been there, and checks them like
//! any others. A replay may be interrupted and repeated. It does not depend on the number of shards.
//!
//! Shared memory also shows what each log's files held at the very end, which `witness.rs` keeps for the loader.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::mem::take;
use std::path::{Path, PathBuf};

use futures::future::join_all;

use crate::io::{Buffer, FilePosition, Io, OpenMode, WriteDurability};
use crate::log::journal::files::{marker_of, remove_marker};
use crate::log::limits::{REPLAY_FILES_AT_ONCE, REPLAY_GROUPS_AT_ONCE, REPLAY_WINDOW_BYTES};
use crate::log::recovery::directory::read_checkpoint;
use crate::log::recovery::gaps::JOURNAL_GAP_FILE;
use crate::log::recovery::journals;
use crate::log::recovery::loss::Loss;
use crate::log::recovery::patch::{Extent, Patch};
use crate::log::recovery::shared_memory::Remains;
use crate::log::recovery::synced::{SyncedSegment, SyncedSegments};
use crate::log::recovery::witness::{self, Witness, is_segment_lost};
use crate::log::segments::segment::{ignore_missing, segment_path};

/// Below the data directory, this holds a directory for each topic, and that one for each partition.
pub const TOPICS: &str = "topics";

/// Returns how many bytes the segments lacked. An error leaves the rest for the next attempt.
pub async fn replay<I: Io, R: Fn(u64, &mut [u8]) -> io::Result<()>>(
    io: &I,
    data: &Path,
    memories: &[Remains<R>],
) -> io::Result<u64> {
    replay_recording(io, data, memories, &SyncedSegments::default()).await
}

/// As [`replay`], and adds the last segment that it syncs of each log to `synced`.
pub async fn replay_recording<I: Io, R: Fn(u64, &mut [u8]) -> io::Result<()>>(
    io: &I,
    data: &Path,
    memories: &[Remains<R>],
    synced: &SyncedSegments,
) -> io::Result<u64> {
    // Strings compare much faster than paths.
    let mut logs: BTreeMap<OsString, Vec<Extent>> = BTreeMap::new();

    for remains in memories {
        for (run, buffer) in remains.unwritten()? {
            let extent = remains.extent(&run, buffer)?;
            logs.entry(data.join(run.directory).into())
                .or_default()
                .push(extent);
        }
    }
    let names = list(io, data).await?;
    let markers: BTreeSet<_> = names.iter().filter_map(|name| marker_of(name)).collect();
    let mut is_damaged = false;
    for name in &markers {
        let mut in_memory = Vec::new();
        for remains in memories {
            in_memory.extend(remains.journal_slots(name)?);
        }

        let marker = data.join(name);
        let contents = journals::read(io, data, &marker, in_memory).await;
        let contents = contents.map_err(|error| naming(&marker, &error))?;
        for (log, extents) in contents.logs {
            if contents.damage.is_some() {
                let path = data.join(&log).join(JOURNAL_GAP_FILE);
                ignore_missing(io.replace_file(&path, Vec::new()).await)
                    .map_err(|error| naming(&path, &error))?;
            }
            logs.entry(data.join(log).into())
                .or_default()
                .extend(extents);
        }
        if let Some(damage) = contents.damage {
            tracing::error!(
                "cannot replay all of a journal: {damage}. Every replica on this broker is reported as possibly incomplete"
            );
            is_damaged = true;
        }
    }

    let logs = logs
        .into_iter()
        .map(|(path, extents)| (path.into(), extents));
    let bytes = complete_logs(io, logs.collect(), synced).await?;

    if is_damaged {
        mark_all_incomplete(io, data).await?;
    }
    for remains in memories {
        store_witnesses(io, data, remains).await?;
    }
    for name in markers {
        remove_marker(io, data, &data.join(name)).await?;
    }
    Ok(bytes)
}

/// Works on several groups of logs at once, so that one group has the CPU while another waits for the disk.
///
/// One log's error does not stop the others.
async fn complete_logs<I: Io>(
    io: &I,
    mut logs: Vec<(PathBuf, Vec<Extent>)>,
    synced: &SyncedSegments,
) -> io::Result<u64> {
    const GROUP_LOGS: usize = REPLAY_FILES_AT_ONCE / REPLAY_GROUPS_AT_ONCE;
    let groups = RefCell::new(logs.chunks_mut(GROUP_LOGS));
    let next_group = || groups.borrow_mut().next();
    let workers = (0..REPLAY_GROUPS_AT_ONCE).map(async |_| {
        let mut buffers = [const { None }; GROUP_LOGS];
        let mut results = Vec::new();
        while let Some(group) = next_group() {
            results.extend(complete_group(io, group, &mut buffers, synced).await);
        }
        results
    });
    join_all(workers).await.into_iter().flatten().sum()
}

/// Syncs the files after all the writes, so that the file system stores their metadata together. Returns each log's missing bytes.
async fn complete_group<I: Io>(
    io: &I,
    group: &mut [(PathBuf, Vec<Extent>)],
    buffers: &mut [Option<Buffer>],
    synced: &SyncedSegments,
) -> Vec<io::Result<u64>> {
    let writes = (group.iter_mut().zip(buffers))
        .map(|((directory, extents), buffer)| complete_log(io, directory, take(extents), buffer));
    let written = join_all(writes).await;
    let syncs = (written.into_iter().zip(&*group)).map(async |(written, (directory, _))| {
        let named = |error| naming(directory, &error);
        let (bytes, last) = written.map_err(named)?;
        if let Some(last) = last {
            let segment = last.sync(io, directory).await.map_err(named)?;
            synced.insert(directory, segment);
        }
        Ok(bytes)
    });
    join_all(syncs).await
}

/// A segment needs a sync even if nothing was missing: the earlier process may have written it without a flush.
struct Unsynced<I: Io> {
    file: I::File,
    segment: SyncedSegment,
    /// The replay begins at the file's start, so its name may not be durable.
    is_new: bool,
}

impl<I: Io> Unsynced<I> {
    async fn sync(self, io: &I, directory: &Path) -> io::Result<SyncedSegment> {
        io.sync(&self.file).await?;
        // The directory takes a descriptor too.
        drop(self.file);
        if self.is_new {
            io.sync_directory(directory).await?;
        }
        Ok(self.segment)
    }
}

/// Returns how many bytes were missing, and the last segment, which the caller must sync.
async fn complete_log<I: Io>(
    io: &I,
    directory: &Path,
    mut extents: Vec<Extent>,
    reused: &mut Option<Buffer>,
) -> io::Result<(u64, Option<Unsynced<I>>)> {
    extents.sort_by_key(|extent| (extent.segment, extent.position));
    let (mut bytes, mut last) = (0, None::<Unsynced<I>>);
    for extents in extents.chunk_by(|one, next| one.segment == next.segment) {
        if let Some(previous) = last.take() {
            previous.sync(io, directory).await?;
        }
        let Some(mut patch) = Patch::new(extents) else {
            continue;
        };
        let Some(file) = open_segment(io, directory, &extents[0], patch.span().end).await? else {
            continue;
        };
        for window in patch.windows() {
            let (at, length) = (
                FilePosition(window.start),
                (window.end - window.start) as usize,
            );
            let buffer = reused.take().and_then(|mut it| it.clear().then_some(it));
            let buffer = buffer.or_else(|| Buffer::allocate(REPLAY_WINDOW_BYTES));
            let (read, mut buffer) = io
                .read(&file, at, buffer.ok_or(io::ErrorKind::OutOfMemory)?, length)
                .await;
            let mut content = buffer.as_slice()[..read?].to_vec();
            content.resize(length, 0);
            if let Some(missing) = patch.apply(&window, &mut content) {
                assert!(buffer.clear(), "nothing else refers to the buffer");
                buffer.extend_from_slice(&content);
                io.write(
                    &file,
                    at,
                    buffer.write_lease(0..length),
                    WriteDurability::Written,
                )
                .await?;
                bytes += missing;
            }
            *reused = Some(buffer);
        }
        let is_new = patch.span().start == 0;
        let after_tears = extents.iter().rev().take_while(|it| it.follows_unflushed);
        last = Some(Unsynced {
            file,
            segment: SyncedSegment {
                base: extents[0].segment,
                after_tears: after_tears.map(|extent| extent.position).collect(),
            },
            is_new,
        });
    }
    Ok((bytes, last))
}

/// Creates the file if its first write never began. `None` if the segment or its log was deleted, or is lost.
async fn open_segment<I: Io>(
    io: &I,
    directory: &Path,
    first: &Extent,
    end: u64,
) -> io::Result<Option<I::File>> {
    let path = segment_path(directory, first.segment);
    match io.open(&path, OpenMode::Direct).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        file => return file.map(Some),
    }
    let names = match io.list(directory).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        names => names?,
    };
    let checkpoint = match read_checkpoint(io, directory).await {
        // The loader refuses this log, and says why.
        Err(error) if error.kind() == io::ErrorKind::InvalidData => None,
        checkpoint => checkpoint?,
    };
    if !is_segment_lost(first.segment, end, &names, checkpoint.as_ref()) {
        return Ok(None);
    }
    if first.position > 0 && !names.iter().any(|name| name == JOURNAL_GAP_FILE) {
        return Loss::Suffix.mark(io, directory).await.map(|()| None);
    }
    io.open(&path, OpenMode::DirectCreate).await.map(Some)
}

/// Nothing says which logs had entries in a journal that is gone.
async fn mark_all_incomplete<I: Io>(io: &I, data: &Path) -> io::Result<()> {
    let topics = data.join(TOPICS);
    for topic in list(io, &topics).await? {
        let topic = topics.join(topic);
        let partitions = list(io, &topic).await?;
        for partition in partitions.iter().filter(|name| name.parse::<u32>().is_ok()) {
            Loss::Suffix.mark(io, &topic.join(partition)).await?;
        }
    }
    Ok(())
}

/// Nothing for what is not a directory that this process may read.
async fn list<I: Io>(io: &I, directory: &Path) -> io::Result<Vec<String>> {
    use io::ErrorKind::{NotADirectory, NotFound, PermissionDenied};
    match io.list(directory).await {
        Err(error) if matches!(error.kind(), NotFound | NotADirectory | PermissionDenied) => {
            Ok(Vec::new())
        }
        names => names,
    }
}

fn naming(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

async fn store_witnesses<I: Io, R: Fn(u64, &mut [u8]) -> io::Result<()>>(
    io: &I,
    data: &Path,
    remains: &Remains<R>,
) -> io::Result<()> {
    let written = remains.fully_written()?;
    for runs in written.chunk_by(|(one, _), (other, _)| one.directory == other.directory) {
        let (run, buffer) = &runs[runs.len() - 1];
        let skipped = run.bytes.saturating_sub(witness::BYTES_MAX);
        let expected = remains.copy(buffer + (run.start + skipped) as u64, run.bytes - skipped)?;
        let directory = data.join(&run.directory);
        let witness = Witness::of(run.segment, run.position + run.bytes as u64, &expected);
        // A log without a directory has left this broker or is reported anyway, and one that cannot be read fails when it is opened.
        if witness.store(io, &directory).await.is_err()
            && let Ok(names) = io.list(&directory).await
            && let Ok(checkpoint) = read_checkpoint(io, &directory).await
            && let Ok(true) = witness
                .is_lost(io, &directory, &names, checkpoint.as_ref())
                .await
        {
            Loss::Suffix.mark(io, &directory).await?;
        }
    }
    Ok(())
}
