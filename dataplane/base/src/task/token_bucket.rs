//! The token bucket behind the broker's rate limits. Shards share it without a lock.
//!
//! A bucket is one number: the time at which its usage will have been paid for (the generic cell
//! rate algorithm). Callers convert usage to time at their own rate, and do their own waiting.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use crate::io::Instant;

/// The time that `bytes` take at a rate. A rate of 0 is no limit, and they take no time.
pub fn transfer_nanos(bytes: u64, bytes_per_second: u64) -> u64 {
    scaled(bytes, 1_000_000_000, bytes_per_second)
}

#[derive(Default)]
pub struct TokenBucket {
    paid_at: AtomicU64,
}

impl TokenBucket {
    /// When all usage so far is paid for.
    pub fn paid_at(&self) -> Instant {
        Instant(self.paid_at.load(SeqCst))
    }

    /// The time until all usage is paid for.
    pub fn debt_nanos(&self, now: Instant) -> u64 {
        self.paid_at().nanos_since(now)
    }

    /// Adds usage, and returns when its payment starts: after earlier usage, and not before
    /// `earliest`. An `earliest` in the past lets idle time pay for a burst.
    pub fn charge(&self, cost_nanos: u64, earliest: Instant) -> Instant {
        let before = self.update(|at| at.max(earliest).after_nanos(cost_nanos));
        before.max(earliest)
    }

    /// Adds usage, forgets any debt beyond the limit, and returns the new debt.
    pub fn charge_up_to(&self, cost_nanos: u64, debt_nanos_max: u64, now: Instant) -> u64 {
        let latest = now.after_nanos(debt_nanos_max);
        let charged = |at: Instant| at.max(now).after_nanos(cost_nanos).min(latest);
        charged(self.update(charged)).nanos_since(now)
    }

    /// Adds usage that may start once the earlier debt is within the burst, and returns that time.
    /// Adds nothing if it is too far away.
    pub fn reserve(
        &self,
        cost_nanos: u64,
        burst_nanos: u64,
        wait_ms_max: u64,
        now: Instant,
    ) -> Option<Instant> {
        let wait_nanos = |at: u64| Instant(at).nanos_since(now).saturating_sub(burst_nanos);
        let update = |at: u64| {
            let fits = wait_nanos(at).div_ceil(1_000_000) <= wait_ms_max;
            fits.then(|| Instant(at).max(now).after_nanos(cost_nanos).0)
        };
        let before = self.paid_at.fetch_update(SeqCst, SeqCst, update);
        before.ok().map(|at| now.after_nanos(wait_nanos(at)))
    }

    pub fn refund(&self, cost_nanos: u64) {
        self.update(|at| Instant(at.0.saturating_sub(cost_nanos)));
    }

    /// Forgets all usage.
    pub fn reset(&self) {
        self.paid_at.store(0, SeqCst);
    }

    /// Converts the debt to a new rate. A rate of 0 is no limit, and leaves no debt.
    pub(super) fn rescale(&self, old_rate: u64, new_rate: u64, now: Instant) {
        self.update(|at| match at.nanos_since(now) {
            0 => at,
            debt_nanos => now.after_nanos(scaled(debt_nanos, old_rate, new_rate)),
        });
    }

    /// Returns the time before the change.
    fn update(&self, change: impl Fn(Instant) -> Instant) -> Instant {
        let change = |at| Some(change(Instant(at)).0);
        let (Ok(before) | Err(before)) = self.paid_at.fetch_update(SeqCst, SeqCst, change);
        Instant(before)
    }
}

/// 0 if the denominator is 0. The result saturates.
fn scaled(value: u64, numerator: u64, denominator: u64) -> u64 {
    let scaled = (u128::from(value) * u128::from(numerator)).checked_div(denominator.into());
    scaled.map_or(0, |it| it.try_into().unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_is_paid_for_in_order_and_idle_time_is_not_saved() {
        let bucket = TokenBucket::default();
        assert_eq!(bucket.charge(30, Instant(100)), Instant(100));
        assert_eq!(bucket.charge(30, Instant(110)), Instant(130));
        assert_eq!(bucket.charge(30, Instant(500)), Instant(500));
        assert_eq!(bucket.charge_up_to(1_000, 80, Instant(500)), 80);
    }

    #[test]
    fn a_refused_or_refunded_reservation_costs_nothing() {
        let bucket = TokenBucket::default();
        let now = Instant(100);
        assert_eq!(bucket.reserve(50, 20, 0, now), Some(now));
        assert_eq!(bucket.reserve(50, 20, 0, now), None);
        assert_eq!(bucket.reserve(50, 20, 1, now), Some(Instant(130)));
        bucket.refund(50);
        assert_eq!(bucket.debt_nanos(now), 50);
    }

    #[test]
    fn a_transfer_time_saturates_and_is_zero_without_a_limit() {
        assert_eq!(transfer_nanos(500, 1_000), 500_000_000);
        assert_eq!(transfer_nanos(u64::MAX, 1), u64::MAX);
        assert_eq!(transfer_nanos(500, 0), 0);
    }
}
