//! Measured round trips and flushes, from which timeouts are derived.

use crate::clock::Server;
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

const SAMPLES_MAX: usize = 8;
/// Longer samples count as this, so that every derived timeout has a bound.
pub const LATENCY_MAX: Duration = Duration::from_secs(1);

/// The last few durations of an operation. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Latency {
    samples: Arc<Mutex<VecDeque<Duration>>>,
    /// When the last operation of [`Latency::record_since`] ended.
    last_end: Arc<Mutex<Option<Instant>>>,
}

/// The round trip between the active controller and another server.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoundTrip {
    pub server: Server,
    pub micros: u32,
}

impl Latency {
    pub fn record(&self, sample: Duration) {
        let mut samples = self.samples();
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(sample.min(LATENCY_MAX));
    }

    /// Records an operation that ends now, unless it overlaps the last. One stall delays all that
    /// are queued, and must count as one sample.
    pub fn record_since(&self, began: Instant) {
        let mut last_end = self.last_end.lock().unwrap_or_else(PoisonError::into_inner);
        if last_end.is_none_or(|end| end <= began) {
            let now = *last_end.insert(Instant::now());
            self.record(now - began);
        }
    }

    pub fn clear(&self) {
        self.samples().clear();
    }

    /// The shortest sample. For requests, this is the closest to the network's round trip.
    pub fn low(&self) -> Option<Duration> {
        self.samples().iter().min().copied()
    }

    /// The second longest sample, so that one pause or lost packet lengthens no timeout. A sole
    /// sample counts. Zero without any.
    pub fn high(&self) -> Duration {
        let mut sorted = Vec::from_iter(self.samples().iter().copied());
        sorted.sort_unstable();
        let index = sorted.len().saturating_sub(2);
        sorted.get(index).copied().unwrap_or_default()
    }

    fn samples(&self) -> MutexGuard<'_, VecDeque<Duration>> {
        self.samples.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The form in which a round trip is sent.
pub fn micros(round_trip: Duration) -> u32 {
    u32::try_from(round_trip.as_micros()).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_that_wait_for_the_same_stall_are_one_sample() {
        let latency = Latency::default();
        latency.record(Duration::ZERO);
        let began = Instant::now() - Duration::from_millis(900);
        (0..3).for_each(|_| latency.record_since(began));
        assert_eq!(latency.high(), Duration::ZERO);
        assert_eq!(latency.samples().len(), 2);
    }

    #[test]
    fn estimates_ignore_one_outlier_follow_a_change_and_are_bounded() {
        let ms = Duration::from_millis;
        let latency = Latency::default();
        let estimates = || (latency.low(), latency.high());
        assert_eq!(estimates(), (None, ms(0)));
        latency.record(ms(20));
        assert_eq!(estimates(), (Some(ms(20)), ms(20)));
        latency.record(ms(900));
        assert_eq!(estimates(), (Some(ms(20)), ms(20)));
        latency.record(ms(150));
        assert_eq!(estimates(), (Some(ms(20)), ms(150)));
        (0..SAMPLES_MAX).for_each(|_| latency.record(ms(60_000)));
        assert_eq!(estimates(), (Some(LATENCY_MAX), LATENCY_MAX));
        (0..SAMPLES_MAX).for_each(|_| latency.record(ms(1)));
        assert_eq!(estimates(), (Some(ms(1)), ms(1)));
    }
}
