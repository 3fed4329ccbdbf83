//! Keeps a server's files from the other users of its host.
//!
//! Access for the group alone is taken as deliberate, and stays.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rustix::fs::Mode;
use rustix::process::umask;

/// Sets the umask to 077, unless it already denies others everything.
pub fn restrict_new_files() {
    let inherited = umask(Mode::RWXG | Mode::RWXO);
    if inherited.contains(Mode::RWXO) {
        umask(inherited);
    }
}

/// Restricts a file or directory to its owner if it exists and others have access to it. A file
/// system without modes is no reason to stop, so a failure is only logged.
pub fn restrict(path: &Path) {
    let restricted = fs::metadata(path).and_then(|metadata| {
        let mode = metadata.permissions().mode();
        if mode & 0o007 == 0 {
            return Ok(());
        }
        fs::set_permissions(path, Permissions::from_mode(mode & 0o7700))
    });
    if let Err(error) = restricted
        && error.kind() != io::ErrorKind::NotFound
    {
        let path = path.display();
        tracing::warn!(%path, %error, "cannot restrict this to its owner; other users of the host may read it");
    }
}
