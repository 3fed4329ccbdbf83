//! Decides whether the device is too full to take a shard's large batches twice.
//!
//! It is full when all journal writes wait in a queue for a while. The bypass then removes that
//! queue, so it ends by another measure: when the load falls well below what the journal carried.

use crate::io::Instant;
use crate::log::journal::device::JournalDevice;

/// A queue that lasts this long is more than a burst or a commit of the file system.
const STANDING_QUEUE_MS: u64 = 50;
/// The load is measured over at least this time, and over this many queued writes in a row.
const PERIOD_MS_MIN: u64 = 1_000;
const PERIOD_WRITES: u64 = 8;
/// After this many periods the journal is tried again, in case another program filled the device.
const PERIODS_MAX: u32 = 60;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Saturation {
    #[default]
    None,
    Queued(Queue),
    Full(Bypass),
}

/// Every write since `began` has waited in the device's queue.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Queue {
    began: Instant,
    last_write_ended: Instant,
    written_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Bypass {
    /// The rate of the journal on the full device.
    journal_bytes_per_nano: f64,
    period_nanos: u64,
    periods: u32,
    period_began: Instant,
    appended_bytes: u64,
}

impl Saturation {
    #[inline]
    pub(super) fn is_full(&self) -> bool {
        matches!(self, Saturation::Full(_))
    }

    /// Takes in a successful journal write.
    pub(super) fn note_write(
        &mut self,
        device: &JournalDevice,
        bytes: usize,
        began: Instant,
        now: Instant,
    ) {
        let was_queued = device.measure(began, now);
        match self {
            Saturation::Full(_) => {}
            _ if !was_queued => *self = Saturation::None,
            Saturation::Queued(queue)
                if began <= queue.last_write_ended.after_ms(STANDING_QUEUE_MS) =>
            {
                queue.last_write_ended = now;
                queue.written_bytes += bytes as u64;
                // One stall delays all writes in flight, but none that begins after it.
                if began >= queue.began && now >= queue.began.after_ms(STANDING_QUEUE_MS) {
                    *self = Saturation::Full(Bypass::new(queue, now.nanos_since(began)));
                }
            }
            Saturation::None | Saturation::Queued(_) => {
                *self = Saturation::Queued(Queue {
                    began: now,
                    last_write_ended: now,
                    written_bytes: 0,
                });
            }
        }
    }

    /// Takes in an append of the shard, whichever route it took.
    #[inline]
    pub(super) fn note_append(&mut self, device: &JournalDevice, bytes: usize, now: Instant) {
        if let Saturation::Full(bypass) = self {
            if device.latency_nanos(now).is_some() && bypass.continues(bytes, now) {
                device.note_busy(now);
            } else {
                *self = Saturation::None;
            }
        }
    }
}

impl Bypass {
    fn new(queue: &Queue, write_nanos: u64) -> Bypass {
        let elapsed_nanos = queue.last_write_ended.nanos_since(queue.began);
        Bypass {
            journal_bytes_per_nano: queue.written_bytes as f64 / elapsed_nanos as f64,
            period_nanos: (PERIOD_WRITES * write_nanos).max(PERIOD_MS_MIN * 1_000_000),
            periods: 0,
            period_began: queue.last_write_ended,
            appended_bytes: 0,
        }
    }

    fn continues(&mut self, bytes: usize, now: Instant) -> bool {
        self.appended_bytes += bytes as u64;
        if now < self.period_began.after_nanos(self.period_nanos) {
            return true;
        }
        let elapsed_nanos = now.nanos_since(self.period_began);
        let bytes_per_nano = self.appended_bytes as f64 / elapsed_nanos as f64;
        self.periods += 1;
        self.period_began = now;
        self.appended_bytes = 0;
        // Half, because the journal's rate may have been measured before any write-back began.
        self.periods < PERIODS_MAX && 2.0 * bytes_per_nano >= self.journal_bytes_per_nano
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WRITE_BYTES: usize = 1_000_000;

    #[derive(Default)]
    struct Shard {
        device: JournalDevice,
        saturation: Saturation,
        now: Instant,
    }

    impl Shard {
        /// One write after the other.
        fn write(&mut self, count: usize, ms: u64) -> bool {
            for _ in 0..count {
                let began = self.now;
                self.now = began.after_ms(ms);
                (self.saturation).note_write(&self.device, WRITE_BYTES, began, self.now);
            }
            self.saturation.is_full()
        }

        /// One append of that size after each pause.
        fn append(&mut self, count: usize, pause_ms: u64) -> bool {
            for _ in 0..count {
                self.now = self.now.after_ms(pause_ms);
                (self.saturation).note_append(&self.device, WRITE_BYTES, self.now);
            }
            self.saturation.is_full()
        }

        fn full() -> Shard {
            let mut shard = Shard::default();
            shard.write(1, 1);
            assert!(shard.write(7, 10));
            shard
        }
    }

    #[test]
    fn a_slow_device_is_not_full_and_neither_is_one_that_stalls() {
        let mut shard = Shard::default();
        assert!(!shard.write(100, 200));
        for _ in 0..10 {
            assert!(!shard.write(1, 1));
            assert!(!shard.write(1, 500));
            assert!(!shard.write(4, 10));
        }
    }

    #[test]
    fn a_device_that_became_slower_while_idle_is_measured_anew() {
        let mut shard = Shard::full();
        assert!(!shard.append(1, 1_100));
        assert!(!shard.write(100, 10));
    }

    #[test]
    fn the_bypass_lasts_while_the_load_does_and_a_minute_at_most() {
        let mut shard = Shard::full();
        assert!(shard.append(3_000, 10));
        assert!(!shard.append(70, 30));

        let mut shard = Shard::full();
        assert!(!shard.append(6_010, 10));
        assert!(shard.write(7, 10), "the lowest latency is still known");
    }
}
