//! The logs of a support bundle: this host's journal, and files that the user names.

use super::archive::{Archive, file_name};
use super::commands::capture;
use anyhow::{Context, Result, ensure};
use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::Command;

const UNITS: [&str; 2] = ["millrace-broker", "millrace-controller"];
const JOURNAL_LINES_MAX: usize = 100_000;
/// From the end of each file.
const FILE_BYTES_MAX: u64 = 32 << 20;
/// From the start of each file, to recognize data files such as the Raft log, which has SCRAM keys.
const SAMPLE_BYTES: u64 = 512;

/// A host without systemd has no journal.
pub(super) fn collect_journal(seconds: u64, archive: &mut Archive) -> Result<()> {
    if !Path::new("/run/systemd/system").exists() {
        return Ok(());
    }
    for unit in UNITS {
        let mut command = Command::new("journalctl");
        command.args(["--no-pager", "--output=short-iso-precise", "--unit", unit]);
        command.arg(format!("--since=-{seconds}s"));
        command.arg(format!("--lines={JOURNAL_LINES_MAX}"));
        // Its hints say if the user may not read the journal.
        let text = capture(command).map(|it| [it.stderr, it.stdout].concat());
        archive.add(&format!("logs/{unit}.journal"), text)?;
    }
    Ok(())
}

pub(super) fn collect_files(paths: &[PathBuf], archive: &mut Archive) -> Result<()> {
    for path in paths {
        let files = match path.is_dir() {
            true => log_files(path).with_context(|| format!("cannot list {}", path.display()))?,
            false => vec![path.clone()],
        };
        for file in files {
            let name = file_name(file.to_string_lossy().trim_start_matches(['/', '.']));
            archive.add(&format!("logs/{name}"), tail(&file))?;
        }
    }
    Ok(())
}

fn log_files(directory: &Path) -> std::io::Result<Vec<PathBuf>> {
    let paths = std::fs::read_dir(directory)?.map(|entry| Ok(entry?.path()));
    let mut paths = paths.collect::<std::io::Result<Vec<_>>>()?;
    paths.retain(|it| it.extension().is_some_and(|it| it == "log"));
    paths.sort();
    Ok(paths)
}

fn tail(path: &Path) -> Result<Vec<u8>> {
    ensure!(path.metadata()?.is_file(), "it is not a regular file");
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    ensure!(
        stem.bytes().take_while(u8::is_ascii_digit).count() < 20,
        "it is a segment with records, not a server's log"
    );
    let mut file = File::open(path)?;
    let mut start = Vec::new();
    file.by_ref().take(SAMPLE_BYTES).read_to_end(&mut start)?;
    ensure!(!start.contains(&0), "it is binary, not a server's log");
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(FILE_BYTES_MAX)))?;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}
