//! Lets a broker start on a full disk, with space from the reserve files of the previous process. The shards restore them afterwards.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::io::BLOCK_BYTES;
use crate::log::is_out_of_space;
use crate::log::reserve::{HOLE_BYTES, PREFIX};

/// The small files that a start writes fit in this.
const START_BYTES: u64 = 256 * 1024;

/// Removes the reserve files of shards that no longer exist, and those that were copied without their blocks.
pub(super) fn remove_unused(data: &Path, shards: usize) {
    for (shard, path) in files(data) {
        let is_sparse = |it: fs::Metadata| it.blocks() * 512 + HOLE_BYTES < it.len();
        if (shard >= shards || fs::metadata(&path).is_ok_and(is_sparse))
            && let Err(error) = fs::remove_file(&path)
        {
            tracing::warn!(file = %path.display(), %error, "cannot remove an unused disk reserve");
        }
    }
}

/// Releases space for small files if `free` is too little for them.
pub(super) fn release_for_start(data: &Path, free: u64) {
    if free < START_BYTES {
        release(data, START_BYTES);
    }
}

/// Repeats an idempotent step with more and more of the reserve while it fails for lack of space.
pub(super) fn retrying<T>(data: &Path, step: impl Fn() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let needs_space = |error: &anyhow::Error| {
        let mut causes = error.chain();
        causes.any(|cause| {
            cause
                .downcast_ref::<io::Error>()
                .is_some_and(is_out_of_space)
        })
    };
    let mut bytes = START_BYTES;
    loop {
        match step() {
            Err(error) if needs_space(&error) && release(data, bytes) => bytes *= 2,
            result => return result,
        }
    }
}

/// Releases up to `bytes` of each file. Returns whether any had space to release.
fn release(data: &Path, bytes: u64) -> bool {
    let shrink = |path: &Path| -> io::Result<bool> {
        let file = OpenOptions::new().write(true).open(path)?;
        let length = file.metadata()?.len();
        file.set_len(length.saturating_sub(bytes))?;
        file.sync_all()?;
        Ok(length >= HOLE_BYTES + BLOCK_BYTES as u64)
    };
    let mut has_released = false;
    for (_, path) in files(data) {
        match shrink(&path) {
            Ok(had_space) => has_released |= had_space,
            Err(error) => {
                tracing::warn!(file = %path.display(), %error, "cannot release the disk reserve")
            }
        }
    }
    has_released
}

fn files(data: &Path) -> Vec<(usize, PathBuf)> {
    let entries = fs::read_dir(data).into_iter().flatten().flatten();
    let files = entries.filter_map(|entry| {
        let shard = entry
            .file_name()
            .to_str()?
            .strip_prefix(PREFIX)?
            .parse()
            .ok()?;
        Some((shard, entry.path()))
    });
    files.collect()
}
