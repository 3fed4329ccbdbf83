//! Which records every replica of a partition with write caching should have flushed by now.
//!
//! Such a replica stores records at once until its memory is full, so the time that it takes says
//! little about its disk. One that misses this deadline has a disk that does not keep up.

use crate::io::Instant;
use crate::log::Offset;

/// Time for replication and for the flush itself, on top of `flush.ms`.
const GRACE_MS: u64 = 500;

#[derive(Clone, Copy, Default)]
pub(crate) struct FlushDeadline {
    due: Offset,
    /// The log end at `noted_at`.
    next_due: Offset,
    noted_at: Instant,
}

impl FlushDeadline {
    pub(crate) fn advanced(self, log_end: Offset, flush_ms: u64, now: Instant) -> Self {
        if now < self.noted_at.after_ms(flush_ms.saturating_add(GRACE_MS)) {
            return self;
        }
        FlushDeadline {
            due: self.next_due.min(log_end),
            next_due: log_end,
            noted_at: now,
        }
    }

    pub(crate) fn is_missed(self, flushed: Offset) -> bool {
        flushed < self.due
    }
}
