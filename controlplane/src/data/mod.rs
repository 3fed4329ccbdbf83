//! The data directory: whose it is, and that only one process uses it.
//!
//! ```text
//! DIR/lock             held while the process lives
//! DIR/identity         the node, its disk and its cluster, written once
//! DIR/reserve          space for a full disk, without content
//! DIR/restoring        present while `restore` changes the meta group
//! DIR/meta/log         Raft log and vote        DIR/offsets/log
//! DIR/meta/snapshot    the latest snapshot      DIR/offsets/snapshot
//! DIR/*.475ee4b        the groups' files before `migration.rs` converted them; never read
//! ```
//!
//! A directory is formatted once: the identity is written as `identity.new`, both logs are begun with the new disk's id in them,
//! and the identity gets its name. A crash before the last step leaves `identity.new`, and formatting begins anew with another
//! disk, since nobody has heard of this one. From then on a log without that id in it has lost its files, and with them its
//! promises, so the node does not start with it.

mod migration;

use crate::config::Peers;
use crate::raft::log::LogStore;
use crate::raft::member::{disk_text, parse_disk, random_disk};
use anyhow::{Context, bail};
use process_support::data_files::check_access;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// First line of the identity file.
const IDENTITY_FORMAT: &str = "millrace-controller 3";
pub(crate) const IDENTITY_FILE: &str = "identity";
const NEW_IDENTITY_FILE: &str = "identity.new";
const RESTORING_FILE: &str = "restoring";
pub(crate) const REMEDY: &str = "to replace a corrupt directory, start with an empty one while the other controllers have a majority, or else restore a backup";
/// The directories of the Raft groups.
pub(crate) const GROUPS: [&str; 2] = ["meta", "offsets"];

pub(crate) struct DataDirectory {
    path: PathBuf,
    /// Which disk of its node it is.
    pub(crate) disk: u64,
    _lock: File,
}

impl DataDirectory {
    /// Formats the directory or checks that it is this node's.
    pub(crate) fn open(path: &Path, id: u64, peers: &Peers) -> anyhow::Result<Self> {
        let shown = path.display();
        fs::create_dir_all(path)
            .with_context(|| format!("cannot create data directory {shown}"))?;
        check_access(path)?;
        let lock = lock(path)?;
        if path.join(RESTORING_FILE).exists() {
            bail!(
                "the restore of data directory {shown} was interrupted: run `millrace restore` again"
            );
        }
        migration::run(path, Some(id))?;
        let disk = match read_disk(path, Some(id))? {
            Some(disk) => disk,
            None => format(path, id, peers)
                .with_context(|| format!("cannot write in data directory {shown}"))?,
        };
        // An earlier process may have renamed the identity and failed to flush that.
        sync(path).with_context(|| format!("cannot flush data directory {shown}"))?;
        make_private(&path.join("meta"));
        process_support::private::restrict(&path.join("offsets"));
        Ok(DataDirectory {
            path: path.to_owned(),
            disk,
            _lock: lock,
        })
    }

    /// Opens the directory of any node. Formats nothing, and accepts an interrupted restore.
    pub(crate) fn open_for_restore(path: &Path) -> anyhow::Result<Self> {
        let is_formatted = path.join(IDENTITY_FILE).exists();
        let lock = is_formatted.then(|| lock(path)).transpose()?;
        migration::run(path, None)?;
        let (Some(disk), Some(lock)) = (read_disk(path, None)?, lock) else {
            bail!("{} is not a controller's data directory", path.display());
        };
        Ok(DataDirectory {
            path: path.to_owned(),
            disk,
            _lock: lock,
        })
    }

    /// Keeps a controller from starting while the lock lives. Unlike opening the directory, it migrates nothing.
    pub(crate) fn lock_for_backup(path: &Path) -> anyhow::Result<File> {
        let shown = path.display();
        if !path.join(IDENTITY_FILE).exists() {
            bail!("{shown} is not a controller's data directory");
        }
        if path.join(RESTORING_FILE).exists() {
            bail!("the restore of data directory {shown} was interrupted");
        }
        lock(path).context("a backup needs a stopped controller")
    }

    /// No controller starts on the directory until [`Self::finish_restore`] has run.
    pub(crate) fn begin_restore(&self) -> anyhow::Result<()> {
        make_private(&self.group("meta"));
        let file = self.path.join(RESTORING_FILE);
        let created = File::create(&file).and_then(|_| sync(&self.path));
        created.with_context(|| format!("cannot create {}", file.display()))
    }

    pub(crate) fn finish_restore(&self) -> anyhow::Result<()> {
        let file = self.path.join(RESTORING_FILE);
        let removed = fs::remove_file(&file).and_then(|()| sync(&self.path));
        removed.with_context(|| format!("cannot remove {}", file.display()))
    }

    /// Where one Raft group keeps its files.
    pub(crate) fn group(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }
}

/// The `meta` log and snapshot hold SCRAM keys, and earlier releases created them readable by all. A file system without modes is no
/// reason to stop, and opening the group reports a directory that is missing.
fn make_private(directory: &Path) {
    let mode = fs::metadata(directory).map_or(0, |it| it.permissions().mode());
    if mode & 0o077 == 0 {
        return;
    }
    if let Err(error) = fs::set_permissions(directory, fs::Permissions::from_mode(mode & 0o7700)) {
        let directory = directory.display();
        tracing::warn!(%directory, %error, "cannot restrict the directory to its owner; other users may read SCRAM keys in it");
    }
}

fn lock(path: &Path) -> anyhow::Result<File> {
    let shown = path.display();
    let lock = File::create(path.join("lock"))
        .with_context(|| format!("cannot write in data directory {shown}"))?;
    match lock.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            bail!(
                "data directory {shown} is in use by another controller; stop that process or set a different --data"
            )
        }
        Err(TryLockError::Error(error)) => {
            return Err(error).with_context(|| format!("cannot lock data directory {shown}"));
        }
    }
    Ok(lock)
}

/// What the identity file says; `None` where the directory was never formatted to its end.
fn read_disk(path: &Path, id: Option<u64>) -> anyhow::Result<Option<u64>> {
    let file = path.join(IDENTITY_FILE);
    let shown = path.display();
    let found = match fs::read(&file) {
        Ok(found) => String::from_utf8_lossy(&found).into_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let has_data = GROUPS.iter().any(|group| path.join(group).exists());
            if has_data && !path.join(NEW_IDENTITY_FILE).exists() {
                bail!(
                    "data directory {shown} is corrupt: it has data but no identity file; {REMEDY}"
                );
            }
            return Ok(None);
        }
        Err(error) => return Err(error).with_context(|| format!("cannot read {}", file.display())),
    };
    let mut lines = found.lines();
    let mut field = |name: &str| Some(lines.next()?.strip_prefix(name)?.to_owned());
    let format = field("millrace-controller ");
    match format.as_deref() {
        Some("2") => bail!(
            "data directory {shown} has format 2, which no release wrote: run the development build that created it"
        ),
        Some(newer) if newer.parse::<u32>().is_ok_and(|newer| newer > 3) => bail!(
            "data directory {shown} was written by a newer version: it has format {newer}, but this program reads format 3; upgrade this program"
        ),
        _ => {}
    }
    // The peers that the node was formatted with are for whoever looks at the file: who is in the cluster now is in its log.
    let fields = || Some((field("node ")?, field("disk ")?, field("peers ")?));
    let known = format.as_deref() == Some("3");
    let parsed = known
        .then(fields)
        .flatten()
        .and_then(|(node, disk, _)| Some((node.parse::<u64>().ok()?, parse_disk(&disk)?)));
    let Some((node, disk)) = parsed else {
        bail!("data directory {shown} is corrupt: its identity file cannot be parsed; {REMEDY}");
    };
    if let Some(id) = id.filter(|id| *id != node) {
        bail!(
            "data directory {shown} belongs to node {node}, not to node {id}; check --id and --data"
        );
    }
    Ok(Some(disk))
}

fn format(path: &Path, id: u64, peers: &Peers) -> io::Result<u64> {
    let disk = random_disk();
    write_new_identity(path, id, disk, &peers.to_string())?;
    for group in GROUPS {
        let directory = path.join(group);
        match fs::remove_dir_all(&directory) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        LogStore::format(&directory.join("log"), &disk_text(disk))?;
        sync(&directory)?;
    }
    sync(path)?;
    fs::rename(path.join(NEW_IDENTITY_FILE), path.join(IDENTITY_FILE))?;
    sync(path)?;
    Ok(disk)
}

fn write_new_identity(path: &Path, id: u64, disk: u64, peers: &str) -> io::Result<()> {
    let disk = disk_text(disk);
    let mut file = File::create(path.join(NEW_IDENTITY_FILE))?;
    file.write_all(
        format!("{IDENTITY_FORMAT}\nnode {id}\ndisk {disk}\npeers {peers}\n").as_bytes(),
    )?;
    file.sync_all()?;
    sync(path)
}

fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestDirectory;

    fn open(directory: &TestDirectory, id: u64, peers: &str) -> Result<DataDirectory, String> {
        let peers = peers.parse().unwrap();
        DataDirectory::open(directory.path(), id, &peers).map_err(|error| error.to_string())
    }

    #[test]
    fn a_directory_serves_one_process_of_one_node_at_a_time() {
        let directory = TestDirectory::new();
        let first = open(&directory, 1, "1=a:1").unwrap();
        assert!(
            open(&directory, 1, "1=a:1")
                .err()
                .unwrap()
                .contains("in use")
        );
        drop(first);
        assert!(
            open(&directory, 2, "1=a:1")
                .err()
                .unwrap()
                .contains("belongs to node 1")
        );
        let disk = open(&directory, 1, "1=a:1").unwrap().disk;
        assert_eq!(open(&directory, 1, "1=b:1,2=a:1,3=c:1").unwrap().disk, disk);
        assert_eq!(open(&directory, 1, "1=a:1").unwrap().disk, disk);
    }

    /// Each state that a crash in the middle of formatting may leave.
    #[test]
    fn formatting_that_was_interrupted_begins_anew_with_another_disk() {
        let whole = TestDirectory::new();
        let first = open(&whole, 1, "1=a:1").unwrap().disk;
        let path = whole.path();
        let state = |left: &[&str]| {
            fs::rename(path.join("identity"), path.join("identity.new")).unwrap();
            for group in GROUPS.iter().filter(|group| !left.contains(group)) {
                fs::remove_dir_all(path.join(group)).unwrap();
            }
        };
        let mut disk = first;
        for left in [&["meta", "offsets"][..], &["meta"], &[]] {
            state(left);
            let again = open(&whole, 1, "1=a:1").unwrap().disk;
            assert_ne!(again, disk);
            disk = again;
            for group in GROUPS {
                let log = LogStore::open(&path.join(group).join("log")).unwrap();
                assert!(log.is_of(&disk_text(disk)) && log.is_blank(), "{group}");
            }
        }
        // A half-written identity beside nothing else.
        let torn = TestDirectory::new();
        fs::write(torn.path().join("identity.new"), "millrace-contr").unwrap();
        assert!(open(&torn, 1, "1=a:1").is_ok());
    }

    #[test]
    fn a_directory_of_another_version_is_said_so() {
        let directory = TestDirectory::new();
        for (identity, said) in [
            ("1\nnode 2\npeers 2=a:1\n", "belongs to node 2"),
            (
                "2\nnode 1\ndisk 00000000002a\npeers 1=a:1\n",
                "no release wrote",
            ),
            ("4\nwho knows\n", "newer version: it has format 4"),
        ] {
            let identity = format!("millrace-controller {identity}");
            fs::write(directory.path().join("identity"), identity).unwrap();
            let error = open(&directory, 1, "1=a:1").err().unwrap();
            assert!(error.contains(said), "{error}");
        }
    }

    #[test]
    fn a_damaged_identity_is_said_so() {
        let directory = TestDirectory::new();
        fs::write(directory.path().join("identity"), [0xff, 0, 3]).unwrap();
        assert!(open(&directory, 1, "1=a:1").is_err());
        fs::remove_file(directory.path().join("identity")).unwrap();
        fs::create_dir(directory.path().join("meta")).unwrap();
        assert!(
            open(&directory, 1, "1=a:1")
                .err()
                .unwrap()
                .contains("corrupt")
        );
    }
}
