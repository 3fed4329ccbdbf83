//! Writes the files of local clusters and of `setup`.

use anyhow::{Context, Result};
use std::fs;
use std::path::Path;

/// Writes a file so that a reader sees either the old or the new content.
pub(crate) fn replace_file(path: &Path, text: &str, mode: u32) -> Result<()> {
    use std::io::Write;
    use std::os::unix::fs::OpenOptionsExt;

    let temporary = path.with_extension("new");
    let mut options = fs::File::options();
    options.write(true).create(true).truncate(true).mode(mode);
    let file = options.open(&temporary);
    file.and_then(|mut file| file.write_all(text.as_bytes()))
        .and_then(|()| fs::rename(&temporary, path))
        .with_context(|| format!("cannot write {}", path.display()))
}
