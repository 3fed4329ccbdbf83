//! Decides what a partition's copy needs at a cut. It has no I/O.

use crate::messages::backup::Sample;
use crate::messages::backup::catalog::{Entry, LogCopy};

/// The pieces of a level are merged into one of the next after this many of their own periods.
const MERGE_FACTOR: u64 = 8;
/// Its pieces are merged with each other, after 4,096 cuts: about a day.
pub(super) const LEVEL_MAX: u8 = 4;
/// A compacted log that has been cleaned is copied again after this long, so that deleted keys go.
const REWRITE_MS: i64 = 86_400_000;
/// A smaller saving is not worth a rewrite before that.
const REWRITE_BYTES_MIN: u64 = 256 << 10;

/// Replaces the pieces from `first` on with one.
#[derive(Debug, PartialEq)]
pub(super) struct Merge {
    pub(super) first: usize,
    pub(super) level: u8,
}

impl Merge {
    /// A new piece follows the others.
    pub(super) fn none(copy: &LogCopy) -> Merge {
        Merge {
            first: copy.pieces.len(),
            level: 0,
        }
    }
}

/// All partitions merge at the same sequence numbers, so a shared object dies as a whole.
/// The first `fixed` pieces stay as they are.
pub(super) fn due_merge(copy: &LogCopy, sequence: u64, fixed: usize) -> Option<Merge> {
    (1..=LEVEL_MAX).rev().find_map(|level| {
        let period = MERGE_FACTOR.pow(level.into());
        let mut pieces = copy.pieces[fixed..].iter();
        let first = fixed + pieces.position(|it| it.level < level || level == LEVEL_MAX)?;
        let oldest = copy.pieces[first..]
            .iter()
            .map(|it| it.object.sequence)
            .min()?;
        (oldest / period < sequence / period).then_some(Merge { first, level })
    })
}

pub(super) fn is_rewrite_due(copy: &LogCopy, sample: &Sample, now_ms: i64) -> bool {
    let is_large = copy.bytes() > 2 * sample.bytes + REWRITE_BYTES_MIN;
    let is_old = now_ms.saturating_sub(copy.begun_ms) > REWRITE_MS;
    // A log that was not cleaned further may still have lost tombstones.
    let has_changed = |cleaned| cleaned > copy.cleaned || copy.bytes() > sample.bytes;
    sample
        .cleaned
        .is_some_and(|it| is_large || is_old && has_changed(it))
}

/// For a new cut. The cleaner removes a record only in favour of a committed one, so what the
/// copies have read before the cut depends on no transaction that is open in it.
pub(super) fn note_cut(entry: &mut Entry, sample: &Sample) {
    for copy in std::iter::once(&mut entry.copy).chain(&mut entry.rewrite) {
        if copy.superseding_end <= sample.end {
            copy.superseding_end = copy.superseding_end.min(sample.stable_end);
        }
    }
    note_cleaning(entry, sample);
}

/// A copy keeps the values that the cleaner has removed since it read them. Once it has reached
/// a cut, it notes how far the log was cleaned then, and a load removes them again.
pub(super) fn note_cleaning(entry: &mut Entry, sample: &Sample) {
    if let Some(cleaned) = sample.cleaned.filter(|_| has_reached(entry, sample)) {
        let end = &mut entry.copy.superseding_end;
        *end = cleaned.min(sample.stable_end).max(*end);
    }
}

/// Whether the entry restores the partition as it was at the cut.
pub(super) fn has_reached(entry: &Entry, sample: &Sample) -> bool {
    let copy = &entry.copy;
    copy.end == sample.end
        && entry.start == sample.start
        && (sample.start == sample.end
            || copy.last_epoch == sample.last_epoch && copy.superseding_end <= sample.stable_end)
}

/// Whether an entry that is between two cuts still has everything that `stored` restores.
pub(super) fn still_restores(entry: &Entry, stored: &Entry) -> bool {
    // Compaction may have removed records in favour of ones that a restore lacks or aborts.
    entry.copy.superseding_end <= stored.copy.superseding_end
        && entry.copy.end >= stored.copy.end
        && entry.as_of == stored.as_of
        && entry.commits == stored.commits
}

/// Whether a copy that has reached the cut can be made smaller.
pub(super) fn needs_upkeep(entry: &Entry, sample: &Sample, sequence: u64, now_ms: i64) -> bool {
    entry.rewrite.is_some()
        || due_merge(&entry.copy, sequence, 0).is_some()
        || is_rewrite_due(&entry.copy, sample, now_ms)
        || has_expired_objects(&entry.copy, sample.start)
}

pub(super) fn has_expired_objects(copy: &LogCopy, start: i64) -> bool {
    copy.base.is_some_and(|it| it.manifest.oldest.end <= start)
}

/// Forgets what lies wholly below the log start.
pub(super) fn drop_expired(copy: &mut LogCopy, start: i64) {
    copy.pieces.retain(|it| it.end > start);
    copy.base.take_if(|it| it.manifest.all.end <= start);
}

/// The first offset that the pieces from this one on are needed for.
pub(super) fn start_of_piece(copy: &LogCopy, index: usize, start: i64) -> i64 {
    let previous = index.checked_sub(1).map(|it| copy.pieces[it].end);
    let base_end = copy.base.map(|it| it.manifest.all.end);
    previous.or(base_end).unwrap_or(start).max(start)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::backup::catalog::Piece;
    use control_api::tiering::ObjectId;
    use std::collections::BTreeSet;

    #[test]
    fn a_trickling_partition_keeps_few_pieces_over_a_week() {
        let mut copy = LogCopy::default();
        let mut copied = 0;
        let cuts = 7 * 4_320;
        for sequence in 1..=cuts {
            let end = sequence as i64;
            let merge = due_merge(&copy, sequence, 0);
            let first = merge.as_ref().map_or(copy.pieces.len(), |it| it.first);
            copied += end - start_of_piece(&copy, first, 0);
            copy.pieces.truncate(first);
            copy.pieces.push(Piece {
                object: ObjectId {
                    sequence,
                    random: 0,
                },
                position: 0,
                bytes: 1,
                crc: 0,
                end,
                level: merge.map_or(0, |it| it.level),
            });
            assert!(copy.pieces.len() <= 29, "{sequence}");
        }
        let objects = BTreeSet::from_iter(copy.pieces.iter().map(|it| it.object));
        assert_eq!(objects.len(), copy.pieces.len());
        assert!(copied < 9 * cuts as i64, "{copied}");
    }
}
