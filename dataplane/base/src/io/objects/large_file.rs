//! Writes a large object to a directory in small flushes. One large flush would hold up the logs' writes if they share the device.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

pub(super) const FLUSH_BYTES: usize = 1 << 20;

/// Returns false, having done nothing, if the object's directory does not exist yet.
pub(super) fn write(path: &Path, bytes: &[u8]) -> io::Result<bool> {
    // Listings skip this suffix.
    let mut temporary = path.as_os_str().to_owned();
    temporary.push("#0");
    let mut file = match File::create(&temporary) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        file => file?,
    };
    let mut chunks = bytes.chunks(FLUSH_BYTES);
    let written =
        chunks.try_for_each(|chunk| file.write_all(chunk).and_then(|()| file.sync_data()));
    if let Err(error) = written.and_then(|()| fs::rename(&temporary, path)) {
        // The first error matters more than one in cleaning up.
        let _ = fs::remove_file(&temporary);
        return Err(error);
    }
    File::open(path.parent().unwrap_or(path))?.sync_all()?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_appears_whole_and_a_failure_leaves_no_file() {
        let directory = std::env::temp_dir().join(format!("millrace-large-{}", std::process::id()));
        let bytes = Vec::from_iter((0..2 * FLUSH_BYTES + 5).map(|it| (it % 251) as u8));
        assert!(!write(&directory.join("a"), &bytes).unwrap());
        fs::create_dir_all(directory.join("occupied/by")).unwrap();
        assert!(write(&directory.join("a"), &bytes).unwrap());
        assert!(write(&directory.join("occupied"), &bytes).is_err());
        assert!(fs::read(directory.join("a")).unwrap() == bytes);
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 2);
        fs::remove_dir_all(directory).unwrap();
    }
}
