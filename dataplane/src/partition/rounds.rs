//! Group commit for replication: a shard flushes and replicates the batches of lingering producers in rounds, `replica.linger.ms` apart.
//!
//! A round costs one message to each follower, one response from it and one journal write on every replica, however many requests it
//! holds. A batch that may not wait starts those at once, and takes the waiting ones with it.

use std::cell::Cell;

use crate::io::Instant;

#[derive(Default)]
pub(crate) struct Rounds {
    pub(crate) interval_ms: Cell<u64>,
    /// The time of the last round, or of the next one if a batch waits for it.
    latest: Cell<Instant>,
}

impl Rounds {
    /// When the round of a batch starts. `None` for at once, as after an interval without one.
    #[inline]
    pub(super) fn join(&self, now: Instant) -> Option<Instant> {
        if now > self.latest.get() {
            let earliest = self.latest.get().after_ms(self.interval_ms.get());
            self.latest.set(earliest.max(now));
        }
        Some(self.latest.get()).filter(|start| *start > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_are_an_interval_apart_and_a_batch_after_a_pause_does_not_wait() {
        let (rounds, at) = (Rounds::default(), |ms| Instant(0).after_ms(ms));
        rounds.interval_ms.set(5);
        let starts = [100, 100, 101, 104, 105, 106, 115, 121].map(|ms| rounds.join(at(ms)));
        let expected = [
            None,
            None,
            Some(105),
            Some(105),
            None,
            Some(110),
            None,
            None,
        ];
        assert_eq!(starts, expected.map(|ms| ms.map(at)));
        rounds.interval_ms.set(0);
        assert_eq!(rounds.join(at(122)), None);
    }
}
