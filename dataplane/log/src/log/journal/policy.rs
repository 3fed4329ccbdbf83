//! Decides which appends gain from the journal: small ones, of logs whose own writes would be small, while several such logs are active.

use std::cell::Cell;

use crate::io::Instant;
use crate::log::limits::{
    BYPASS_RETRY_MS, BYPASS_SAMPLE_WRITES, BYPASS_WRITE_BYTES_MIN, JOURNAL_BYPASS_BYTES,
    JOURNAL_INTERVAL_MS, SATURATED_BYPASS_BYTES,
};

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

/// A log's append rate, and the size of its direct writes.
#[derive(Default)]
pub(crate) struct LogActivity {
    pub(super) bytes: Activity,
    /// The last sample of direct writes was small, so the log does not count as bulk before this interval.
    small_writes_until: Cell<u64>,
    sample_writes: Cell<u32>,
    sample_bytes: Cell<u32>,
}

impl LogActivity {
    #[inline]
    pub(crate) fn is_fast(&self) -> bool {
        self.bytes.recent() >= JOURNAL_BYPASS_BYTES
    }

    /// Whether its own writes are efficient. A high rate alone does not show that: a fast disk writes each batch before the next arrives.
    #[inline]
    pub(super) fn is_bulk(&self) -> bool {
        self.is_fast() && self.bytes.interval.get() >= self.small_writes_until.get()
    }

    /// Whether its own writes are efficient once batches queue for the disk.
    #[inline]
    pub(super) fn is_busy(&self) -> bool {
        self.bytes.recent() >= SATURATED_BYPASS_BYTES
    }

    pub(super) fn note_direct_write(&self, bytes: usize) {
        if !self.is_fast() {
            return;
        }
        let writes = self.sample_writes.take() + 1;
        let total = self.sample_bytes.take().saturating_add(bytes as u32);
        if writes < BYPASS_SAMPLE_WRITES {
            self.sample_writes.set(writes);
            self.sample_bytes.set(total);
            return;
        }
        let is_small = total / writes < BYPASS_WRITE_BYTES_MIN;
        let retry_at = self.bytes.interval.get() + BYPASS_RETRY_MS / JOURNAL_INTERVAL_MS;
        self.small_writes_until
            .set(if is_small { retry_at } else { 0 });
    }
}
