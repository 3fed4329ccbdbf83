//! What the file system under a directory can do, tried out: unbuffered writes of our blocks, and space reserved ahead of them.
//!
//! Asked once, before anything of a broker runs. What a file system says of itself differs between kernels, so a block is written.

use std::ffi::CString;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::memory::{BLOCK_BYTES, Buffer};

const PROBE_FILE: &str = ".file-system-probe";
const RESERVED_BYTES: libc::off_t = 16 * BLOCK_BYTES as libc::off_t;

/// What files in a directory can be used with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileSystem {
    /// Unbuffered reads and writes of [`BLOCK_BYTES`]; without them the page cache has to be used.
    pub unbuffered: bool,
    /// Whether space can be reserved without writing it.
    pub reserves: bool,
    /// There is no room for one block now, so that nothing more could be found out.
    pub full: bool,
}

/// Tries both with a file in `directory`, which is made if it is not there. An error is one that no broker could live with.
pub fn probe_directory(directory: &Path) -> io::Result<FileSystem> {
    fs::create_dir_all(directory)?;
    let probe = Probe(directory.join(PROBE_FILE));
    let mut found = FileSystem {
        unbuffered: true,
        reserves: true,
        full: false,
    };
    let opened = probe.open(libc::O_DIRECT);
    let file = match opened.and_then(|file| write_block(&file).map(|()| file)) {
        // No unbuffered mode, or one for larger blocks only.
        Err(error) if is_refusal(&error) => {
            found.unbuffered = false;
            probe
                .open(0)
                .and_then(|file| write_block(&file).map(|()| file))
        }
        result => result,
    };
    match file.and_then(|file| reserve(&file)) {
        Ok(()) => {}
        Err(error) if is_refusal(&error) => found.reserves = false,
        Err(error) if is_full(&error) => found.full = true,
        Err(error) => return Err(error),
    }
    Ok(found)
}

/// How large a file system is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VolumeBytes {
    pub total: u64,
    /// What this process may still take.
    pub usable: u64,
    /// Less than `total - usable` if the file system reserves blocks.
    pub used: u64,
}

/// Of the one that `path` is on.
pub fn volume_bytes(path: &Path) -> io::Result<VolumeBytes> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    let mut found = std::mem::MaybeUninit::<libc::statvfs>::uninit();
    // SAFETY: the path ends with a zero, and the kernel writes one structure; both outlive the call.
    let result = unsafe { libc::statvfs(path.as_ptr(), found.as_mut_ptr()) };
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: a call that succeeds has filled it in.
    let found = unsafe { found.assume_init() };
    Ok(VolumeBytes {
        total: found.f_blocks * found.f_frsize,
        usable: found.f_bavail * found.f_frsize,
        used: found.f_blocks.saturating_sub(found.f_bfree) * found.f_frsize,
    })
}

/// Removed when it goes out of scope.
struct Probe(PathBuf);

impl Probe {
    fn open(&self, flags: i32) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true);
        options.custom_flags(flags).open(&self.0)
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        // What is left is found and overwritten the next time.
        let _ = fs::remove_file(&self.0);
    }
}

fn write_block(file: &File) -> io::Result<()> {
    let mut block = Buffer::allocate(BLOCK_BYTES).ok_or(io::ErrorKind::OutOfMemory)?;
    block.append(BLOCK_BYTES, |bytes| bytes.fill(1));
    // Not at the file's start, so that the position's alignment is tried too.
    file.write_all_at(block.as_slice(), BLOCK_BYTES as u64)?;
    file.sync_data()
}

fn reserve(file: &File) -> io::Result<()> {
    // SAFETY: the descriptor is open for as long as `file` lives; no memory is involved.
    let result = unsafe { libc::fallocate(file.as_raw_fd(), 0, 0, RESERVED_BYTES) };
    if result < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(())
    }
}

fn is_refusal(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::EINVAL | libc::EOPNOTSUPP | libc::ENOSYS)
    )
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_made_and_found_out_about_and_left_empty() {
        let directory = std::env::temp_dir().join(format!("millrace-probe-{}", std::process::id()));
        let found = probe_directory(&directory).unwrap();
        assert!(!found.full);
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 0);
        fs::remove_dir(&directory).unwrap();
    }

    #[test]
    fn a_volume_has_no_more_to_give_than_it_is_large() {
        let found = volume_bytes(&std::env::temp_dir()).unwrap();
        assert!(found.usable <= found.total && found.total > 0, "{found:?}");
        assert!(volume_bytes(Path::new("/no/such/directory")).is_err());
    }

    #[test]
    fn a_directory_that_cannot_be_is_an_error() {
        let file = std::env::temp_dir().join(format!("millrace-probe-file-{}", std::process::id()));
        fs::write(&file, "in the way").unwrap();
        assert!(probe_directory(&file.join("data")).is_err());
        fs::remove_file(&file).unwrap();
    }
}
