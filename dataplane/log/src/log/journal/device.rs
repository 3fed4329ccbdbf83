//! What the journals of a broker know together about the device that they share.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use crate::io::Instant;
use crate::log::limits::{JOURNAL_ENTRY_BYTES_MAX, WRITES_IN_FLIGHT_MAX};

/// After this long without a write, the device's latency is measured anew.
const IDLE_MS: u64 = 1_000;
/// A write was queued if it took this many times the lowest latency, and the margin on top.
const QUEUED_FACTOR: u64 = 3;
const QUEUED_MARGIN_NANOS: u64 = 1_000_000;
/// With less in flight, a slow write says nothing: the device may just have become slower.
const QUEUED_BYTES_MIN: usize = 2 * JOURNAL_ENTRY_BYTES_MAX;

/// Shards use it without a lock. A race between them costs one sample.
#[derive(Debug, Default)]
pub struct JournalDevice {
    /// The lowest latency since the device was last idle. A later window would not do: under a
    /// load that fills the device, all of its samples include the queue.
    lowest_nanos: AtomicU64,
    /// When it becomes idle unless there is another write.
    idle_at: AtomicU64,
    writes_in_flight: AtomicUsize,
    bytes_in_flight: AtomicUsize,
}

impl JournalDevice {
    /// `None` after an idle time.
    pub(super) fn latency_nanos(&self, now: Instant) -> Option<u64> {
        (now.0 < self.idle_at.load(Relaxed)).then(|| self.lowest_nanos.load(Relaxed))
    }

    /// Whether a journal that has a write in flight may begin another. The limit is for all shards
    /// together, because a volume also limits the writes per second.
    pub(super) fn has_room(&self, apart_nanos: u64, now: Instant) -> bool {
        let latency_nanos = self.latency_nanos(now).unwrap_or(u64::MAX);
        let writes_max = (latency_nanos / apart_nanos).min(WRITES_IN_FLIGHT_MAX as u64);
        self.writes_in_flight.load(Relaxed) < writes_max as usize
    }

    pub(super) fn begin_write(&self, bytes: usize) {
        self.bytes_in_flight.fetch_add(bytes, Relaxed);
        self.writes_in_flight.fetch_add(1, Relaxed);
    }

    pub(super) fn end_write(&self, bytes: usize) {
        self.bytes_in_flight.fetch_sub(bytes, Relaxed);
        self.writes_in_flight.fetch_sub(1, Relaxed);
    }

    /// A write that began then has waited in a queue if it is in flight at the returned time.
    pub(super) fn queued_after(&self, began: Instant) -> Option<Instant> {
        let lowest = self.latency_nanos(began)?;
        Some(began.after_nanos(QUEUED_FACTOR * lowest + QUEUED_MARGIN_NANOS))
    }

    /// Takes in a successful write. Returns whether its end was seen so late that it was queued.
    pub(super) fn measure(&self, began: Instant, now: Instant) -> bool {
        let nanos = now.nanos_since(began);
        let is_late = self.queued_after(began).is_some_and(|it| now > it);
        if self
            .latency_nanos(began)
            .is_none_or(|lowest| nanos < lowest)
        {
            self.lowest_nanos.store(nanos, Relaxed);
        }
        self.note_busy(now);
        is_late
    }

    pub(super) fn is_loaded(&self) -> bool {
        self.bytes_in_flight.load(Relaxed) >= QUEUED_BYTES_MIN
    }

    pub(super) fn note_busy(&self, now: Instant) {
        // Most calls only read, which keeps the cache line shared.
        if self.idle_at.load(Relaxed) < now.after_ms(IDLE_MS * 9 / 10).0 {
            self.idle_at.store(now.after_ms(IDLE_MS).0, Relaxed);
        }
    }
}
