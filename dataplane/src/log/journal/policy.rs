//! Decides which appends gain from the journal: small ones, of logs that append little, while several such logs are active.

use std::cell::Cell;

use crate::io::Instant;
use crate::log::limits::{JOURNAL_BYPASS_BYTES, JOURNAL_INTERVAL_MS, SATURATED_BYPASS_BYTES};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// Straight to the log's tail and its segment.
    Segment,
    Journal,
    /// The journal is full, and write-back is freeing space.
    Wait,
}

/// A count over the current interval and the one before.
#[derive(Default)]
pub(crate) struct Activity {
    interval: Cell<u64>,
    current: Cell<usize>,
    previous: Cell<usize>,
}

impl Activity {
    /// Returns whether this is the first addition in the interval.
    #[inline]
    pub(super) fn add(&self, amount: usize, now: Instant) -> bool {
        let interval = now.0 / (JOURNAL_INTERVAL_MS * 1_000_000);
        let last = self.interval.replace(interval);
        if last != interval {
            let count = self.current.take();
            self.previous
                .set(if last + 1 == interval { count } else { 0 });
        }
        self.current.replace(self.current.get() + amount) == 0
    }

    /// As of the last addition.
    pub(super) fn recent(&self) -> usize {
        self.current.get().max(self.previous.get())
    }

    /// For a count of a log's bytes: whether its own writes are efficient.
    pub(super) fn is_bulk(&self) -> bool {
        self.recent() >= JOURNAL_BYPASS_BYTES
    }

    /// For a count of a log's bytes: whether its own writes are efficient once batches queue for the disk.
    pub(super) fn is_busy(&self) -> bool {
        self.recent() >= SATURATED_BYPASS_BYTES
    }
}
