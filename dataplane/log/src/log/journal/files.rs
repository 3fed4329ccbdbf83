//! The files of a shard's journal.
//!
//! ```text
//! JOURNAL_DIR/<prefix>-<shard>.journal   written with zeros first, so that no entry's write changes metadata. It stays for the next process
//! DATA/journal-<shard>.active            the marker: while it exists, the journal may hold records that no segment has
//! DATA/journal-<shard>.backup            copies of the marker and of the header. It also marks the journal as in use
//! ```
//! The marker also reserves as much space as the journal has. A replay gives that up first, which usually lets it run on a full disk.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::io::{BLOCK_BYTES, Buffer, FilePosition, Io, OpenMode, WriteDurability};
use crate::log::journal::device::JournalDevice;
use crate::log::journal::format::{Backup, Header, Marker};
use crate::log::segments::scan::read_exactly;
use crate::log::segments::segment::ignore_missing;

/// The journal and its reserve may take at most this part of the free space.
const FREE_SPACE_PARTS: u64 = 4;
const ZEROS_BYTES: usize = 1 << 20;
/// While a journal is in use, each write of zeros is followed by a pause of this many times its duration.
const ZEROS_PAUSE_FACTOR: u64 = 3;

/// The most that a marker needs: a path and a few fields.
pub(crate) const MARKER_BYTES_MAX: usize = 2 * BLOCK_BYTES;

#[derive(Clone, Debug)]
pub struct JournalConfig {
    pub data: PathBuf,
    pub directory: PathBuf,
    /// Tells the journals of several brokers in one directory apart.
    pub prefix: String,
    pub shard: usize,
    pub shards: usize,
    /// The initial size of the journal in pooled buffers, which it holds while they are in use. At least 2.
    pub slots: usize,
    /// One for all shards of a broker.
    pub device: Arc<JournalDevice>,
    /// One write may be in flight for each such time in the device's latency.
    pub writes_apart_nanos: u64,
    /// A batch is written back after this long even if the journal has space.
    pub staged_ms_max: u64,
}

impl JournalConfig {
    pub(super) fn path(&self) -> PathBuf {
        self.directory
            .join(format!("{}-{}.journal", self.prefix, self.shard))
    }

    fn marker(&self, salt: u64) -> Marker {
        let path = self.path();
        let journal = path.strip_prefix(&self.data).unwrap_or(&path).to_path_buf();
        Marker { salt, journal }
    }

    pub(super) fn marker_path(&self) -> PathBuf {
        self.data.join(format!("journal-{}.active", self.shard))
    }
}

/// The name of the marker, if `name` is a marker or its backup.
pub(crate) fn marker_of(name: &str) -> Option<String> {
    let (shard, extension) = name.strip_prefix("journal-")?.split_once('.')?;
    let is_ours = shard.parse::<usize>().is_ok() && matches!(extension, "active" | "backup");
    is_ours.then(|| format!("journal-{shard}.active"))
}

pub(crate) fn backup_path(marker: &Path) -> PathBuf {
    marker.with_extension("backup")
}

pub(super) struct JournalFiles<I: Io> {
    pub(super) journal: I::File,
    backup: Option<I::File>,
}

impl<I: Io> JournalFiles<I> {
    /// Slots are reused only after both copies are written, so a replay may start from either.
    pub(super) async fn write_header(&self, io: &I, header: Header) -> io::Result<()> {
        write_header(io, &self.journal, header).await?;
        match &self.backup {
            // A backup that was removed cannot be stale.
            Some(backup) => ignore_missing(write_header(io, backup, header).await),
            None => Ok(()),
        }
    }

    /// Only the backup tells a file that was being extended from a truncated one.
    pub(super) fn can_grow(&self) -> bool {
        self.backup.is_some()
    }
}

/// Adds `slots` to the file of a journal that is in use. They must not be used unless this succeeds.
pub(super) async fn extend<I: Io>(
    io: &I,
    config: &JournalConfig,
    header: Header,
    slots: Range<usize>,
) -> io::Result<()> {
    let added = file_bytes(io, slots.start)..file_bytes(io, slots.end);
    let journal_bytes = added.end;
    check_free_space(io, &config.directory, journal_bytes).await?;
    // With a descriptor of its own, this sync cannot consume an error that a write of entries has to report.
    let file = io.open(&config.path(), OpenMode::Direct).await?;
    fill_with_zeros(io, &file, added, ZEROS_PAUSE_FACTOR).await?;
    reserve_for_replay(io, config, journal_bytes).await;

    // In place, because the header before it is being rewritten through another descriptor. Only its first sector changes.
    let marker = config.marker(header.salt);
    let backup = Backup {
        marker,
        journal_bytes,
    };
    let file = io
        .open(&backup_path(&config.marker_path()), OpenMode::Direct)
        .await?;
    write_blocks(
        io,
        &file,
        BLOCK_BYTES,
        &backup.encode(header)[BLOCK_BYTES..],
    )
    .await
}

fn file_bytes<I: Io>(io: &I, slots: usize) -> u64 {
    (BLOCK_BYTES + slots * io.buffer_bytes()) as u64
}

/// Makes an empty journal and marks it as in use.
pub(super) async fn prepare<I: Io>(
    io: &I,
    config: &JournalConfig,
    with_backup: bool,
) -> io::Result<(JournalFiles<I>, Header)> {
    let (path, marker_path) = (config.path(), config.marker_path());
    let bytes = file_bytes(io, config.slots);
    // An earlier attempt may have left one, which would not match the new header.
    remove_marker(io, &config.data, &marker_path).await?;
    io.create_directories(&config.directory).await?;
    let file = io.open(&path, OpenMode::DirectCreate).await?;
    let found_bytes = io.file_bytes(&file).await?;
    let is_zeroed = found_bytes >= bytes
        && Header::decode(&read_exactly(io, &file, 0, BLOCK_BYTES).await?).is_ok();
    if !is_zeroed {
        io.truncate(&file, 0).await?;
        // Each shard may want one.
        check_free_space(io, &config.directory, bytes * config.shards as u64).await?;
        if let Err(error) = fill_with_zeros(io, &file, 0..bytes, 0).await {
            let _ = io.truncate(&file, 0).await;
            return Err(error);
        }
    } else if found_bytes > bytes {
        io.truncate(&file, bytes).await?;
        io.sync(&file).await?;
    }
    let mut salt = [0; 8];
    io.fill_nonce(&mut salt)?;
    let header = Header {
        salt: u64::from_le_bytes(salt),
        slot_bytes: io.buffer_bytes(),
        first_entry: 0,
    };
    write_header(io, &file, header).await?;
    io.sync_directory(&config.directory).await?;
    if let Some(parent) = config
        .directory
        .parent()
        .filter(|parent| *parent != config.data)
    {
        // A parent that may not be read is not one in which the directory was just made.
        let _ = io.sync_directory(parent).await;
    }
    let marker = config.marker(header.salt);
    io.replace_file(&marker_path, marker.encode()).await?;
    let mut backup = None;
    if with_backup {
        let (path, journal_bytes) = (backup_path(&marker_path), bytes);
        let content = Backup {
            marker,
            journal_bytes,
        };
        io.replace_file(&path, content.encode(header)).await?;
        backup = Some(io.open(&path, OpenMode::Direct).await?);
    }
    reserve_for_replay(io, config, bytes).await;
    let journal = file;
    Ok((JournalFiles { journal, backup }, header))
}

/// The journal works without the reserve, and some file systems cannot allocate.
async fn reserve_for_replay<I: Io>(io: &I, config: &JournalConfig, bytes: u64) {
    let reserve = async {
        let marker = io.open(&config.marker_path(), OpenMode::Direct).await?;
        let after_marker = FilePosition(MARKER_BYTES_MAX as u64);
        io.allocate(&marker, after_marker, bytes).await?;
        io.sync(&marker).await
    };
    let _: io::Result<()> = reserve.await;
}

async fn check_free_space<I: Io>(io: &I, directory: &Path, bytes: u64) -> io::Result<()> {
    let volume = io.volume_bytes(directory).await;
    if volume.is_some_and(|volume| volume.usable / FREE_SPACE_PARTS < 2 * bytes) {
        let text = format!(
            "it needs {} MiB of free disk space",
            (2 * bytes * FREE_SPACE_PARTS).div_ceil(1 << 20)
        );
        return Err(io::Error::new(io::ErrorKind::StorageFull, text));
    }
    Ok(())
}

async fn fill_with_zeros<I: Io>(
    io: &I,
    file: &I::File,
    range: Range<u64>,
    pause_factor: u64,
) -> io::Result<()> {
    match (io.allocate(file, FilePosition(range.start), range.end - range.start)).await {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => {}
        allocated => allocated?,
    }
    let mut zeros = Buffer::allocate(ZEROS_BYTES).ok_or(io::ErrorKind::OutOfMemory)?;
    zeros.append(ZEROS_BYTES, |fresh| fresh.fill(0));
    for at in range.clone().step_by(ZEROS_BYTES) {
        let lease = zeros.write_lease(0..ZEROS_BYTES.min((range.end - at) as usize));
        let began = io.now();
        io.write(file, FilePosition(at), lease, WriteDurability::Written)
            .await?;
        if pause_factor > 0 {
            let now = io.now();
            (io.sleep_until(now.after_nanos(pause_factor * now.nanos_since(began)))).await;
        }
    }
    io.sync(file).await
}

async fn write_header<I: Io>(io: &I, file: &I::File, header: Header) -> io::Result<()> {
    write_blocks(io, file, 0, &header.encode()).await
}

/// Durably writes `bytes`, padded with zeros to whole blocks.
async fn write_blocks<I: Io>(io: &I, file: &I::File, at: usize, bytes: &[u8]) -> io::Result<()> {
    let padded = bytes.len().next_multiple_of(BLOCK_BYTES);
    let mut blocks = Buffer::allocate(padded).ok_or(io::ErrorKind::OutOfMemory)?;
    blocks.extend_from_slice(bytes);
    blocks.append(padded - bytes.len(), |padding| padding.fill(0));
    let lease = blocks.write_lease(0..padded);
    io.write(
        file,
        FilePosition(at as u64),
        lease,
        WriteDurability::Synced,
    )
    .await
}

/// Removes the file that an earlier process has left. It must have been replayed.
pub(super) async fn remove<I: Io>(io: &I, config: &JournalConfig) -> io::Result<()> {
    remove_marker(io, &config.data, &config.marker_path()).await?;
    ignore_missing(io.remove_file(&config.path()).await)?;
    ignore_missing(io.sync_directory(&config.directory).await)
}

/// From now on no process reads the marker's journal.
pub(crate) async fn remove_marker<I: Io>(io: &I, data: &Path, marker: &Path) -> io::Result<()> {
    ignore_missing(io.remove_file(&backup_path(marker)).await)?;
    ignore_missing(io.remove_file(marker).await)?;
    io.sync_directory(data).await
}

/// Removes this broker's journals of the shards from `shards` on. All journals must have been replayed.
pub async fn remove_unused<I: Io>(io: I, config: JournalConfig, shards: usize) {
    let shard_of = |name: &str| -> Option<usize> {
        let rest = name.strip_prefix(&config.prefix)?.strip_prefix('-')?;
        rest.strip_suffix(".journal")?.parse().ok()
    };
    let names = io.list(&config.directory).await.unwrap_or_default();
    for name in names.iter().filter(|name| shard_of(name) >= Some(shards)) {
        let path = config.directory.join(name);
        if let Err(error) = io.remove_file(&path).await {
            tracing::warn!(file = %path.display(), %error, "cannot remove an unused journal");
        }
    }
}
