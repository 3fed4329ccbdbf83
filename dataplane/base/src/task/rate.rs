//! A limit in bytes per second, for one shard or several. Requests start in the order of their arrival.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use crate::io::{Instant, Io};
use crate::task::token_bucket::{TokenBucket, transfer_nanos};

/// A request that waits notices a new rate after this long.
const REVIEW_MS: u64 = 1_000;

/// A request may start once those before it are paid for. Clones are handles to the same limit.
#[derive(Clone, Default)]
pub struct Rate(Arc<Account>);

#[derive(Default)]
struct Account {
    /// 0 for no limit.
    bytes_per_second: AtomicU64,
    /// The sum of all charges. It may wrap around.
    charged_bytes: AtomicU64,
    bucket: TokenBucket,
}

/// A request's place in the queue.
#[derive(Clone, Copy)]
pub struct Ticket {
    bytes_before: u64,
}

impl Rate {
    /// What is not paid for yet is paid at the new rate.
    pub fn set(&self, now: Instant, bytes_per_second: u64) {
        let before = self.0.bytes_per_second.swap(bytes_per_second, SeqCst);
        if before != bytes_per_second {
            self.0.bucket.rescale(before, bytes_per_second, now);
        }
    }

    /// For callers that allow a burst, and so do not queue.
    pub fn bucket(&self) -> &TokenBucket {
        &self.0.bucket
    }

    pub fn bytes_per_second(&self) -> usize {
        match self.0.bytes_per_second.load(SeqCst) {
            0 => usize::MAX,
            rate => rate as usize,
        }
    }

    /// Whether a request would have to wait now.
    pub fn is_exhausted(&self, now: Instant) -> bool {
        now < self.0.bucket.paid_at()
    }

    pub async fn admit<I: Io>(&self, io: &I, bytes: usize) {
        let Some(ticket) = self.charge(io.now(), bytes) else {
            return;
        };
        while let Some(start) = self.later_start(ticket, io.now()) {
            let review = io.now().after_ms(REVIEW_MS);
            io.sleep_until(start.min(review)).await;
        }
    }

    /// `None` if the request may start at once.
    pub fn charge(&self, now: Instant, bytes: usize) -> Option<Ticket> {
        let nanos = self.nanos_for(bytes as u64);
        if nanos == 0 {
            return None;
        }
        // In this order, a concurrent reader finds its start too late rather than too early.
        let was_owed = self.0.bucket.charge(nanos, now) > now;
        let bytes_before = self.0.charged_bytes.fetch_add(bytes as u64, SeqCst);
        was_owed.then_some(Ticket { bytes_before })
    }

    /// When the request may start at the present rate, or `None` if it may now.
    pub fn later_start(&self, ticket: Ticket, now: Instant) -> Option<Instant> {
        let since = (self.0.charged_bytes.load(SeqCst)).wrapping_sub(ticket.bytes_before);
        let start = self
            .0
            .bucket
            .paid_at()
            .0
            .saturating_sub(self.nanos_for(since));
        (start > now.0).then_some(Instant(start))
    }

    fn nanos_for(&self, bytes: u64) -> u64 {
        transfer_nanos(bytes, self.0.bytes_per_second.load(SeqCst))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant(0).after_ms(ms)
    }

    #[test]
    fn a_new_rate_applies_to_what_is_still_owed() {
        let rate = Rate::default();
        rate.set(at(0), 1_000);
        rate.charge(at(0), 3_000);
        rate.set(at(1_000), 4_000);
        assert!(rate.is_exhausted(at(1_499)) && !rate.is_exhausted(at(1_500)));
    }

    #[test]
    fn the_requests_of_all_handles_start_in_order_at_any_rate() {
        let rate = Rate::default();
        rate.set(at(0), 1_000);
        assert!(rate.charge(at(0), 1_000).is_none());
        let tickets = [2_000, 500].map(|bytes| rate.clone().charge(at(0), bytes).unwrap());
        let starts = |ms| tickets.map(|it| rate.later_start(it, at(ms)));
        assert_eq!(starts(0), [Some(at(1_000)), Some(at(3_000))]);
        rate.set(at(1_000), 2_000);
        assert_eq!(starts(1_000), [None, Some(at(2_000))]);
        rate.set(at(1_000), 0);
        assert_eq!(starts(1_000), [None, None]);
    }
}
