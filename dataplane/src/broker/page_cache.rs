//! Makes recovery read what the disk has, and not what the page cache has kept.
//!
//! Linux marks the pages of a failed flush as clean. The next process would read them, and its
//! flush would succeed without writing them. Direct I/O avoids that, but some file systems lack it,
//! and others accept it and use the cache anyway.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{Advice, fadvise};

/// Drops the clean pages of the segments below `data`, and of the journals.
pub(super) fn discard(data: &Path, journals: Option<&Path>) {
    let partitions = list(&data.join("topics")).flat_map(|topic| list(&topic));
    for partition in partitions {
        discard_files(&partition, "log");
    }
    // The last process may have had no `--journal-dir`.
    discard_files(&data.join("journal"), "journal");
    if let Some(directory) = journals {
        discard_files(directory, "journal");
    }
}

/// Recovery reports what cannot be listed or opened.
fn list(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.path())
}

fn discard_files(directory: &Path, extension: &str) {
    for path in list(directory) {
        if path.extension().is_some_and(|it| it == extension)
            && path.is_file()
            && let Ok(file) = File::open(&path)
            && let Err(error) = fadvise(&file, 0, None, Advice::DontNeed)
        {
            let error = io::Error::from(error);
            tracing::warn!(file = %path.display(), %error, "cannot drop the file's cached pages");
        }
    }
}
