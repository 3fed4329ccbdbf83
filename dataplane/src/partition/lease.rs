//! Until when this process may take itself for registered, whatever happens to it meanwhile.
//!
//! The control link extends the lease; shards look at it before they append and again before they acknowledge. A process that was
//! stopped, or whose machine slept, finds it run out, because time went on: another process may have its partitions by now.
//!
//! It goes on while no controller answers, so it does not say that the metadata is current. [`Lease::confirmed_at`] does.

use crate::io::Instant;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Clones are the same lease; a new one has run out.
#[derive(Clone, Default)]
pub struct Lease(Arc<Times>);

#[derive(Default)]
struct Times {
    end: AtomicU64,
    /// 0 before it was ever missed.
    missed: AtomicU64,
    confirmed: AtomicU64,
}

impl Lease {
    pub fn holds(&self, now: Instant) -> bool {
        let holds = now.0 < self.0.end.load(Ordering::Relaxed);
        if !holds {
            self.0.missed.fetch_max(now.0, Ordering::Relaxed);
        }
        holds
    }

    /// When somebody last wanted it who did not have it.
    pub fn missed_at(&self) -> Option<Instant> {
        let missed = self.0.missed.load(Ordering::Relaxed);
        (missed > 0).then_some(Instant(missed))
    }

    /// How long it has left.
    pub fn nanos_left(&self, now: Instant) -> u64 {
        self.0.end.load(Ordering::Relaxed).saturating_sub(now.0)
    }

    /// The shards have all that the controllers had at this moment.
    pub fn confirmed_at(&self) -> Instant {
        Instant(self.0.confirmed.load(Ordering::Relaxed))
    }

    pub fn confirm(&self, at: Instant) {
        self.0.confirmed.store(at.0, Ordering::Relaxed);
    }

    /// It ends at this moment, which may be earlier than was said before.
    pub fn set_end(&self, end: Instant) {
        self.0.end.store(end.0, Ordering::Relaxed);
    }
}
