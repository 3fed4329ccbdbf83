//! Tells a directory store from an empty mount point, or from another store, in its place.
//!
//! A mount can change between any two system calls. So a check looks for the object `owner` and for
//! the object in question through one handle of the directory.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{AtFlags, Mode, OFlags, open, openat, statat};
use rustix::io::Errno;

use super::{CHECK_DIRECTORY, Cause, OWNER, StoreError};

/// Room for a cluster id in UTF-16.
const OWNER_BYTES_MAX: u64 = 256;

/// Whether the store has the object. It fails unless the directory is the store of the cluster
/// that the name begins with. `None` for an object of no cluster.
pub(super) fn has_object(root: &Path, name: &str) -> Result<Option<bool>, StoreError> {
    let cluster = name.split_once('/').map(|(first, _)| first);
    let Some(cluster) = cluster.filter(|it| *it != CHECK_DIRECTORY) else {
        return Ok(None);
    };
    let shown = root.display();
    let failed =
        |error: io::Error| Cause::Unavailable.error(format!("cannot use {shown}: {error}"));
    let directory = open(root, OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
    let directory = directory.map_err(|error| failed(error.into()))?;
    if read_owner(&directory).map_err(failed)?.as_deref() != Some(cluster) {
        return Err(Cause::Unavailable.error(format!(
            "{shown} has no file `{OWNER}` with the id of cluster {cluster}; mount the right store, or write that file if it was deleted"
        )));
    }
    match statat(&directory, name, AtFlags::empty()) {
        Ok(_) => Ok(Some(true)),
        Err(Errno::NOENT) => Ok(Some(false)),
        Err(error) => Err(failed(error.into())),
    }
}

fn read_owner(directory: &OwnedFd) -> io::Result<Option<String>> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC;
    let file = match openat(directory, OWNER, flags, Mode::empty()) {
        Err(Errno::NOENT) => return Ok(None),
        opened => File::from(opened?),
    };
    let mut bytes = Vec::new();
    file.take(OWNER_BYTES_MAX).read_to_end(&mut bytes)?;
    let text = process_support::parse::text_lossy(&bytes);
    Ok(Some(text.trim_ascii().to_owned()))
}
