//! Opens a file that the cleaner wrote. It was complete and synced before it got its name, so it is never truncated or appended to.

use std::io;
use std::path::Path;

use wire::BatchHeader;
use wire::marker::{self, TransactionMarker};

use crate::io::Io;
use crate::log::format::checkpoint::{Checkpoint, SegmentSummary};
use crate::log::format::index::Index;
use crate::log::segments::cleaned::CleanedName;
use crate::log::segments::scan::Scanner;
use crate::log::segments::segment::Segment;
use crate::log::types::Offset;

/// `None` if the file lacks some of the offsets in its name. Unless a `checkpoint` covers the file, `accept` sees each batch header.
/// CRCs are left to the reads and the scrub, which can have a corrupt batch repaired. Only a marker must be intact now,
/// because it decides what consumers see.
pub(super) async fn open<I: Io>(
    io: &I,
    directory: &Path,
    name: CleanedName,
    checkpoint: Option<&Checkpoint>,
    mut accept: impl FnMut(&BatchHeader, Option<TransactionMarker>) -> bool,
) -> io::Result<Option<Segment<I>>> {
    let mut scanner = Scanner::open(io, &directory.join(name.file_name())).await?;
    let bytes = scanner.file_bytes();
    let segment_of = |summary: &SegmentSummary| Segment::cleaned(directory, name, summary);
    let is_complete = |it: &SegmentSummary| (it.next, it.bytes) == (name.next, bytes);
    let mut index = Index::new(name.base);
    if let Some(Checkpoint { segments, .. }) = checkpoint {
        let listed = segments.binary_search_by_key(&name.base, |listed| listed.base);
        let mut summary = listed.ok().map(|at| segments[at]).filter(is_complete);
        if summary.is_none() {
            let stored = segment_of(&SegmentSummary::of(&index));
            let stored = stored.load_index(io, bytes).await?;
            summary = stored.as_ref().map(SegmentSummary::of).filter(is_complete);
        }
        if let Some(summary) = summary {
            return Ok(Some(segment_of(&summary)));
        }
    }
    loop {
        let (position, offset) = (index.covered_bytes(), index.next_offset());
        let Some(header) = scanner.header(position, offset..=offset).await? else {
            break;
        };
        let Ok(length) = header.batch_bytes() else {
            break;
        };
        if checkpoint.is_none() {
            let attributes = header.attributes;
            let may_be_marker = length == marker::BATCH_BYTES
                && (attributes.is_control() || attributes.is_transactional());
            if may_be_marker && !scanner.is_whole(position, &header).await?
                || !accept(&header, scanner.marker(position, &header).await?)
            {
                break;
            }
        }
        // Only the summary is used, so the index needs no entries.
        let next = Offset(header.last_offset() + 1);
        index.append(offset, next, length, header.max_timestamp, u32::MAX);
    }
    let summary = Some(SegmentSummary::of(&index)).filter(is_complete);
    Ok(summary.as_ref().map(segment_of))
}
