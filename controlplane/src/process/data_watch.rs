//! Notices that the data directory was removed, moved or covered by a mount while the controller runs.
//!
//! Writes to the open files would still succeed, so the controller would go on voting for entries
//! that it no longer has after a restart.

use crate::data::{GROUPS, IDENTITY_FILE};
use process_support::data_files::PinnedPath;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};
use tokio::task::spawn_blocking;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct DataWatch {
    data: PathBuf,
    pinned: Arc<[PinnedPath]>,
}

/// The files of a Raft group that are only ever replaced by newer ones.
#[derive(Clone, Default)]
struct Newest {
    log_file: Option<PathBuf>,
    has_snapshot: bool,
}

impl DataWatch {
    pub(crate) fn open(data: &Path) -> io::Result<DataWatch> {
        let logs = GROUPS.map(|group| data.join(group).join("log"));
        let paths = logs.into_iter().chain([data.join(IDENTITY_FILE)]);
        Ok(DataWatch {
            data: data.to_owned(),
            pinned: paths.map(PinnedPath::open).collect::<io::Result<_>>()?,
        })
    }

    /// Returns once a file is gone.
    pub(crate) async fn lost(&self) -> anyhow::Error {
        let mut known: [Newest; GROUPS.len()] = Default::default();
        loop {
            let pinned = self.pinned.clone();
            let data = self.data.clone();
            let before = known.clone();
            match spawn_blocking(move || check(&data, &pinned, before)).await {
                Ok(Ok(found)) => known = found,
                Ok(Err(path)) => {
                    return anyhow::anyhow!(
                        "{} was removed, moved or unmounted while the controller ran. Put it back, or start with an empty data directory while the other controllers have a majority",
                        path.display()
                    );
                }
                // The runtime is shutting down.
                Err(_) => {}
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }
}

/// The error is the path that is gone.
fn check(
    data: &Path,
    pinned: &[PinnedPath],
    mut known: [Newest; GROUPS.len()],
) -> Result<[Newest; GROUPS.len()], PathBuf> {
    if let Some(gone) = pinned.iter().find(|it| it.is_gone()) {
        return Err(gone.path().to_owned());
    }
    for (group, known) in GROUPS.iter().zip(&mut known) {
        let directory = data.join(group);
        // Other errors, such as a lack of descriptors, say nothing about the files.
        let Ok(found) = newest(&directory) else {
            continue;
        };
        if known.has_snapshot && !found.has_snapshot {
            return Err(directory.join("snapshot"));
        }
        // A listing can miss a new file and the old one that it replaces, so a second one confirms.
        let is_older = |it: &Newest| it.log_file < known.log_file;
        if is_older(&found) && newest(&directory).is_ok_and(|it| is_older(&it)) {
            return Err(known.log_file.clone().unwrap_or(directory));
        }
        *known = found;
    }
    Ok(known)
}

fn newest(group: &Path) -> io::Result<Newest> {
    let mut log_file = None;
    for entry in fs::read_dir(group.join("log"))? {
        let path = Some(entry?.path()).filter(|it| it.extension().is_some_and(|it| it == "wal"));
        log_file = log_file.max(path);
    }
    Ok(Newest {
        log_file,
        has_snapshot: group.join("snapshot").try_exists()?,
    })
}
