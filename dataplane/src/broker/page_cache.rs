//! Makes recovery read what the disk has, and not what the page cache has kept.
//!
//! Linux marks the pages of a failed flush as clean. The next process would read them, and its
//! flush would succeed without writing them. Direct I/O avoids that, but some file systems lack it,
//! and others accept it and use the cache anyway.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use rustix::fs::{Advice, fadvise};

/// Drops the clean pages of the segments below `data`, and of the journals.
pub(super) fn discard(data: &Path, journals: Option<&Path>) {
    discard_below(&data.join("topics"), |path| {
        path.extension().is_some_and(|it| it == "log")
    });
    discard_below(&data.join("journal"), |_| true);
    if let Some(journals) = journals {
        discard_below(journals, |_| true);
    }
}

/// Recovery reports what cannot be listed or opened.
fn discard_below(directory: &Path, is_wanted: fn(&Path) -> bool) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let path = entry.path();
        let Ok(kind) = entry.file_type() else {
            continue;
        };
        if kind.is_dir() {
            discard_below(&path, is_wanted);
        } else if kind.is_file()
            && is_wanted(&path)
            && let Ok(file) = File::open(&path)
            && let Err(error) = fadvise(&file, 0, None, Advice::DontNeed)
        {
            let error = io::Error::from(error);
            tracing::warn!(file = %path.display(), %error, "cannot drop the file's cached pages");
        }
    }
}
