//! Removes the temporary files that killed brokers have left in a directory store.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

/// Removes the unfinished uploads whose names `is_wanted` accepts.
pub(super) fn remove_unfinished(
    directory: &Path,
    is_wanted: impl Fn(&str) -> bool,
) -> io::Result<()> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        // An upload writes to the object's name with `#` and a number.
        let parts = name.to_str().and_then(|it| it.split_once('#'));
        if parts.is_some_and(|(name, number)| number.parse::<u64>().is_ok() && is_wanted(name)) {
            ignore_missing(fs::remove_file(entry.path()))?;
        }
    }
    Ok(())
}

/// Files of other programs keep the directory.
pub(super) fn remove_directory(directory: &Path) -> io::Result<()> {
    remove_unfinished(directory, |_| true)?;
    match fs::remove_dir(directory) {
        Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => Ok(()),
        removed => ignore_missing(removed),
    }
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_and_running_uploads_stay() {
        let directory = std::env::temp_dir().join(format!("millrace-left-{}", std::process::id()));
        fs::create_dir(&directory).unwrap();
        for name in ["1.records", "1.records#1", "2.records#0"] {
            fs::write(directory.join(name), b"secret").unwrap();
        }
        let count = || fs::read_dir(&directory).unwrap().count();
        remove_unfinished(&directory, |name| name < "2").unwrap();
        assert_eq!(count(), 2);
        remove_directory(&directory).unwrap();
        assert_eq!(count(), 1);
        fs::remove_file(directory.join("1.records")).unwrap();
        remove_directory(&directory).unwrap();
        assert!(!directory.exists());
    }
}
