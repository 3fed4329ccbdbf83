//! A write of a share partition that holds only the changed ranges. Needs feature level 11.

use crate::share::{DeliveryState, ShareAction, StoredRange};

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

    /// The next write. It is a delta if that saves several ranges and gives the same result.
    pub fn next_write(&self, token: u64, sequence: u64, mut state: DeliveryState) -> ShareAction {
        let mut stored = self.ranges.iter().peekable();
        let mut changed = Vec::new();
        for range in &state.ranges {
            while stored.next_if(|it| it.first < range.first).is_some() {}
            if stored.peek() != Some(&range) {
                changed.push(*range);
            }
        }
        if changed.len() + 1 < state.ranges.len()
            && merge(&self.ranges, &changed, state.start) == state.ranges
        {
            state.ranges = changed;
            return ShareAction::Delta {
                token,
                sequence,
                base_sequence: self.sequence,
                state,
            };
        }
        ShareAction::Write {
            token,
            sequence,
            state,
        }
    }
}

/// The state after a delta against `stored`.
pub fn apply(stored: &DeliveryState, delta: &DeliveryState) -> DeliveryState {
    DeliveryState {
        start: delta.start,
        log_epochs: delta.log_epochs.clone(),
        ranges: merge(&stored.ranges, &delta.ranges, delta.start),
    }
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
