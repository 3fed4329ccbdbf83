//! Tells whether a directory can hold a pool's file. The kernel refuses to register pages of a file on a disk with a ring.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

/// Fails unless `directory` is on a tmpfs.
pub fn require_tmpfs(directory: &Path) -> io::Result<()> {
    let directory = File::open(directory)?;
    let mut found = std::mem::MaybeUninit::<libc::statfs>::uninit();
    // SAFETY: the descriptor is open, and the kernel writes one structure, which outlives the call.
    if unsafe { libc::fstatfs(directory.as_raw_fd(), found.as_mut_ptr()) } < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: a call that succeeds has filled it in.
    let found = unsafe { found.assume_init() };
    if found.f_type == libc::TMPFS_MAGIC {
        Ok(())
    } else {
        Err(io::Error::new(io::ErrorKind::Unsupported, "not a tmpfs"))
    }
}
