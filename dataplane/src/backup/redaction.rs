//! Zeroes the pieces of purged topics in shared objects. It has no I/O.
//!
//! An object keeps its name and its length, so every catalog still finds the other pieces. All bytes
//! that no catalog needs are zeroed, because a round that failed may have left pieces that none names.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use control_api::ids::TopicId;
use control_api::tiering::ObjectId;

use crate::messages::backup::catalog::{Catalog, Piece};
use crate::task::pace::Pace;

/// For each object, disjoint ranges in ascending order. Adjacent ones are joined, which keeps a
/// day's pieces small.
#[derive(Default)]
pub(super) struct KeptRanges(BTreeMap<ObjectId, Vec<Range<usize>>>);

impl KeptRanges {
    pub(super) async fn add(&mut self, catalog: &Catalog, purged: &BTreeSet<TopicId>) {
        let current = catalog.partitions.iter().map(|(key, it)| (key.0, it));
        let lost = catalog.lost.iter().map(|it| (it.partition.0, &it.entry));
        let loads = catalog.loads.values();
        let loaded = loads.flat_map(|load| load.entries.values().map(|it| (load.source, it)));
        let mut pace = Pace::default();
        for (topic, entry) in current.chain(lost).chain(loaded) {
            for copy in entry.copies().filter(|_| !purged.contains(&topic)) {
                copy.pieces.iter().for_each(|it| self.add_piece(it));
                pace.steps(1 + copy.pieces.len()).await;
            }
        }
    }

    fn add_piece(&mut self, piece: &Piece) {
        let ranges = self.0.entry(piece.object).or_default();
        let start = piece.position as usize;
        let end = start + piece.bytes as usize;
        let first = ranges.partition_point(|it| it.end < start);
        let last = ranges.partition_point(|it| it.start <= end);
        let touched = ranges[first..last].iter();
        let joined = touched.fold(start..end, |all, it| {
            all.start.min(it.start)..all.end.max(it.end)
        });
        ranges.splice(first..last, [joined]);
    }

    pub(super) fn has_object(&self, id: ObjectId) -> bool {
        self.0.contains_key(&id)
    }

    /// Returns whether that has changed the object.
    pub(super) fn redact(&self, id: ObjectId, object: &mut [u8]) -> bool {
        let length = object.len();
        let kept = self.0.get(&id).into_iter().flatten().cloned();
        let mut has_changed = false;
        let mut start = 0;
        for range in kept.chain(std::iter::once(length..length)) {
            let erased = &mut object[start.min(length)..range.start.min(length)];
            has_changed |= erased.iter().any(|byte| *byte != 0);
            erased.fill(0);
            start = range.end;
        }
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_bytes_of_kept_pieces_stay() {
        let object = ObjectId::default();
        let mut kept = KeptRanges::default();
        for (position, bytes) in [(6, 1), (1, 1), (3, 1), (2, 1), (1, 1), (9, 5)] {
            kept.add_piece(&Piece {
                object,
                position,
                bytes,
                crc: 0,
                end: 0,
                level: 0,
            });
        }
        assert_eq!(kept.0[&object], [1..4, 6..7, 9..14]);
        let mut bytes = *b"0123456789";
        assert!(kept.redact(object, &mut bytes));
        assert_eq!(&bytes, b"\x00123\x00\x006\x00\x009");
        assert!(!kept.redact(object, &mut bytes));
    }
}
