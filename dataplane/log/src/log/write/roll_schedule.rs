//! Spreads the file work that follows the rolls of a shard's logs.
//!
//! The partitions of a topic reach `segment.ms` together. Each then creates one file, and syncs and
//! indexes another, and journal writes would queue behind all of that.

use std::cell::Cell;

use crate::io::Instant;

const SPACING_MS: u64 = 50;
const DELAY_MS_MAX: u64 = 20_000;
/// The delay is at most this fraction of the time for which the closed segment was active.
const DELAY_DIVISOR: u64 = 8;

#[derive(Default)]
pub(crate) struct RollSchedule {
    next_free: Cell<Instant>,
}

impl RollSchedule {
    /// When to write back a log that has just closed a segment. That is `now` unless other logs
    /// have just rolled. If no time within the limit is free, `random` picks one.
    pub(crate) fn reserve(&self, now: Instant, active_ms: u64, random: u64) -> Instant {
        let delay_ms_max = (active_ms / DELAY_DIVISOR).min(DELAY_MS_MAX);
        let free = self.next_free.get().max(now);
        if free > now.after_ms(delay_ms_max) {
            return now.after_ms(random % (delay_ms_max + 1));
        }
        self.next_free.set(free.after_ms(SPACING_MS));
        free
    }
}
