//! `replica.linger.ms`: an optional delay, so that a shard flushes and replicates more at a time.

use std::cell::Cell;

use crate::io::Instant;
use crate::log::Acknowledgement;

#[derive(Default)]
pub struct Linger {
    delay_ms: Cell<u64>,
    /// Shared by all batches that wait. The first of them sets it.
    deadline: Cell<Instant>,
}

impl Linger {
    pub fn set_delay_ms(&self, delay_ms: u64) {
        self.delay_ms.set(delay_ms);
    }

    #[inline]
    pub(crate) fn is_enabled(&self) -> bool {
        self.delay_ms.get() > 0
    }

    pub(crate) fn delay(&self, now: Instant) -> Acknowledgement {
        if now >= self.deadline.get() {
            self.deadline.set(now.after_ms(self.delay_ms.get()));
        }
        Acknowledgement::Delayed(self.deadline.get())
    }
}
