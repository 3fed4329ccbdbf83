//! Reads the golden files.

use std::fs;
use std::path::{Path, PathBuf};

pub(super) fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/golden")
}

/// Writes a file that is missing, where that was asked for.
pub(super) fn golden(name: &str, current: impl FnOnce() -> Vec<u8>) -> Vec<u8> {
    let path = directory().join(name);
    if !path.exists() && std::env::var_os("MILLRACE_WRITE_GOLDEN").is_some() {
        fs::write(&path, current()).unwrap();
    }
    fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}
