//! Decides which appends gain from the journal.
//!
//! A journal write waits for the device once, and a segment's own write three times or more. But the
//! journal costs a second copy of the bytes. So a log bypasses it if its own writes would be large,
//! and either the device is full or nobody waits for it.

use std::cell::Cell;

use crate::io::Instant;
use crate::log::limits::{FAST_LOG_BYTES, JOURNAL_INTERVAL_MS, LARGE_WRITE_BYTES};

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
struct Activity {
    interval: Cell<u64>,
    current: Cell<usize>,
    previous: Cell<usize>,
}

impl Activity {
    #[inline]
    fn add(&self, amount: usize, now: Instant) {
        let interval = now.0 / (JOURNAL_INTERVAL_MS * 1_000_000);
        let last = self.interval.replace(interval);
        if last != interval {
            let count = self.current.take();
            self.previous
                .set(if last + 1 == interval { count } else { 0 });
        }
        self.current.set(self.current.get() + amount);
    }

    /// As of the last addition.
    fn recent(&self) -> usize {
        self.current.get().max(self.previous.get())
    }
}

/// A log's append rate, and how many of its bytes wait for the device.
#[derive(Default)]
pub(crate) struct LogActivity {
    bytes: Activity,
    mean_queued_bytes: Cell<usize>,
    is_bulk: Cell<bool>,
    /// The newest batch is acknowledged without waiting for the device.
    skips_flush: Cell<bool>,
}

impl LogActivity {
    #[inline]
    pub(crate) fn is_fast(&self) -> bool {
        self.bytes.recent() >= FAST_LOG_BYTES
    }

    /// Whether its own writes are so large that they use the device well.
    #[inline]
    pub(super) fn has_large_writes(&self, entry_bytes: usize) -> bool {
        self.is_bulk.get() || entry_bytes > LARGE_WRITE_BYTES
    }

    #[inline]
    pub(super) fn skips_flush(&self) -> bool {
        self.skips_flush.get()
    }

    /// Must precede the routing of a batch.
    #[inline]
    pub(crate) fn set_skips_flush(&self, skips_flush: bool) {
        self.skips_flush.set(skips_flush);
    }

    /// `queued_bytes` includes the batch that was just appended.
    #[inline]
    pub(crate) fn note_append(&self, bytes: usize, queued_bytes: usize, now: Instant) {
        self.bytes.add(bytes, now);
        // The cap keeps one short stall from changing the route.
        let sample = queued_bytes.min(4 * LARGE_WRITE_BYTES);
        let mean =
            (self.mean_queued_bytes.get() * (APPENDS_IN_MEAN - 1) + sample) / APPENDS_IN_MEAN;
        self.mean_queued_bytes.set(mean);
        let threshold = match self.is_bulk.get() {
            true => LARGE_WRITE_BYTES * 3 / 4,
            false => LARGE_WRITE_BYTES,
        };
        self.is_bulk.set(mean >= threshold);
    }
}
