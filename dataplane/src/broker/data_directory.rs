//! A broker's data directory: locked while the broker runs, and marked with the broker it belongs to.

use anyhow::{Context, bail};
use process_support::data_files::check_access;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::path::Path;
use std::time::Duration;

use super::lock_guard;
use crate::control::disk_file::replace;

/// Locked until this and all copies of the lock are closed; the kernel closes them with the process.
pub struct DataDirectory {
    lock: File,
}

const LOCK_TRIES: u32 = 200;
const LOCK_PAUSE: Duration = Duration::from_millis(10);
const LOCK_FILE: &str = "lock";
/// Lists the shared-memory files that may hold records which the logs lack.
pub(super) const PATHS_FILE: &str = "tails";
const IDENTITY_FILE: &str = "broker.id";

/// What is in the lock file of a directory whose newest records may be in shared memory. Versions that know of no such memory empty the file
/// when they start.
const KEEPS_TAILS: &str = "keeps tails\n";

impl DataDirectory {
    /// Makes the directory if it is not there, locks it, and checks or writes its identity.
    pub fn open(path: &Path, broker: i32) -> anyhow::Result<DataDirectory> {
        let shown = path.display();
        fs::create_dir_all(path)
            .with_context(|| format!("cannot create the data directory {shown}"))?;
        check_access(path)?;
        let lock_path = path.join(LOCK_FILE);
        if !lock_path.exists() && path.join(PATHS_FILE).exists() {
            lock_guard::restore(path, &lock_path, KEEPS_TAILS)
                .with_context(|| format!("cannot restore {}", lock_path.display()))?;
        }
        let lock = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .open(&lock_path)
            .with_context(|| format!("cannot write to the data directory {shown}"))?;
        match lock_soon(&lock) {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                bail!("the data directory {shown} is in use by another process")
            }
            Err(TryLockError::Error(error)) => {
                return Err(error)
                    .with_context(|| format!("cannot lock the data directory {shown}"));
            }
        }
        check_identity(path, broker)?;
        // An earlier process may have renamed `disk.id` or `boot.id` and failed to flush that.
        File::open(path)
            .and_then(|directory| directory.sync_all())
            .with_context(|| format!("cannot flush the data directory {shown}"))?;
        Ok(DataDirectory { lock })
    }

    /// A copy of the lock for whoever may still write when the process is gone.
    pub fn lock(&self) -> anyhow::Result<File> {
        self.lock
            .try_clone()
            .context("cannot duplicate the descriptor of the data directory's lock file")
    }
}

/// Fails if the directory belongs to another broker. It writes nothing.
pub(super) fn check_owner(path: &Path, broker: i32) -> anyhow::Result<()> {
    match path.join(IDENTITY_FILE).exists() {
        true => check_identity(path, broker),
        false => Ok(()),
    }
}

/// Whether a running broker holds the directory's lock.
pub(super) fn is_locked(path: &Path) -> bool {
    let lock = File::open(path.join(LOCK_FILE));
    lock.is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Notes that from now on some records may be in shared memory alone.
pub(super) fn mark_keeping(data: &Path) -> io::Result<()> {
    let lock = data.join(LOCK_FILE);
    fs::write(&lock, KEEPS_TAILS)?;
    lock_guard::create(data, &lock);
    Ok(())
}

/// Whether no version has run here since that knows nothing of such records, and may have written others in their places.
pub(super) fn is_keeping(data: &Path) -> io::Result<bool> {
    // Such a version leaves the file empty. Any other content is ours, even if it is corrupt.
    Ok(fs::metadata(data.join(LOCK_FILE))?.len() > 0)
}

/// Takes the lock, giving a process that was just killed a moment to let go of it.
pub(super) fn lock_soon(lock: &File) -> Result<(), TryLockError> {
    for _ in 0..LOCK_TRIES {
        match lock.try_lock() {
            Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_PAUSE),
            result => return result,
        }
    }
    lock.try_lock()
}

fn check_identity(path: &Path, broker: i32) -> anyhow::Result<()> {
    let file = path.join(IDENTITY_FILE);
    let shown = file.display();
    if file
        .try_exists()
        .with_context(|| format!("cannot access {shown}"))?
    {
        let bytes = fs::read(&file).with_context(|| format!("cannot read {shown}"))?;
        return match String::from_utf8_lossy(&bytes).trim().parse::<i32>() {
            Ok(owner) if owner == broker => Ok(()),
            Ok(owner) => bail!(
                "the data directory {} belongs to broker {owner}, not {broker}; check --id and --data, or remove {shown} if it is corrupt",
                path.display()
            ),
            Err(_) => bail!(
                "{shown} is corrupt: it must contain the broker id. If this is the directory of broker {broker}, remove the file"
            ),
        };
    }
    replace(path, IDENTITY_FILE, format!("{broker}\n"))
        .with_context(|| format!("cannot write {shown}"))
}
