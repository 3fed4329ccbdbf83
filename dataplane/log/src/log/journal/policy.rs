//! Decides which appends gain from the journal.
//!
//! The journal saves a write, and costs a second copy of the bytes. A log's own write would hold
//! what the log appends while it waits for the device. So a log bypasses the journal if that queue
//! is long, whether large batches, a high rate or a saturated device make it so.

use std::cell::Cell;

use crate::io::Instant;
use crate::log::limits::{JOURNAL_BYPASS_BYTES, JOURNAL_INTERVAL_MS, LARGE_WRITE_BYTES};

/// The mean length of a queue covers about this many appends.
const APPENDS_IN_MEAN: usize = 32;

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
}

/// A log's append rate, and how many of its bytes wait for the device.
#[derive(Default)]
pub(crate) struct LogActivity {
    pub(super) bytes: Activity,
    mean_queued_bytes: Cell<usize>,
    is_bulk: Cell<bool>,
}

impl LogActivity {
    #[inline]
    pub(crate) fn is_fast(&self) -> bool {
        self.bytes.recent() >= JOURNAL_BYPASS_BYTES
    }

    /// Whether its own writes are so large that writing their bytes twice cannot pay off.
    #[inline]
    pub(super) fn is_bulk(&self) -> bool {
        self.is_bulk.get()
    }

    /// `queued_bytes` includes the batch that was just appended.
    #[inline]
    pub(crate) fn note_queue(&self, queued_bytes: usize) {
        // The cap keeps one short stall from changing the route.
        let sample = queued_bytes.min(4 * LARGE_WRITE_BYTES);
        let mean =
            (self.mean_queued_bytes.get() * (APPENDS_IN_MEAN - 1) + sample) / APPENDS_IN_MEAN;
        self.mean_queued_bytes.set(mean);
        let threshold = match self.is_bulk() {
            true => LARGE_WRITE_BYTES * 3 / 4,
            false => LARGE_WRITE_BYTES,
        };
        self.is_bulk.set(mean >= threshold);
    }
}
