//! Decides whether the device is too full to take a shard's large batches twice.
//!
//! It is full when all journal writes wait in a queue for a while. The bypass then removes that
//! queue, so it follows another measure: the load, compared with what the journal carried.

use crate::io::Instant;
use crate::log::journal::device::JournalDevice;

/// A queue that lasts this long is more than a burst or a commit of the file system.
const STANDING_QUEUE_MS: u64 = 50;
/// The bypass outlasts its load by this time, and by this many queued writes in a row.
const HOLD_MS_MIN: u64 = 1_000;
const HOLD_WRITES: u64 = 8;
/// After this many hold times the journal is tried again, in case another program filled the device.
const HOLDS_MAX: u64 = 60;

#[derive(Debug, Default)]
pub(super) struct Saturation {
    queue: Option<Queue>,
    capacity: Option<Capacity>,
    is_full: bool,
}

/// Every write since `began` has waited in the device's queue.
#[derive(Debug)]
struct Queue {
    began: Instant,
    last_write_ended: Instant,
    written_bytes: u64,
}

/// What the journal carried in one window of time on the full device, and the load of this window.
#[derive(Debug)]
struct Capacity {
    window_nanos: u64,
    window_bytes: u64,
    hold_nanos: u64,
    expires: Instant,
    window_ends: Instant,
    appended_bytes: u64,
    full_until: Instant,
}

impl Saturation {
    #[inline]
    pub(super) fn is_full(&self) -> bool {
        self.is_full
    }

    /// Takes in a successful journal write, before the device is told of its end. With
    /// `may_be_prompt`, it may have ended in time while the shard was not running.
    pub(super) fn note_write(
        &mut self,
        device: &JournalDevice,
        bytes: usize,
        began: Instant,
        now: Instant,
        may_be_prompt: bool,
    ) {
        let was_queued = device.measure(began, now) && !may_be_prompt;
        match &mut self.queue {
            _ if self.is_full || !was_queued => self.queue = None,
            _ if !device.is_loaded() => {}
            Some(queue) if began <= queue.last_write_ended.after_ms(STANDING_QUEUE_MS) => {
                queue.last_write_ended = now;
                queue.written_bytes += bytes as u64;
                // One stall delays all writes in flight, but none that begins after it.
                if began >= queue.began && now >= queue.began.after_ms(STANDING_QUEUE_MS) {
                    self.capacity = Some(Capacity::of(queue, now.nanos_since(began)));
                    self.is_full = true;
                }
            }
            Some(_) | None => {
                self.queue = Some(Queue {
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
        if let Some(capacity) = &mut self.capacity {
            self.is_full = capacity.is_exceeded(bytes, now);
            if self.is_full {
                device.note_busy(now);
            }
            self.capacity.take_if(|it| now >= it.expires);
        }
    }
}

impl Capacity {
    fn of(queue: &Queue, write_nanos: u64) -> Capacity {
        let now = queue.last_write_ended;
        let window_nanos = write_nanos.max(STANDING_QUEUE_MS * 1_000_000);
        let windows = now.nanos_since(queue.began) as f64 / window_nanos as f64;
        let hold_nanos = (HOLD_WRITES * write_nanos).max(HOLD_MS_MIN * 1_000_000);
        Capacity {
            window_nanos,
            window_bytes: (queue.written_bytes as f64 / windows) as u64,
            hold_nanos,
            expires: now.after_nanos(HOLDS_MAX * hold_nanos),
            window_ends: now,
            appended_bytes: 0,
            full_until: now.after_nanos(hold_nanos),
        }
    }

    fn is_exceeded(&mut self, bytes: usize, now: Instant) -> bool {
        if now >= self.window_ends {
            self.window_ends = now.after_nanos(self.window_nanos);
            self.appended_bytes = 0;
        }
        self.appended_bytes += bytes as u64;
        // Half, because the capacity may have been measured before any write-back began.
        let bytes_min = if now < self.full_until {
            self.window_bytes / 2
        } else {
            self.window_bytes
        };
        if self.appended_bytes >= bytes_min {
            self.full_until = now.after_nanos(self.hold_nanos);
        }
        now < self.full_until.min(self.expires)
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
        is_throttled: bool,
    }

    impl Shard {
        /// One write after the other.
        fn write(&mut self, count: usize, ms: u64) -> bool {
            self.write_bytes(count, ms, WRITE_BYTES)
        }

        fn write_bytes(&mut self, count: usize, ms: u64, bytes: usize) -> bool {
            for _ in 0..count {
                let began = self.now;
                self.now = began.after_ms(ms);
                self.device.begin_write(bytes);
                (self.saturation).note_write(
                    &self.device,
                    bytes,
                    began,
                    self.now,
                    self.is_throttled,
                );
                self.device.end_write(bytes);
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
    fn a_shard_that_waits_for_the_cpu_does_not_fill_the_device() {
        let mut shard = Shard::default();
        shard.write(1, 1);
        shard.is_throttled = true;
        assert!(!shard.write(100, 10));
    }

    #[test]
    fn a_light_load_does_not_fill_a_device_whose_latency_rises() {
        let mut shard = Shard::default();
        shard.write(1, 1);
        assert!(!shard.write_bytes(100, 10, 64_000));
    }

    #[test]
    fn a_later_burst_bypasses_the_journal_before_a_queue_forms() {
        let mut shard = Shard::full();
        assert!(!shard.append(1, 5_000));
        assert!(shard.append(4, 1));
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
        assert!(!shard.append(20, 60));

        let mut shard = Shard::full();
        assert!(!shard.append(6_010, 10));
        assert!(shard.write(7, 10), "the lowest latency is still known");
    }
}
