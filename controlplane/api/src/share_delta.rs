//! A write of a share partition that holds only the changed ranges. Needs feature level 11.
//!
//! `ShareAction` is released and cannot grow. So a delta is a `Write` whose first range is a marker
//! with a negative first offset, and with the sequence number of the previous write as its end. The
//! other ranges replace the stored ones that they overlap.

use crate::share::{DeliveryState, RangeStatus, StoredRange};

const MARKER_OFFSET: i64 = i64::MIN;

/// A write that the controllers have stored.
pub struct DeltaBase {
    sequence: u64,
    ranges: Vec<StoredRange>,
}

impl DeltaBase {
    pub fn new(sequence: u64, state: &DeliveryState) -> Self {
        let ranges = state.ranges.clone();
        DeltaBase { sequence, ranges }
    }

    /// Turns the next state into a delta, if that is shorter and gives the same result.
    pub fn shorten(&self, next: &mut DeliveryState) {
        let marker = StoredRange {
            first: MARKER_OFFSET,
            end: self.sequence.cast_signed(),
            status: RangeStatus::Available,
            deliveries: 0,
        };
        let mut stored = self.ranges.iter().peekable();
        let mut delta = vec![marker];
        for range in &next.ranges {
            while stored.next_if(|it| it.first < range.first).is_some() {}
            if stored.peek() != Some(&range) {
                delta.push(*range);
            }
        }
        if delta.len() < next.ranges.len()
            && merge(&self.ranges, &delta[1..], next.start) == next.ranges
        {
            next.ranges = delta;
        }
    }
}

/// The state after a write. `None` if that is a delta against another write than the stored one.
pub fn apply(
    stored: &DeliveryState,
    sequence: u64,
    write: &DeliveryState,
) -> Option<DeliveryState> {
    let mut next = write.clone();
    if let [marker, changed @ ..] = &write.ranges[..]
        && marker.first == MARKER_OFFSET
    {
        if marker.end.cast_unsigned() != sequence {
            return None;
        }
        next.ranges = merge(&stored.ranges, changed, write.start);
    }
    Some(next)
}

fn merge(stored: &[StoredRange], changed: &[StoredRange], start: i64) -> Vec<StoredRange> {
    let mut merged = Vec::with_capacity(stored.len() + changed.len());
    let mut changed = changed.iter().copied().peekable();
    for range in stored.iter().filter(|it| it.first >= start) {
        merged.extend(std::iter::from_fn(|| {
            changed.next_if(|it| it.end <= range.first)
        }));
        if changed.peek().is_none_or(|it| it.first >= range.end) {
            merged.push(*range);
        }
    }
    merged.extend(changed);
    merged.shrink_to_fit();
    merged
}
