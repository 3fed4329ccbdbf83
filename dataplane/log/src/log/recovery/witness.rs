//! Evidence of the last bytes that a killed process wrote to a log.
//!
//! Its shared memory shows those bytes, but the next process reuses that memory. So their position and checksum are kept as the name of
//! an empty file in the partition's directory, until a checkpoint covers them or a truncation removes them. A log that lacks the bytes
//! has lost records since the kill, or was restored from a copy that is too recent for the broker's replica checkpoint to notice.

use std::io;
use std::path::Path;

use crate::io::{Io, OpenMode};
use crate::log::format::checkpoint::Checkpoint;
use crate::log::format::start_marker;
use crate::log::segments::cleaned::CleanedName;
use crate::log::segments::scan::Scanner;
use crate::log::segments::segment::{base_of, ignore_missing, segment_path};
use crate::log::types::Offset;

/// At most so many of a log's last bytes are compared with its file.
pub(crate) const BYTES_MAX: usize = 16 << 10;

/// Ordered by where the bytes end.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Witness {
    segment: Offset,
    end: u64,
    length: usize,
    crc: u32,
}

impl Witness {
    pub(crate) fn of(segment: Offset, end: u64, bytes: &[u8]) -> Witness {
        Witness {
            segment,
            end,
            length: bytes.len(),
            crc: crc32c::crc32c(bytes),
        }
    }

    fn name(&self) -> String {
        let (segment, end) = (self.segment.0, self.end);
        format!("{segment:020}-{end}-{}-{}.witness", self.length, self.crc)
    }

    fn parse(name: &str) -> Option<Witness> {
        let mut parts = name.strip_suffix(".witness")?.split('-');
        let witness = Witness {
            segment: Offset(parts.next()?.parse().ok()?),
            end: parts.next()?.parse().ok()?,
            length: parts.next()?.parse().ok()?,
            crc: parts.next()?.parse().ok()?,
        };
        (witness.length <= BYTES_MAX && witness.length as u64 <= witness.end).then_some(witness)
    }

    /// Those among the files of a partition's directory.
    pub(crate) fn stored(names: &[String]) -> impl Iterator<Item = Witness> {
        names.iter().filter_map(|name| Witness::parse(name))
    }

    /// Not synced: it only has to last as long as the shared memory would have.
    pub(crate) async fn store<I: Io>(&self, io: &I, directory: &Path) -> io::Result<()> {
        let path = directory.join(self.name());
        io.open(&path, OpenMode::DirectCreate).await.map(drop)
    }

    pub(crate) fn ends_by(&self, segment: Offset, position: u64) -> bool {
        (self.segment, self.end) <= (segment, position)
    }

    pub(crate) fn is_covered_by(&self, checkpoint: Option<&Checkpoint>) -> bool {
        checkpoint.is_some_and(|it| self.ends_by(it.recovery.segment, it.recovery.position))
    }

    /// Whether a log neither has these bytes nor has deleted their segment.
    pub(crate) async fn is_lost<I: Io>(
        &self,
        io: &I,
        directory: &Path,
        names: &[String],
        checkpoint: Option<&Checkpoint>,
    ) -> io::Result<bool> {
        let mut scanner = match Scanner::open(io, &segment_path(directory, self.segment)).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(is_segment_lost(self.segment, self.end, names, checkpoint));
            }
            scanner => scanner?,
        };
        scanner.stop_reading_ahead();
        let position = self.end - self.length as u64;
        let found = scanner.bytes(position, self.length).await?;
        Ok(found.is_none_or(|found| crc32c::crc32c(&found) != self.crc))
    }
}

/// Whether a missing segment, which held bytes up to `end`, was the log's last and was not deleted or replaced by the log itself.
pub(crate) fn is_segment_lost(
    segment: Offset,
    end: u64,
    names: &[String],
    checkpoint: Option<&Checkpoint>,
) -> bool {
    let is_deleted = match checkpoint {
        // The log start can lie inside the segment, so the checkpoint must also cover the bytes.
        Some(it) => {
            it.log_start > segment && (it.recovery.segment, it.recovery.position) >= (segment, end)
        }
        None => start_marker::offsets(names).any(|start| start > segment),
    };
    let mut cleaned = names.iter().filter_map(|name| CleanedName::parse(name));
    !is_deleted
        && names.iter().all(|name| base_of(name) < Some(segment))
        && !cleaned.any(|it| it.contains(segment) || it.base > segment)
}

/// Removes all stored witnesses but `kept`, durably: other bytes may take their place.
pub(crate) async fn remove_except<I: Io>(
    io: &I,
    directory: &Path,
    names: &[String],
    kept: Option<Witness>,
) -> io::Result<()> {
    let mut is_changed = false;
    for witness in Witness::stored(names).filter(|it| Some(*it) != kept) {
        ignore_missing(io.remove_file(&directory.join(witness.name())).await)?;
        is_changed = true;
    }
    if is_changed {
        io.sync_directory(directory).await?;
    }
    Ok(())
}
