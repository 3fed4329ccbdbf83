//! Restores `DATA/lock` after an operator has removed it, because its content says whether the records in shared memory are still valid.
//!
//! `DATA/tails.guard` is a hard link to the lock file. A version that does not know shared memory empties the lock file, and so the guard.
//! If such a version starts after the removal, it makes a new, empty lock file. If that one is removed as well, the logs show that it ran:
//! they were modified after the first removal, whose time is the guard's ctime.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

const GUARD_FILE: &str = "tails.guard";
const LOGS_DIRECTORY: &str = "topics";

/// A killed process may finish a write just after `kill -9; rm lock` has returned.
const EXIT_SECONDS_MAX: i64 = 1;

const WATCH_INTERVAL: Duration = Duration::from_millis(500);

/// Links the guard to the lock file.
pub(super) fn create(data: &Path, lock: &Path) {
    remove(data);
    if let Err(error) = fs::hard_link(lock, data.join(GUARD_FILE)) {
        tracing::warn!(%error, "cannot create a hard link to the lock file; do not remove the lock file after a crash");
        return;
    }
    let (guard, lock) = (data.join(GUARD_FILE), lock.to_owned());
    let watcher = std::thread::Builder::new().name("lock-guard".to_owned());
    if let Err(error) = watcher.spawn(move || watch(&guard, &lock)) {
        tracing::warn!(%error, "cannot watch the lock file; do not remove it while the broker is running");
    }
}

/// Puts the lock file back at once if it is removed under the running broker, whose later writes would look like another version's.
fn watch(guard: &Path, lock: &Path) {
    loop {
        std::thread::sleep(WATCH_INTERVAL);
        let Ok(found) = fs::metadata(guard) else {
            return;
        };
        if found.nlink() == 1 && fs::hard_link(guard, lock).is_ok() {
            tracing::warn!(file = %lock.display(), "the lock file was removed while the broker was running; restored it");
        }
    }
}

/// Whether the last process may have left records in shared memory.
pub(super) fn exists(data: &Path) -> bool {
    data.join(GUARD_FILE).exists()
}

/// A guard that stays behind does no harm: the next start replaces it.
pub(super) fn remove(data: &Path) {
    let _ = fs::remove_file(data.join(GUARD_FILE));
}

/// Puts the missing lock file back. It gets the content `assumed` if the killed process left no guard.
pub(super) fn restore(data: &Path, lock: &Path, assumed: &str) -> io::Result<()> {
    let guard = data.join(GUARD_FILE);
    tracing::warn!(file = %lock.display(), "the lock file was removed; restoring it. It never needs to be removed");
    match fs::metadata(&guard) {
        Ok(found) => {
            let removed_at = (found.ctime() + EXIT_SECONDS_MAX, found.ctime_nsec());
            if is_modified_after(&data.join(LOGS_DIRECTORY), removed_at)? {
                File::create(&guard)?;
            }
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {
            fs::write(&guard, assumed).inspect_err(|_| remove(data))?;
        }
        Err(error) => return Err(error),
    }
    // The same inode comes back, so a process that still holds the lock keeps this one out.
    match fs::hard_link(&guard, lock) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => fs::rename(&guard, lock),
        _ => Ok(()),
    }
}

/// Whether anything at or below `path` was modified after `time`, in seconds and nanoseconds.
fn is_modified_after(path: &Path, time: (i64, i64)) -> io::Result<bool> {
    let found = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        found => found?,
    };
    if (found.mtime(), found.mtime_nsec()) > time {
        return Ok(true);
    }
    if found.is_dir() {
        for entry in fs::read_dir(path)? {
            if is_modified_after(&entry?.path(), time)? {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
