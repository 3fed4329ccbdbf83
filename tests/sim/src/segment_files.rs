//! Parses the names of segment files, independently of the log.

#![allow(clippy::unwrap_used, reason = "a test's helpers fail with the test")]

use std::path::{Path, PathBuf};

/// The segment files that count, with their base offsets. `<base>-<next>-<generation>.log` is the cleaner's output, and supersedes the
/// files of earlier generations that begin in its range.
pub fn live_segments(files: Vec<PathBuf>) -> Vec<(i64, PathBuf)> {
    let names: Vec<[i64; 3]> = files.iter().map(|file| parse_name(file)).collect();
    let is_superseded = |[base, _, generation]: [i64; 3]| {
        let supersedes = |by: &[i64; 3]| (by[0]..by[1]).contains(&base) && by[2] > generation;
        names.iter().any(supersedes)
    };
    let live = names
        .iter()
        .zip(files)
        .filter(|(name, _)| !is_superseded(**name));
    live.map(|(name, file)| (name[0], file)).collect()
}

/// A segment file's base offset, next offset and generation. The last two are -1 unless the cleaner wrote it.
pub fn parse_name(file: &Path) -> [i64; 3] {
    let stem = file.file_stem().unwrap().to_string_lossy();
    let mut numbers = stem.split('-').map(|number| number.parse().unwrap());
    [(); 3].map(|()| numbers.next().unwrap_or(-1))
}
