//! Remembers that recovery found a log with records missing.
//!
//! Recovery removes the evidence: it truncates the log and quarantines what follows. So it first writes a marker file, which stays until
//! the replica has agreed with a leader or has been elected itself. A crash in between then does not hide the loss.

use std::io;
use std::ops::Range;
use std::path::Path;

use crate::io::Io;
use crate::log::segments::scan::Scanner;
use crate::log::segments::segment::ignore_missing;
use crate::log::types::is_shortage;

/// Bytes behind a truncation point are saved in files of at most this size.
const QUARANTINE_FILE_BYTES: u64 = 4 << 20;

/// Which part of a log is missing. A missing prefix is worse: a follower cannot append it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Loss {
    Suffix,
    Prefix,
}

impl Loss {
    const ALL: [Loss; 2] = [Loss::Suffix, Loss::Prefix];

    /// The marker is an empty file of this name.
    fn marker(self) -> &'static str {
        match self {
            Loss::Suffix => "lost-suffix",
            Loss::Prefix => "lost-prefix",
        }
    }

    /// What the files of a partition's directory say.
    pub(crate) fn marked(names: &[String]) -> Option<Loss> {
        let is_marked = |loss: &Loss| names.iter().any(|name| name == loss.marker());
        Loss::ALL.into_iter().filter(is_marked).max()
    }

    /// A full disk does not keep the log closed: this process still reports the loss.
    pub(crate) async fn mark<I: Io>(self, io: &I, directory: &Path) -> io::Result<()> {
        let path = directory.join(self.marker());
        unless_shortage(io.replace_file(&path, Vec::new()).await)
    }
}

/// Copies what a segment holds in `range` to files beside it, for an operator to salvage.
pub(crate) async fn quarantine<I: Io>(io: &I, segment: &Path, range: Range<u64>) -> io::Result<()> {
    let mut scanner = Scanner::open(io, segment).await?;
    let end = scanner.file_bytes().min(range.end);
    for start in (range.start..end).step_by(QUARANTINE_FILE_BYTES as usize) {
        let length = QUARANTINE_FILE_BYTES.min(end - start) as usize;
        let bytes = scanner.bytes(start, length).await?.unwrap_or_default();
        // Zeros follow the last batch.
        if bytes.iter().all(|byte| *byte == 0) {
            break;
        }
        let path = segment.with_extension(format!("log.{start:010}.set-aside"));
        unless_shortage(io.replace_file(&path, bytes.to_vec()).await)?;
    }
    Ok(())
}

/// The marker of a tiered log that has lost the producer state of its uploaded batches.
pub(crate) const MISSING_PRODUCERS: &str = "producers.missing";

pub(crate) async fn mark_missing_producers<I: Io>(io: &I, directory: &Path) -> io::Result<()> {
    unless_shortage(
        io.replace_file(&directory.join(MISSING_PRODUCERS), Vec::new())
            .await,
    )
}

pub(super) fn unless_shortage(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if is_shortage(&error) => Ok(()),
        result => result,
    }
}

/// Removes the markers, durably.
pub(crate) async fn clear<I: Io>(io: &I, directory: &Path) -> io::Result<()> {
    for loss in Loss::ALL {
        ignore_missing(io.remove_file(&directory.join(loss.marker())).await)?;
    }
    io.sync_directory(directory).await
}
