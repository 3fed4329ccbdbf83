//! Disk space that the controller holds in a file, and releases for its logs and snapshots when the
//! disk is full. It takes back what purged logs and old snapshots free.

use control_api::inspection::DiskState;
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use rustix::io::Errno;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;
use tracing::{info, warn};

pub(crate) const FILE_NAME: &str = "reserve";

/// The reserve takes at most a sixteenth of the disk.
const DISK_PER_RESERVED_BYTE: u64 = 16;
/// Stays free for small files, also those of a broker on the same disk.
const HEADROOM_BYTES: u64 = 2 << 20;
/// A new file and its first records fit in this.
const NEW_FILE_BYTES: u64 = 256 << 10;
/// Snapshots leave this much to the logs.
const LOG_BYTES_MIN: u64 = 1 << 20;
/// The file is a multiple of this long.
const STEP_BYTES: u64 = 64 << 10;

pub(crate) struct Reserve {
    directory: PathBuf,
    /// Held while space moves, so that the reserve does not take back what it has just released.
    moving: Mutex<()>,
    state: Mutex<DiskState>,
    is_supported: AtomicBool,
    waiters: AtomicUsize,
    is_stopping: AtomicBool,
    /// A snapshot that is due must not wait then.
    pub(crate) released: Notify,
}

/// Counts a log or a snapshot that waits for space, until it is dropped.
pub(super) struct Waiting<'a>(&'a Reserve);

impl Reserve {
    pub(crate) fn new(directory: &Path) -> Reserve {
        Reserve {
            directory: directory.to_owned(),
            moving: Mutex::default(),
            state: Mutex::default(),
            is_supported: AtomicBool::new(true),
            waiters: AtomicUsize::new(0),
            is_stopping: AtomicBool::new(false),
            released: Notify::new(),
        }
    }

    /// As of the last [`Reserve::restore`].
    pub(crate) fn state(&self) -> DiskState {
        let mut state = *lock(&self.state);
        state.is_blocked = self.waiters.load(Ordering::Relaxed) > 0;
        state.is_full |= state.is_blocked;
        state
    }

    /// Brings the file as close to this size as the disk allows.
    pub(crate) fn restore(&self, wanted_bytes: u64) -> io::Result<()> {
        let _moving = lock(&self.moving);
        let disk = statvfs(&self.directory)?;
        let disk_bytes = disk.f_blocks.saturating_mul(disk.f_frsize);
        let mut target = whole_steps(wanted_bytes.min(disk_bytes / DISK_PER_RESERVED_BYTE));
        let mut held = 0;
        if self.is_supported.load(Ordering::Relaxed) {
            held = match self.resize(target) {
                Err(error) if is_out_of_space(&error) => self.held_bytes(),
                resized => resized?,
            };
        }
        if !self.is_supported.load(Ordering::Relaxed) {
            target = 0;
        }
        let available_bytes = self.available_bytes()?;
        let is_full = held < target || disk_bytes > 0 && available_bytes < HEADROOM_BYTES / 2;
        let mut state = lock(&self.state);
        match (state.is_full, is_full) {
            (false, true) => warn!(held, "the disk is full; the controller runs on its reserve"),
            (true, false) => info!("the disk has space again"),
            _ => {}
        }
        state.available_bytes = available_bytes;
        state.reserve_bytes = held;
        state.is_full = is_full;
        Ok(())
    }

    /// Makes sure that a small file can be created now.
    pub(crate) fn make_room_for_file(&self) -> io::Result<()> {
        let _moving = lock(&self.moving);
        if self.available_bytes()? >= NEW_FILE_BYTES {
            return Ok(());
        }
        // Root may have space that does not count as available.
        let file = self.open()?;
        match fallocate(&file, FallocateFlags::empty(), 0, NEW_FILE_BYTES) {
            Ok(()) => self.release(NEW_FILE_BYTES).map(drop),
            Err(Errno::OPNOTSUPP) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Allocates the blocks for the first `bytes` of a file, without changing its length.
    pub(super) fn allocate(&self, file: &File, bytes: u64) -> io::Result<()> {
        let attempt = || match fallocate(file, FallocateFlags::KEEP_SIZE, 0, bytes) {
            Err(Errno::OPNOTSUPP) => Ok(()),
            result => result.map_err(io::Error::from),
        };
        let wanted = bytes.saturating_sub(allocated_bytes(file)?) + HEADROOM_BYTES / 2;
        if self.available_bytes()? >= wanted && attempt().is_ok() {
            return Ok(());
        }
        let _moving = lock(&self.moving);
        loop {
            let has_released = self.release(wanted.saturating_sub(self.available_bytes()?))?;
            match attempt() {
                Err(error) if is_out_of_space(&error) && has_released => {}
                result => return result,
            }
        }
    }

    /// As [`Reserve::allocate`], but fails early if the logs would be left without space.
    pub(super) fn allocate_snapshot(&self, file: &File, bytes: u64) -> io::Result<()> {
        let spare = self.held_bytes().saturating_sub(LOG_BYTES_MIN);
        match self.available_bytes()? + spare >= bytes {
            true => self.allocate(file, bytes),
            false => Err(Errno::NOSPC.into()),
        }
    }

    pub(super) fn wait(&self) -> Waiting<'_> {
        self.waiters.fetch_add(1, Ordering::Relaxed);
        Waiting(self)
    }

    /// From now on a log fails instead of waiting for space.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    /// Returns the new size.
    fn resize(&self, target: u64) -> io::Result<u64> {
        let file = self.open()?;
        // It may have been copied without its blocks.
        if allocated_bytes(&file)? < file.metadata()?.len() {
            file.set_len(0)?;
        }
        let held = file.metadata()?.len();
        let reachable = held + self.available_bytes()?.saturating_sub(HEADROOM_BYTES);
        let size = target.min(whole_steps(reachable));
        if size < held {
            file.set_len(size)?;
        } else if size > held {
            let result = fallocate(&file, FallocateFlags::empty(), held, size - held);
            if result == Err(Errno::OPNOTSUPP) || result.is_ok() && allocated_bytes(&file)? < size {
                warn!("the file system cannot allocate space; the controller has no disk reserve");
                self.is_supported.store(false, Ordering::Relaxed);
                return file.set_len(0).map(|()| 0);
            }
            result?;
        }
        Ok(size)
    }

    /// Releases at least one step. False if nothing was left.
    fn release(&self, bytes: u64) -> io::Result<bool> {
        let held = self.held_bytes();
        if held > 0 {
            let size = whole_steps(held.saturating_sub(bytes + STEP_BYTES));
            self.open()?.set_len(size)?;
            self.released.notify_one();
        }
        Ok(held > 0)
    }

    fn open(&self) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(false);
        options.open(self.directory.join(FILE_NAME))
    }

    fn held_bytes(&self) -> u64 {
        (self.directory.join(FILE_NAME).metadata()).map_or(0, |it| it.len())
    }

    /// Unlimited on a file system that reports no size.
    fn available_bytes(&self) -> io::Result<u64> {
        let disk = statvfs(&self.directory)?;
        Ok(match disk.f_blocks {
            0 => u64::MAX / 4,
            _ => disk.f_bavail.saturating_mul(disk.f_frsize),
        })
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiters.fetch_sub(1, Ordering::Relaxed);
    }
}

pub(super) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

fn allocated_bytes(file: &File) -> io::Result<u64> {
    Ok(file.metadata()?.blocks() * 512)
}

fn whole_steps(bytes: u64) -> u64 {
    bytes - bytes % STEP_BYTES
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
