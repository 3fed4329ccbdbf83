//! Detects that the disk's bandwidth limits a shard. Writing a busy log's batches once is then faster than writing them twice.
//!
//! The state begins when large journal writes keep the disk busy. It lasts while the direct writes of busy logs stay large. Small batches
//! make such writes only as long as they queue for the disk.

use std::cell::Cell;

use crate::io::Instant;
use crate::log::limits::{
    JOURNAL_INTERVAL_MS, SATURATED_BUSY_PERCENT, SATURATED_DIRECT_WRITE_BYTES,
    SATURATED_JOURNAL_WRITE_BYTES, SATURATED_MS,
};

/// The mean size of direct writes covers about this many.
const WRITES_IN_MEAN: usize = 64;

#[derive(Default)]
pub(crate) struct Saturation {
    until: Cell<Option<Instant>>,
    window: Cell<Window>,
    direct_write_bytes: Cell<usize>,
}

/// Consecutive journal writes.
#[derive(Clone, Copy, Default)]
struct Window {
    began: Instant,
    busy_nanos: u64,
    writes: usize,
    bytes: usize,
}

impl Saturation {
    /// As of the last call of [`Saturation::expire`].
    #[inline]
    pub(super) fn is_saturated(&self) -> bool {
        self.until.get().is_some()
    }

    pub(super) fn expire(&self, now: Instant) {
        self.until.set(self.until.get().filter(|end| now < *end));
    }

    pub(super) fn note_journal_write(&self, bytes: usize, began: Instant, ended: Instant) {
        let mut window = self.window.take();
        if window.writes == 0 {
            window.began = began;
        }
        window.busy_nanos += ended.nanos_since(began);
        window.writes += 1;
        window.bytes += bytes;
        if ended < window.began.after_ms(JOURNAL_INTERVAL_MS) {
            return self.window.set(window);
        }
        if 100 * window.busy_nanos >= SATURATED_BUSY_PERCENT * ended.nanos_since(window.began)
            && window.bytes >= window.writes * SATURATED_JOURNAL_WRITE_BYTES
        {
            self.until.set(Some(ended.after_ms(SATURATED_MS)));
            (self.direct_write_bytes).set(2 * SATURATED_DIRECT_WRITE_BYTES);
        }
    }

    /// A write of a log that bypasses the journal only because of this state.
    pub(crate) fn note_direct_write(&self, bytes: usize, now: Instant) {
        let mean = (self.direct_write_bytes.get() * (WRITES_IN_MEAN - 1) + bytes) / WRITES_IN_MEAN;
        self.direct_write_bytes.set(mean);
        if self.is_saturated() && mean >= SATURATED_DIRECT_WRITE_BYTES {
            self.until.set(Some(now.after_ms(SATURATED_MS)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: usize = 1024;

    fn at(ms: u64) -> Instant {
        Instant(0).after_ms(ms)
    }

    /// One write every 10 ms, until 200 ms.
    fn after_journal_writes(bytes: usize, duration_ms: u64) -> Saturation {
        let saturation = Saturation::default();
        for began in (0..200).step_by(10) {
            saturation.note_journal_write(bytes, at(began), at(began + duration_ms));
        }
        saturation
    }

    #[test]
    fn only_large_journal_writes_without_pauses_saturate_the_disk() {
        assert!(after_journal_writes(1024 * KIB, 10).is_saturated());
        assert!(!after_journal_writes(1024 * KIB, 5).is_saturated());
        assert!(!after_journal_writes(16 * KIB, 10).is_saturated());
    }

    #[test]
    fn saturation_lasts_while_direct_writes_are_large() {
        for (bytes, lasts) in [(48 * KIB, true), (8 * KIB, false)] {
            let saturation = after_journal_writes(1024 * KIB, 10);
            for ms in 200..2_000 {
                saturation.expire(at(ms));
                saturation.note_direct_write(bytes, at(ms));
            }
            assert_eq!(saturation.is_saturated(), lasts);
            saturation.expire(at(2_000 + SATURATED_MS));
            assert!(!saturation.is_saturated());
        }
    }
}
