//! A segment's sparse index: where to begin reading for an offset or a timestamp.
//!
//! One entry per `index.interval.bytes` of log names a batch by relative offset and position, with the largest timestamp of all
//! batches *before* it. The append path and recovery add to it, readers search it, and sealing and checkpoints store it:
//!
//! ```text
//! "MRIX" | version | base offset i64 | covered bytes u64 | next offset i64 | max timestamp i64 | its batch's offset i64
//!        | count u32 | count x { relative offset u32, position u32, max timestamp before i64 } | crc32c
//! ```

use crate::io::prefetch;
use crate::log::format::codec::{CodecError, Decoder, Encoder};
use crate::log::limits::INDEX_ENTRIES_MAX;
use crate::log::types::{Boundary, Offset};

const MAGIC: u32 = u32::from_be_bytes(*b"MRIX");
const VERSION: u16 = 1;
const ENTRY_BYTES: usize = 16;

/// A suffix is thinned to about this many entries, as long as they stay this close together.
const SUFFIX_ENTRIES: u64 = 128;
const SUFFIX_SPACING_BYTES_MAX: u64 = 64 * 1024;
/// [`Index::prefix`] goes back up to this many entries, so the last ones are not thinned.
const SUFFIX_DENSE_ENTRIES: usize = 3;

/// No batch was seen, so no timestamp.
pub(crate) const NO_TIMESTAMP: i64 = -1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry {
    relative_offset: u32,
    position: u32,
    max_timestamp_before: i64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Index {
    base: Offset,
    entries: Vec<Entry>,
    /// The position of the last entry, or 0. Most appends then do not touch the entries.
    last_position: u32,
    /// Batches up to this position have been seen, and they end before this offset.
    covered_bytes: u64,
    next_offset: Offset,
    max_timestamp: i64,
    max_timestamp_offset: Offset,
}

impl Index {
    pub(crate) fn memory_bytes(&self) -> usize {
        self.entries.capacity() * size_of::<Entry>()
    }

    pub(crate) fn new(base: Offset) -> Index {
        Index {
            base,
            entries: Vec::new(),
            last_position: 0,
            covered_bytes: 0,
            next_offset: base,
            max_timestamp: NO_TIMESTAMP,
            max_timestamp_offset: base,
        }
    }

    /// The segment's base offset.
    pub(crate) fn base(&self) -> Offset {
        self.base
    }

    pub(crate) fn covered_bytes(&self) -> u64 {
        self.covered_bytes
    }

    pub(crate) fn next_offset(&self) -> Offset {
        self.next_offset
    }

    /// The largest timestamp and the base offset of the first batch that has it.
    pub(crate) fn max_timestamp(&self) -> (i64, Offset) {
        (self.max_timestamp, self.max_timestamp_offset)
    }

    /// Prefetches where the next batch's entry goes, if it gets one.
    #[inline]
    pub(crate) fn prefetch_end(&self, interval_bytes: u32) {
        if self.is_entry_due(interval_bytes) {
            prefetch::range(self.entries.as_ptr_range().end.cast(), size_of::<Entry>());
        }
    }

    #[inline]
    fn is_entry_due(&self, interval_bytes: u32) -> bool {
        self.entries.is_empty()
            || self.covered_bytes - u64::from(self.last_position) > u64::from(interval_bytes)
    }

    /// Notes the batch that stands at `covered_bytes`.
    pub(crate) fn append(
        &mut self,
        base_offset: Offset,
        next_offset: Offset,
        bytes: usize,
        max_timestamp: i64,
        interval_bytes: u32,
    ) {
        assert!(
            base_offset >= self.next_offset,
            "batches must be indexed in offset order"
        );
        let due = self.is_entry_due(interval_bytes);
        let relative_offset = u32::try_from(base_offset.0 - self.base.0);
        let position = u32::try_from(self.covered_bytes);
        if let (true, Ok(relative_offset), Ok(position)) = (
            due && self.entries.len() < INDEX_ENTRIES_MAX,
            relative_offset,
            position,
        ) {
            self.entries.push(Entry {
                relative_offset,
                position,
                max_timestamp_before: self.max_timestamp,
            });
            self.last_position = position;
        }
        self.covered_bytes += bytes as u64;
        self.next_offset = next_offset;
        if max_timestamp > self.max_timestamp {
            self.max_timestamp = max_timestamp;
            self.max_timestamp_offset = base_offset;
        }
    }

    /// An index of batches before `position`, from which a walk to `position` restores the largest timestamp and its offset.
    pub(crate) fn prefix(&self, position: u64) -> Index {
        let entries = &self.entries;
        let mut end = entries.partition_point(|entry| u64::from(entry.position) <= position);
        let offset_of = |entry: &Entry| Offset(self.base.0 + i64::from(entry.relative_offset));
        if let Some(last) = entries[..end].last()
            && self.max_timestamp_offset >= offset_of(last)
        {
            end = entries.partition_point(|it| it.max_timestamp_before < last.max_timestamp_before);
        }
        let Some((next, kept)) = entries[..end].split_last().filter(|_| end > 1) else {
            return Index::new(self.base);
        };
        Index {
            base: self.base,
            entries: kept.to_vec(),
            last_position: kept.last().map_or(0, |last| last.position),
            covered_bytes: u64::from(next.position),
            next_offset: offset_of(next),
            max_timestamp: next.max_timestamp_before,
            max_timestamp_offset: self.max_timestamp_offset.min(offset_of(next)),
        }
    }

    /// The index without its entries before `position`. Of many later ones it keeps only some, so that it is cheap to store often.
    pub(crate) fn suffix(&self, position: u64) -> Index {
        let all = &self.entries;
        let later = &all[all.partition_point(|entry| u64::from(entry.position) < position)..];
        let (thinned, dense) = later.split_at(later.len().saturating_sub(SUFFIX_DENSE_ENTRIES));
        let bytes = self.covered_bytes.saturating_sub(position);
        let spacing = (bytes / SUFFIX_ENTRIES).min(SUFFIX_SPACING_BYTES_MAX);
        let (mut entries, mut next) = (Vec::new(), 0);
        for entry in thinned {
            if u64::from(entry.position) >= next {
                next = u64::from(entry.position) + spacing;
                entries.push(*entry);
            }
        }
        entries.extend_from_slice(dense);
        self.with_entries(entries)
    }

    /// Joins this index and a [suffix](Index::suffix) of the same segment's.
    pub(crate) fn followed_by(&self, suffix: &Index) -> Index {
        let end = (suffix.entries.first()).map_or(suffix.covered_bytes, |it| it.position.into());
        let before = (self.entries).partition_point(|entry| u64::from(entry.position) < end);
        suffix.with_entries([&self.entries[..before], &suffix.entries].concat())
    }

    fn with_entries(&self, entries: Vec<Entry>) -> Index {
        Index {
            last_position: entries.last().map_or(0, |last| last.position),
            entries,
            ..*self
        }
    }

    /// Where a batch stands that is not after the one with `offset`.
    pub(crate) fn boundary_of(&self, offset: Offset) -> Boundary {
        let relative = offset.0.saturating_sub(self.base.0);
        let after = self
            .entries
            .partition_point(|entry| i64::from(entry.relative_offset) <= relative);
        self.boundary_before(after)
    }

    /// The last batch that is known to stand at `position` or before it, with an offset of at most `offset`: where, and its base offset.
    pub(crate) fn last_up_to(&self, position: u64, offset: Offset) -> Option<(u64, Offset)> {
        let relative = offset.0.saturating_sub(self.base.0);
        let after = self.entries.partition_point(|entry| {
            u64::from(entry.position) <= position && i64::from(entry.relative_offset) <= relative
        });
        let entry = self.entries.get(after.checked_sub(1)?)?;
        let base_offset = self.base.0 + i64::from(entry.relative_offset);
        Some((u64::from(entry.position), Offset(base_offset)))
    }

    /// The first indexed batch that starts after `position`.
    pub(crate) fn first_after(&self, position: u64) -> Option<Boundary> {
        let after = self
            .entries
            .partition_point(|entry| u64::from(entry.position) <= position);
        (after < self.entries.len()).then(|| self.boundary_before(after + 1))
    }

    /// Where a batch stands that is not after the first one with a timestamp of at least `timestamp`.
    pub(crate) fn boundary_of_timestamp(&self, timestamp: i64) -> Boundary {
        let after = self
            .entries
            .partition_point(|entry| entry.max_timestamp_before < timestamp);
        self.boundary_before(after)
    }

    fn boundary_before(&self, after: usize) -> Boundary {
        let entry = after.checked_sub(1).map(|index| self.entries[index]);
        Boundary {
            position: entry.map_or(0, |entry| u64::from(entry.position)),
            offset: Offset(self.base.0 + entry.map_or(0, |entry| i64::from(entry.relative_offset))),
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut encoder = Encoder::new(MAGIC, VERSION, 64 + self.entries.len() * ENTRY_BYTES);
        encoder.i64(self.base.0);
        encoder.u64(self.covered_bytes);
        encoder.i64(self.next_offset.0);
        encoder.i64(self.max_timestamp);
        encoder.i64(self.max_timestamp_offset.0);
        encoder.u32(self.entries.len() as u32);
        for entry in &self.entries {
            encoder.u32(entry.relative_offset);
            encoder.u32(entry.position);
            encoder.i64(entry.max_timestamp_before);
        }
        encoder.finish()
    }

    /// An index of the segment that begins at `base`; every entry lies in what is covered, in order.
    pub(crate) fn decode(bytes: &[u8], base: Offset) -> Result<Index, CodecError> {
        let (mut decoder, _) = Decoder::new(bytes, MAGIC, VERSION)?;
        if decoder.i64()? != base.0 {
            return Err(CodecError::Malformed);
        }
        let mut index = Index {
            base,
            entries: Vec::new(),
            last_position: 0,
            covered_bytes: decoder.u64()?,
            next_offset: Offset(decoder.i64()?),
            max_timestamp: decoder.i64()?,
            max_timestamp_offset: Offset(decoder.i64()?),
        };
        let count = decoder.count(ENTRY_BYTES)?;
        index.entries.reserve_exact(count);
        for _ in 0..count {
            let entry = Entry {
                relative_offset: decoder.u32()?,
                position: decoder.u32()?,
                max_timestamp_before: decoder.i64()?,
            };
            let rises = index.entries.last().is_none_or(|last| {
                last.position < entry.position && last.relative_offset < entry.relative_offset
            });
            if !rises || u64::from(entry.position) >= index.covered_bytes {
                return Err(CodecError::Malformed);
            }
            index.entries.push(entry);
            index.last_position = entry.position;
        }
        decoder.end()?;
        if index.next_offset < base {
            return Err(CodecError::Malformed);
        }
        Ok(index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::format::codec::golden;

    /// Batches of 10 offsets and 1,000 bytes with rising timestamps, an entry every 2,500 bytes.
    fn index() -> Index {
        let mut index = Index::new(Offset(100));
        for batch in 0..20 {
            index.append(
                Offset(100 + batch * 10),
                Offset(110 + batch * 10),
                1000,
                5000 + batch,
                2500,
            );
        }
        index
    }

    #[test]
    fn a_search_never_lands_behind_what_it_looks_for() {
        let index = index();
        for offset in 100..300 {
            let batch = (offset - 100) as u64 / 10 * 1000;
            let position = index.boundary_of(Offset(offset)).position;
            assert!(
                position <= batch && batch - position <= 3000,
                "offset {offset}"
            );
            assert!(position.is_multiple_of(1000));
        }
        for batch in 0..20 {
            let position = index.boundary_of_timestamp(5000 + batch).position;
            assert!(position <= batch as u64 * 1000 && batch as u64 * 1000 - position <= 3000);
        }
        assert_eq!(index.boundary_of_timestamp(0).position, 0);
        assert_eq!(index.max_timestamp(), (5019, Offset(290)));
    }

    #[test]
    fn the_last_known_batch_of_a_range_is_behind_neither_its_position_nor_its_offset() {
        let index = index();
        assert_eq!(index.last_up_to(0, Offset(100)), Some((0, Offset(100))));
        assert_eq!(index.last_up_to(2999, Offset(999)), Some((0, Offset(100))));
        assert_eq!(
            index.last_up_to(3000, Offset(999)),
            Some((3000, Offset(130)))
        );
        assert_eq!(index.last_up_to(9000, Offset(129)), Some((0, Offset(100))));
        assert_eq!(
            index.last_up_to(9000, Offset(130)),
            Some((3000, Offset(130)))
        );
        assert_eq!(index.last_up_to(9000, Offset(99)), None);
        assert_eq!(Index::new(Offset(5)).last_up_to(9, Offset(9)), None);
    }

    #[test]
    fn the_first_batch_with_the_largest_timestamp_is_remembered() {
        let mut index = Index::new(Offset(0));
        for (batch, timestamp) in [3, 9, 9, 4].into_iter().enumerate() {
            index.append(
                Offset(batch as i64),
                Offset(batch as i64 + 1),
                100,
                timestamp,
                4096,
            );
        }
        assert_eq!(index.max_timestamp(), (9, Offset(1)));
    }

    #[test]
    fn an_index_of_every_version_is_still_read() {
        let stored = golden("log-index.1", || index().encode());
        assert_eq!(Index::decode(&stored, Offset(100)), Ok(index()));
        assert_eq!(index().encode(), stored);
    }

    #[test]
    fn what_is_stored_comes_back_and_no_damaged_byte_passes() {
        let index = index();
        let bytes = index.encode();
        assert_eq!(Index::decode(&bytes, Offset(100)), Ok(index));
        assert!(
            Index::decode(&bytes, Offset(101)).is_err(),
            "another segment's index"
        );
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 0x40;
            assert!(Index::decode(&damaged, Offset(100)).is_err(), "byte {at}");
            assert!(
                Index::decode(&bytes[..at], Offset(100)).is_err(),
                "cut at {at}"
            );
        }
    }
}
