//! The shards' newest records in files of shared memory: the kernel keeps them when the process is killed, and the next one writes to the logs
//! what is missing there.
//!
//! ```text
//! TAIL_DIR/millrace-DISK-SHARD   buffers | their notes | a last block: "millrace-tail 1 BOOT BYTES-OF-A-BUFFER BUFFERS"
//! DATA/tails                     the paths of these files, a line each, as long as a process may need them
//! ```
//! Files of another boot, version or user are not believed, nor are any once a version has run that does not know them. That they are gone while the host was not booted, as memory of a container
//! may be, is told to the controllers as a loss of power is: there may have been answers that nothing else has.

use anyhow::Context;
use control_api::ids::DiskId;
use ring::{PoolFile, Ring, RingConfig};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use crate::broker::data_directory::{PATHS_FILE, is_keeping, lock_soon, mark_keeping};
use crate::broker::lock_guard;
use crate::control::disk_file::{format_disk, mark_lost, stored_disk};
use crate::io::BLOCK_BYTES;
use crate::io::ring::RingIo;
use crate::limits::TAIL_BUFFER_BYTES;
use crate::log::notes::words_of;
use crate::log::replay::replay_recording;
use crate::log::{Remains, SyncedSegments};

const FORMAT: &str = "millrace-tail 1";
const WRITTEN_BY_OTHERS: u32 = 0o002;

/// The files of a running broker, one for each shard.
pub(super) struct KeptTails {
    data: PathBuf,
    files: Vec<TailFile>,
    /// Held while `DATA/tails` is rewritten or removed.
    list_lock: Arc<Mutex<()>>,
}

/// One shard's file and its line in `DATA/tails`.
#[derive(Clone)]
pub(super) struct ListedTail {
    tail: TailFile,
    list: PathBuf,
    list_lock: Arc<Mutex<()>>,
}

/// Locked for as long as its process lives.
#[derive(Clone)]
struct TailFile {
    path: PathBuf,
    file: Arc<File>,
    buffer_bytes: usize,
    buffers: usize,
}

impl KeptTails {
    /// Writes to the logs what an earlier process left in shared memory and journals, before any of them is opened, and before anybody asks what the disk has lost.
    pub(super) fn recover(
        data: &Path,
        directory: Option<&Path>,
        boot: &str,
        ring: &RingConfig,
    ) -> anyhow::Result<SyncedSegments> {
        let paths = data.join(PATHS_FILE);
        let unreadable = || format!("cannot read {}", paths.display());
        // The process that wrote the list may have run as another user, and some file systems show none.
        let mut users = vec![ring::host::user()];
        let list = match fs::read(&paths) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                if !lock_guard::exists(data) {
                    return replay_all(data, &[], ring);
                }
                Vec::new()
            }
            list => {
                users.push(fs::metadata(&paths).with_context(unreadable)?.uid());
                list.with_context(unreadable)?
            }
        };
        let listed = Vec::from_iter(String::from_utf8_lossy(&list).lines().map(PathBuf::from));
        let is_keeping = is_keeping(data).context("cannot read the lock file")?;
        let open = |path: &Path| {
            if !is_keeping {
                let text = "an older broker version has since run on this data directory";
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
            TailFile::open(path, boot, &users)
        };
        let mut files = Vec::new();
        for path in &listed {
            match open(path) {
                Ok(file) => files.push(file),
                Err(error) => {
                    tracing::warn!(
                        file = %path.display(), %error,
                        "cannot recover a shared-memory file; acknowledged but unflushed records may be lost on this replica"
                    );
                    mark_lost(data)
                        .context("cannot record the possible data loss in the data directory")?;
                }
            }
        }
        for path in directory.into_iter().flat_map(|it| files_of_disk(data, it)) {
            if !listed.contains(&path)
                && let Ok(file) = open(&path)
            {
                tracing::warn!(file = %path.display(), "recovering a shared-memory file that the data directory does not list");
                files.push(file);
            }
        }
        KeptTails::new(data, files).end(ring)
    }

    fn new(data: &Path, files: Vec<TailFile>) -> KeptTails {
        KeptTails {
            data: data.to_path_buf(),
            files,
            list_lock: Arc::default(),
        }
    }

    /// Makes the files, each with memory for so many buffers and places for `extra` more.
    pub(super) fn begin(
        data: &Path,
        directory: &Path,
        disk: DiskId,
        boot: &str,
        shards: usize,
        buffers: usize,
        extra: usize,
    ) -> io::Result<KeptTails> {
        let prefix = file_prefix(disk);
        remove_leftovers(directory, &prefix)?;
        let mut tails = KeptTails::new(data, Vec::new());
        let made = (0..shards).try_for_each(|shard| {
            let path = directory.join(format!("{prefix}{shard}"));
            let create = || TailFile::create(path, boot, buffers, extra);
            tails.files.push(on_core_of(shard, create)?);
            Ok(())
        });
        let paths = tails.files.iter().map(|file| file.path.to_string_lossy());
        let text = paths.map(|path| path + "\n").collect::<String>();
        let made = made.and_then(|()| mark_keeping(data));
        let made = made.and_then(|()| fs::write(data.join(PATHS_FILE), text));
        if let Err(error) = made {
            tails.remove();
            return Err(error);
        }
        Ok(tails)
    }

    /// For the shard's ring.
    pub(super) fn pool_file(&self, shard: usize) -> PoolFile {
        PoolFile {
            file: Arc::clone(&self.files[shard].file),
            notes: words_of(TAIL_BUFFER_BYTES),
        }
    }

    /// For the task that watches the shard's file.
    pub(super) fn listed(&self, shard: usize) -> ListedTail {
        ListedTail {
            tail: self.files[shard].clone(),
            list: self.data.join(PATHS_FILE),
            list_lock: Arc::clone(&self.list_lock),
        }
    }

    /// Writes to the logs what they lack, which is nothing after an orderly stop unless writes have failed, and removes the files.
    pub(super) fn end(self, ring: &RingConfig) -> anyhow::Result<SyncedSegments> {
        let synced = replay_all(&self.data, &self.files, ring)?;
        self.remove();
        Ok(synced)
    }

    /// Nobody needs them any more.
    pub(super) fn remove(&self) {
        let _locked = self
            .list_lock
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let files = self.files.iter().map(|tail| tail.path.clone());
        // Files that are listed and gone would be taken for a loss, if the process is killed in between.
        for path in [self.data.join(PATHS_FILE)].into_iter().chain(files) {
            match fs::remove_file(&path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    tracing::warn!(file = %path.display(), %error, "cannot remove a file that is no longer needed");
                }
                _ => {}
            }
        }
        lock_guard::remove(&self.data);
    }
}

fn replay_all(
    data: &Path,
    files: &[TailFile],
    ring: &RingConfig,
) -> anyhow::Result<SyncedSegments> {
    let ring = Ring::new(RingConfig {
        pool_buffers: 1,
        register_memory: false,
        ..ring.clone()
    })?;
    let io = RingIo::new(ring.clone());
    let memories = Vec::from_iter(files.iter().map(|tail| Remains {
        buffer_bytes: tail.buffer_bytes,
        buffers: tail.buffers,
        read: |position, target: &mut [u8]| tail.file.read_exact_at(target, position),
    }));
    let synced = SyncedSegments::default();
    let bytes = ring.block_on(replay_recording(&io, data, &memories, &synced)).context(
        "cannot write the acknowledged records in the journal or in shared memory to the logs (free disk space, repair the disk or raise \
         the open file limit. To give up the records, move the partition directory named below away, or remove journal-N.backup and \
         empty journal-N.active)",
    )?;
    if bytes > 0 {
        tracing::info!(
            bytes,
            "recovered unwritten records from the journal or from shared memory"
        );
    }
    Ok(synced)
}

impl ListedTail {
    pub(super) fn path(&self) -> &Path {
        &self.tail.path
    }

    /// Whether the next process would find this very file. It does not block: the file is on a tmpfs, and its path is cached while it is open.
    pub(super) fn is_linked(&self) -> bool {
        match (fs::symlink_metadata(self.path()), self.tail.file.metadata()) {
            (Ok(named), Ok(open)) => (named.dev(), named.ino()) == (open.dev(), open.ino()),
            _ => false,
        }
    }

    /// Takes the file off the list, so that the next process does not miss it. It blocks on the disk.
    pub(super) fn unlist(&self) {
        let _locked = self
            .list_lock
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let temporary = self.list.with_extension("tmp");
        let rewritten = fs::read_to_string(&self.list).and_then(|text| {
            let others = text.lines().filter(|line| Path::new(line) != self.path());
            fs::write(
                &temporary,
                String::from_iter(others.flat_map(|line| [line, "\n"])),
            )?;
            fs::rename(&temporary, &self.list)
        });
        match rewritten {
            Ok(()) => {
                tracing::info!(
                    file = %self.path().display(),
                    "all records acknowledged from the removed shared-memory file have been written to the logs"
                );
            }
            // The broker has stopped meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(
                    file = %self.list.display(), %error,
                    "cannot update the list of shared-memory files; after a crash the broker will report possible data loss"
                );
            }
        }
    }
}

/// Whether there is memory for so much.
pub(super) fn try_memory(directory: &Path, bytes: usize) -> io::Result<()> {
    ring::memory::require_tmpfs(directory)?;
    let path = directory.join(format!("millrace-check-{}", std::process::id()));
    let (buffers, notes) = (bytes / TAIL_BUFFER_BYTES, words_of(TAIL_BUFFER_BYTES));
    PoolFile::create(&path, TAIL_BUFFER_BYTES, buffers, 0, notes, BLOCK_BYTES)?;
    fs::remove_file(&path)
}

/// Linux takes a page from the NUMA node of the core that touches it first.
fn on_core_of<T: Send>(shard: usize, run: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, || {
            // A shard that cannot be pinned reports that itself.
            let _ = ring::host::pin_to_cpu(shard);
            run()
        });
        (thread?.join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn file_prefix(disk: DiskId) -> String {
    format!("millrace-{}-", format_disk(disk).trim())
}

/// Finds a data directory's files by their names, in case its list is damaged.
fn files_of_disk(data: &Path, directory: &Path) -> Vec<PathBuf> {
    let (Some(disk), Ok(entries)) = (stored_disk(data), fs::read_dir(directory)) else {
        return Vec::new();
    };
    let prefix = file_prefix(disk);
    let is_ours = |entry: &fs::DirEntry| entry.file_name().to_string_lossy().starts_with(&prefix);
    entries
        .flatten()
        .filter(is_ours)
        .map(|entry| entry.path())
        .collect()
}

/// Files of a process that was killed before it had noted them.
fn remove_leftovers(directory: &Path, prefix: &str) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let is_ours = entry.file_name().to_string_lossy().starts_with(prefix);
        // Another broker may run on a copy of the data directory.
        if is_ours && File::open(entry.path())?.try_lock().is_ok() {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

impl TailFile {
    fn create(path: PathBuf, boot: &str, buffers: usize, extra: usize) -> io::Result<TailFile> {
        let (buffer_bytes, notes) = (TAIL_BUFFER_BYTES, words_of(TAIL_BUFFER_BYTES));
        let file = PoolFile::create(&path, buffer_bytes, buffers, extra, notes, BLOCK_BYTES)?;
        let buffers = buffers + extra;
        lock_soon(&file)?;
        let label = format!("{FORMAT} {boot} {buffer_bytes} {buffers}");
        let last = file.metadata()?.len() - BLOCK_BYTES as u64;
        file.write_all_at(label.as_bytes(), last)?;
        Ok(TailFile {
            path,
            file: Arc::new(file),
            buffer_bytes,
            buffers,
        })
    }

    /// What a process of this boot left, which ran as one of `users`. After a boot anybody may make a file of that name.
    fn open(path: &Path, boot: &str, users: &[u32]) -> io::Result<TailFile> {
        let found = fs::symlink_metadata(path)?;
        if !found.is_file()
            || !users.contains(&found.uid())
            || found.mode() & WRITTEN_BY_OTHERS != 0
        {
            let text = "not a regular file, or another user may have written it";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
        }
        let file = File::open(path)?;
        lock_soon(&file)?;
        let (buffer_bytes, buffers) = shape(&file, boot).ok_or_else(|| {
            let text = "the file was written before the last reboot or by another broker version";
            io::Error::new(io::ErrorKind::InvalidData, text)
        })?;
        Ok(TailFile {
            path: path.to_path_buf(),
            file: Arc::new(file),
            buffer_bytes,
            buffers,
        })
    }
}

/// Bytes of a buffer, and how many there are.
fn shape(file: &File, boot: &str) -> Option<(usize, usize)> {
    let bytes = usize::try_from(file.metadata().ok()?.len()).ok()?;
    let last = bytes.checked_sub(BLOCK_BYTES)?;
    let mut block = [0; BLOCK_BYTES];
    file.read_exact_at(&mut block, last as u64).ok()?;
    let text = block.split(|byte| *byte == 0).next()?;
    let text = std::str::from_utf8(text).ok()?.strip_prefix(FORMAT)?;
    let mut words = text.split_ascii_whitespace();
    let is_of_boot = words.next()? == boot;
    let buffer_bytes: usize = words.next()?.parse().ok()?;
    let buffers: usize = words.next()?.parse().ok()?;
    let is_whole = buffer_bytes > 0 && buffer_bytes.is_multiple_of(BLOCK_BYTES);
    let each = buffer_bytes.checked_add(words_of(buffer_bytes) * 8)?;
    let fits = buffers.checked_mul(each) == Some(last);
    (is_of_boot && is_whole && fits).then_some((buffer_bytes, buffers))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::broker::data_directory::DataDirectory;
    use crate::control::disk_file::open_disk;

    #[test]
    fn files_of_this_boot_are_believed_and_others_are_a_loss() {
        let data = std::env::temp_dir().join(format!("millrace-tails-{}", std::process::id()));
        let memory = data.join("memory");
        fs::create_dir_all(&memory).unwrap();
        let boot = "this";
        let lost = || {
            let disk = open_disk(&data, boot, || Ok([1; 16])).unwrap();
            disk.lost_power
        };
        let begin =
            |boot| KeptTails::begin(&data, &memory, DiskId([1; 16]), boot, 2, 3, 5).unwrap();
        let left = || fs::read_dir(&memory).unwrap().count();
        assert!(!lost());
        drop(begin(boot));
        assert_eq!(left(), 2);
        KeptTails::recover(&data, Some(&memory), boot, &RingConfig::default()).unwrap();
        assert_eq!((left(), lost()), (0, false));
        drop(begin(boot));
        // As a process that was killed between making its files and noting them.
        fs::remove_file(data.join(PATHS_FILE)).unwrap();
        let running = begin(boot);
        assert_eq!(left(), 2);
        running.end(&RingConfig::default()).unwrap();
        assert_eq!((left(), lost()), (0, false));
        drop(begin(boot));
        fs::remove_file(memory.join(format!("millrace-{}-1", "01".repeat(16)))).unwrap();
        KeptTails::recover(&data, Some(&memory), boot, &RingConfig::default()).unwrap();
        assert_eq!((left(), lost()), (0, true));
        fs::remove_dir_all(&data).unwrap();
    }

    #[test]
    fn a_file_that_another_user_may_have_written_is_not_believed() {
        use std::os::unix::fs::PermissionsExt;
        let path = std::env::temp_dir().join(format!("millrace-foreign-{}", std::process::id()));
        drop(TailFile::create(path.clone(), "this", 1, 0).unwrap());
        let user = fs::metadata(&path).unwrap().uid();
        assert!(TailFile::open(&path, "this", &[user]).is_ok());
        assert!(TailFile::open(&path, "this", &[user + 1]).is_err());
        fs::set_permissions(&path, fs::Permissions::from_mode(0o666)).unwrap();
        assert!(TailFile::open(&path, "this", &[user]).is_err());
        fs::remove_file(&path).unwrap();
    }

    #[test]
    fn no_files_are_believed_once_an_older_version_has_run() {
        let data = std::env::temp_dir().join(format!("millrace-older-{}", std::process::id()));
        let memory = data.join("memory");
        fs::create_dir_all(&memory).unwrap();
        let start = || drop(DataDirectory::open(&data, 1).unwrap());
        let lost = || open_disk(&data, "this", || Ok([1; 16])).unwrap().lost_power;
        let begin = || KeptTails::begin(&data, &memory, DiskId([1; 16]), "this", 1, 3, 0).unwrap();
        start();
        drop(begin());
        start();
        KeptTails::recover(&data, Some(&memory), "this", &RingConfig::default()).unwrap();
        assert!(!lost());
        drop(begin());
        // As versions without such memory take the lock.
        drop(File::create(data.join("lock")).unwrap());
        start();
        KeptTails::recover(&data, Some(&memory), "this", &RingConfig::default()).unwrap();
        assert!(lost());
        fs::remove_dir_all(&data).unwrap();
    }

    /// Kills a broker, lets `meanwhile` change its data directory, and returns whether the next start gives up the shared memory.
    fn is_lost_after(name: &str, meanwhile: impl FnOnce(&Path)) -> bool {
        let data = std::env::temp_dir().join(format!("millrace-{name}-{}", std::process::id()));
        let memory = data.join("memory");
        fs::create_dir_all(&memory).unwrap();
        fs::create_dir(data.join("topics")).unwrap();
        File::create(data.join("topics/segment")).unwrap();
        drop(DataDirectory::open(&data, 1).unwrap());
        drop(KeptTails::begin(&data, &memory, DiskId([1; 16]), "this", 1, 3, 0).unwrap());
        meanwhile(&data);
        drop(DataDirectory::open(&data, 1).unwrap());
        KeptTails::recover(&data, Some(&memory), "this", &RingConfig::default()).unwrap();
        let disk = open_disk(&data, "this", || Ok([1; 16])).unwrap();
        fs::remove_dir_all(&data).unwrap();
        disk.lost_power
    }

    fn remove_lock(data: &Path) {
        fs::remove_file(data.join("lock")).unwrap();
    }

    fn run_older_version(data: &Path) {
        File::create(data.join("lock")).unwrap();
    }

    #[test]
    fn removing_the_lock_file_loses_nothing() {
        assert!(!is_lost_after("unlocked", remove_lock));
        assert!(!is_lost_after("unguarded", |data| {
            fs::remove_file(data.join("tails.guard")).unwrap();
            remove_lock(data);
        }));
    }

    #[test]
    fn removing_the_lock_file_does_not_hide_an_older_version() {
        assert!(is_lost_after("older-first", |data| {
            run_older_version(data);
            remove_lock(data);
        }));
        assert!(is_lost_after("older-second", |data| {
            remove_lock(data);
            run_older_version(data);
        }));
        assert!(is_lost_after("older-between", |data| {
            remove_lock(data);
            run_older_version(data);
            let segment = File::create(data.join("topics/segment")).unwrap();
            let written = segment.metadata().unwrap().modified().unwrap();
            segment
                .set_modified(written + std::time::Duration::from_secs(60))
                .unwrap();
            remove_lock(data);
        }));
    }
}
