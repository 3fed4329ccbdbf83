//! Where the last batches of evicted producers are in the log, so that a retry can be looked up.
//!
//! Each eviction adds a range. Beyond a limit, the two neighbours with the shortest common stretch
//! of the log are merged. Producer ids are allocated in order, so those stretches stay short. A
//! merge makes lookups read more, but never hides a batch.

use std::ops::RangeInclusive;

use crate::log::types::Offset;

/// A log has as many ranges as producers, within these bounds. That is a tenth of their memory.
const RANGES_MIN: usize = 16;
pub(crate) const RANGES_MAX: usize = 1_024;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EvictedRange {
    /// It may include producers that were never evicted.
    pub(crate) ids: RangeInclusive<i64>,
    /// No batch that may be retried starts before this offset.
    pub(crate) first_offset: Offset,
    /// The base offsets of the producers' last batches.
    pub(crate) last_batches: RangeInclusive<Offset>,
    /// When one of them last appended.
    pub(crate) active_ms: i64,
}

impl EvictedRange {
    fn merged(&self, other: &EvictedRange) -> EvictedRange {
        EvictedRange {
            ids: hull(&self.ids, &other.ids),
            first_offset: self.first_offset.min(other.first_offset),
            last_batches: hull(&self.last_batches, &other.last_batches),
            active_ms: self.active_ms.max(other.active_ms),
        }
    }
}

/// Sorted by id, without overlaps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct EvictedProducers(Vec<EvictedRange>);

impl EvictedProducers {
    /// `None` unless the ranges are in order.
    pub(crate) fn from_ranges(ranges: Vec<EvictedRange>) -> Option<EvictedProducers> {
        let is_sorted = ranges.is_sorted_by(|one, next| one.ids.end() < next.ids.start());
        is_sorted.then_some(EvictedProducers(ranges))
    }

    pub(crate) fn ranges(&self) -> &[EvictedRange] {
        &self.0
    }

    pub(crate) fn range_of(&self, producer_id: i64) -> Option<&EvictedRange> {
        let range = self.0.get(self.position(producer_id))?;
        range.ids.contains(&producer_id).then_some(range)
    }

    /// Whether a lookup may need the header of this batch.
    pub(crate) fn covers(&self, producer_id: i64, base_offset: Offset) -> bool {
        self.range_of(producer_id)
            .is_some_and(|it| (it.first_offset..=*it.last_batches.end()).contains(&base_offset))
    }

    /// Takes the range of one producer. `producers` is the number that the log still has.
    pub(super) fn add(&mut self, range: EvictedRange, producers: usize) {
        let id = *range.ids.start();
        let position = self.position(id);
        match self.0.get_mut(position) {
            Some(known) if known.ids.contains(&id) => *known = known.merged(&range),
            Some(_) | None => self.0.insert(position, range),
        }
        while self.0.len() > producers.clamp(RANGES_MIN, RANGES_MAX) {
            self.merge_closest();
        }
        self.0.shrink_to(2 * self.0.len());
    }

    pub(super) fn expire(&mut self, is_recent: impl Fn(i64) -> bool) {
        self.0.retain(|range| is_recent(range.active_ms));
        self.0.shrink_to_fit();
    }

    fn position(&self, producer_id: i64) -> usize {
        self.0.partition_point(|it| *it.ids.end() < producer_id)
    }

    fn merge_closest(&mut self) {
        let ranges = &mut self.0;
        let merged_length = |second: &usize| {
            let offsets = hull(
                &ranges[second - 1].last_batches,
                &ranges[*second].last_batches,
            );
            offsets.end().0.abs_diff(offsets.start().0)
        };
        let second = (1..ranges.len()).min_by_key(merged_length);
        let second = second.expect("there are several ranges");
        let removed = ranges.remove(second);
        ranges[second - 1] = ranges[second - 1].merged(&removed);
    }
}

fn hull<T: Copy + Ord>(one: &RangeInclusive<T>, other: &RangeInclusive<T>) -> RangeInclusive<T> {
    *one.start().min(other.start())..=*one.end().max(other.end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_ranges_cover_every_producer_and_stay_short() {
        let mut evicted = EvictedProducers::default();
        // Two brokers give out ids from their own blocks.
        let id_at = |offset: i64| offset % 2 * 1_000_000 + offset / 2;
        for offset in 0..10_000 {
            let range = EvictedRange {
                ids: id_at(offset)..=id_at(offset),
                first_offset: Offset(offset),
                last_batches: Offset(offset)..=Offset(offset),
                active_ms: offset,
            };
            evicted.add(range, 100);
        }
        assert_eq!(evicted.ranges().len(), 100);
        assert!((0..10_000).all(|offset| evicted.covers(id_at(offset), Offset(offset))));
        let length = |it: &EvictedRange| it.last_batches.end().0 - it.first_offset.0;
        assert!(evicted.ranges().iter().all(|it| length(it) < 600));
        assert_eq!(evicted.range_of(id_at(10_000)), None);

        evicted.expire(|active_ms| active_ms >= 9_000);
        assert_eq!(evicted.range_of(id_at(0)), None);
        assert!(evicted.covers(id_at(9_000), Offset(9_000)));
    }
}
