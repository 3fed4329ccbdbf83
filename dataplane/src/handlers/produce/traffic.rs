//! Finds the shard that owns most of what a connection produces.
//!
//! It is a Boyer-Moore majority vote, weighted by the cost of each batch, so it takes constant memory for any number of shards.

use crate::io::Instant;
use crate::limits::{MIGRATION_WINDOW_BATCHES_MIN, MIGRATION_WINDOW_MS, PRODUCE_BATCH_BYTES_MIN};
use crate::partition::placement::routes::ShardId;
use std::cell::Cell;

/// One connection's batches in the current window.
#[derive(Default)]
pub(crate) struct Traffic {
    since: Cell<Option<Instant>>,
    batches: Cell<u64>,
    weight: Cell<u64>,
    candidate: Cell<usize>,
    /// The candidate's weight that no other shard's has cancelled.
    lead: Cell<u64>,
    is_pinned: Cell<bool>,
}

impl Traffic {
    #[inline]
    pub(super) fn add(&self, shard: ShardId, bytes: usize) {
        let (weight, lead) = ((PRODUCE_BATCH_BYTES_MIN + bytes) as u64, self.lead.get());
        self.batches.set(self.batches.get() + 1);
        self.weight.set(self.weight.get() + weight);
        if self.candidate.get() == shard.0 {
            self.lead.set(lead + weight);
            return;
        }
        if weight > lead {
            self.candidate.set(shard.0);
        }
        self.lead.set(lead.abs_diff(weight));
    }

    /// From now on the connection stays on its shard.
    pub(crate) fn pin(&self) {
        self.is_pinned.set(true);
    }

    /// The current window does not end before `until`.
    pub(crate) fn hold(&self, until: Instant) {
        self.since.set(Some(until));
    }

    /// Ends the window if it is long enough. Returns the shard that had a clear majority in it: over three quarters, of two shards.
    #[inline]
    pub(crate) fn review(&self, now: Instant) -> Option<ShardId> {
        if self.batches.get() < MIGRATION_WINDOW_BATCHES_MIN || self.is_pinned.get() {
            return None;
        }
        let since = self.since.get().unwrap_or(now);
        if now < since.after_ms(MIGRATION_WINDOW_MS) {
            self.since.set(Some(since));
            return None;
        }
        self.since.set(None);
        self.batches.set(0);
        let (lead, weight) = (self.lead.take(), self.weight.take());
        (lead > weight / 2).then_some(ShardId(self.candidate.get()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The verdict on a window in which batches of these shards and sizes repeat.
    fn majority(traffic: &Traffic, batches: &[(usize, usize)]) -> Option<usize> {
        for _ in 0..MIGRATION_WINDOW_BATCHES_MIN {
            for (shard, bytes) in batches {
                traffic.add(ShardId(*shard), *bytes);
            }
        }
        let start = Instant(1);
        assert_eq!(traffic.review(start), None, "the window is too short");
        let found = traffic.review(start.after_ms(MIGRATION_WINDOW_MS));
        found.map(|shard| shard.0)
    }

    #[test]
    fn a_held_connection_is_reviewed_only_after_the_hold() {
        let (traffic, until) = (Traffic::default(), Instant(1).after_ms(60_000));
        traffic.hold(until);
        assert_eq!(majority(&traffic, &[(3, 100)]), None);
        let found = traffic.review(until.after_ms(MIGRATION_WINDOW_MS));
        assert_eq!(found, Some(ShardId(3)));
    }

    #[test]
    fn only_a_clear_majority_of_the_last_window_counts() {
        let traffic = Traffic::default();
        assert_eq!(majority(&traffic, &[(3, 100)]), Some(3));
        assert_eq!(majority(&traffic, &[(0, 100), (1, 100)]), None);
        assert_eq!(majority(&traffic, &[(0, 100), (1, 100), (1, 100)]), None);
        assert_eq!(majority(&traffic, &[(0, 9), (2, 9), (1, 99_000)]), Some(1));
        traffic.pin();
        assert_eq!(majority(&traffic, &[(3, 100)]), None);
    }
}
