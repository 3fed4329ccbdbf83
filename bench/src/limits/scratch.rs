//! The file that is measured: prewritten, on a file system that takes unbuffered writes. It loses its name as soon as it is there, so it is
//! gone with this process, whatever ends it.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::host::file_system;

/// A prewritten file is a multiple of this.
const PREWRITE_BYTES: u64 = 2 << 20;

pub(super) struct Scratch {
    directory: PathBuf,
    path: PathBuf,
    /// What the path leads to.
    _file: File,
}

impl Scratch {
    pub(super) fn open(directory: &Path, file_bytes: u64) -> Result<Self> {
        let directory = directory
            .canonicalize()
            .with_context(|| format!("cannot use {}", directory.display()))?;
        let shown = directory.display();
        let kind = file_system(&directory)?;
        ensure!(
            !["tmpfs", "ramfs"].contains(&kind.as_str()),
            "{shown} is in memory, not on a disk: choose another directory with --data"
        );
        let file = nameless_file(&directory)
            .with_context(|| format!("cannot create a file in {shown}"))?;
        let path = PathBuf::from(format!(
            "/proc/{}/fd/{}",
            std::process::id(),
            file.as_raw_fd()
        ));
        prewrite(&path, file_bytes).with_context(|| format!("cannot write a file in {shown}"))?;
        OpenOptions::new()
            .read(true)
            .write(true)
            .custom_flags(libc::O_DIRECT)
            .open(&path)
            .with_context(|| {
                format!("{shown} does not support O_DIRECT: choose another directory with --data")
            })?;
        Ok(Self {
            directory,
            path,
            _file: file,
        })
    }

    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Valid while this process runs.
    pub(super) fn file(&self) -> &Path {
        &self.path
    }
}

fn nameless_file(directory: &Path) -> io::Result<File> {
    let name = format!("millrace-limits-{}", std::process::id());
    let named = directory.join(name);
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .open(&named)?;
    fs::remove_file(&named)?;
    Ok(file)
}

/// Makes the file's blocks written ones, because a write into reserved blocks also changes metadata.
fn prewrite(path: &Path, bytes: u64) -> io::Result<()> {
    if fs::metadata(path).is_ok_and(|metadata| metadata.len() == bytes) {
        return Ok(());
    }
    let mut file = File::create(path)?;
    let zeros = vec![0; PREWRITE_BYTES as usize];
    for _ in 0..bytes / PREWRITE_BYTES {
        file.write_all(&zeros)?;
    }
    file.sync_all()
}
