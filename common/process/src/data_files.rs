//! Checks of a server's data directory that brokers and controllers share.

use rustix::fs::{Access, AtFlags, CWD, accessat};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// A file or directory that must stay at its path.
pub struct PinnedPath {
    path: PathBuf,
    /// The device and the inode.
    id: (u64, u64),
    /// While it is open, no other file can get its inode.
    _file: File,
}

impl PinnedPath {
    pub fn open(path: PathBuf) -> io::Result<PinnedPath> {
        let file = File::open(&path)?;
        let found = file.metadata()?;
        Ok(PinnedPath {
            path,
            id: (found.dev(), found.ino()),
            _file: file,
        })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether it was removed, moved, replaced or covered by a mount. It blocks on the disk.
    pub fn is_gone(&self) -> bool {
        match fs::metadata(&self.path) {
            Ok(found) => (found.dev(), found.ino()) != self.id,
            Err(error) => matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
        }
    }
}

/// Names the first file below `data` that this process may not read and write.
///
/// Recovery would take such a file for damaged or lost, although `chown` brings it back.
pub fn check_access(data: &Path) -> io::Result<()> {
    let user = rustix::process::geteuid();
    let Some(denied) = (!user.is_root()).then(|| find_denied(data)).flatten() else {
        return Ok(());
    };
    let owner =
        fs::metadata(&denied).map(|it| format!(", and the file belongs to user {}", it.uid()));
    let text = format!(
        "cannot read and write {}: permission denied. This server runs as user {}{}. Nothing is damaged: run `chown -R {1} {}` and `chmod -R u+rwX {3}`",
        denied.display(),
        user.as_raw(),
        owner.unwrap_or_default(),
        crate::shell::quoted(data)
    );
    Err(io::Error::new(ErrorKind::PermissionDenied, text))
}

/// Other errors are left to the code that opens the file.
fn find_denied(directory: &Path) -> Option<PathBuf> {
    if is_denied(directory, Access::EXEC_OK) {
        return Some(directory.to_owned());
    }
    let mut entries = fs::read_dir(directory).ok()?.flatten();
    entries.find_map(|entry| {
        // File systems put these at their root, which may be the data directory.
        let name = entry.file_name();
        if name == "lost+found" || name.as_encoded_bytes().starts_with(b".") {
            return None;
        }
        let path = entry.path();
        if entry.file_type().ok()?.is_dir() {
            find_denied(&path)
        } else {
            is_denied(&path, Access::empty()).then_some(path)
        }
    })
}

fn is_denied(path: &Path, further: Access) -> bool {
    let access = Access::READ_OK | Access::WRITE_OK | further;
    accessat(CWD, path, access, AtFlags::EACCESS) == Err(rustix::io::Errno::ACCESS)
}
