//! The cluster's clock, which one wrong host clock cannot move.
//!
//! Every server reports its host's clock to the active controller, which responds with
//! [`ClockBounds`] around the median. Data is stamped with the later bound and expires by the earlier
//! one. Where the clocks disagree and have no majority, data is therefore kept longer, never shorter.

use crate::ids::BrokerId;
use rkyv::{Archive, Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

/// A clock that is further than this from the cluster's is wrong.
pub const SKEW_MS_MAX: i64 = 5_000;

/// The cluster's time lies between these two, in milliseconds since 1970.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockBounds {
    pub earliest_ms: i64,
    pub latest_ms: i64,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Server {
    Broker(BrokerId),
    Controller(u64),
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Server::Broker(id) => write!(f, "broker {id}"),
            Server::Controller(id) => write!(f, "controller {id}"),
        }
    }
}

/// What the active controller has measured.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct ClockStatus {
    /// How far each server's clock is ahead of the median, or behind it if negative.
    pub skews_ms: Vec<(Server, i64)>,
    /// The median has jumped by this much, and the cluster does not trust the new time yet.
    pub jump_ms: Option<i64>,
}

/// The time at one moment, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockReading {
    /// The host's clock, or the nearer bound if that clock is wrong. Clients see this time.
    pub wall_ms: i64,
    /// Decides what has expired. It is 0 while the cluster's time is unknown, so nothing has.
    pub earliest_ms: i64,
    /// Stamps data that expires later.
    pub latest_ms: i64,
}

impl ClockReading {
    pub fn exact(ms: i64) -> ClockReading {
        ClockReading {
            wall_ms: ms,
            earliest_ms: ms,
            latest_ms: ms,
        }
    }
}

/// One process's view of the cluster's clock. Clones share it, and the default is the host's clock.
///
/// The bounds advance with the monotonic clock, so they hold while the controllers are unreachable.
#[derive(Clone, Debug, Default)]
pub struct ClusterClock(Arc<Offsets>);

/// The bounds minus the monotonic clock. Atomics, because shards take no locks.
#[derive(Debug)]
struct Offsets {
    earliest_ms: AtomicI64,
    latest_ms: AtomicI64,
}

const HOST: i64 = i64::MIN;
const UNKNOWN: i64 = i64::MIN + 1;

impl Default for Offsets {
    fn default() -> Self {
        Offsets {
            earliest_ms: AtomicI64::new(HOST),
            latest_ms: AtomicI64::new(HOST),
        }
    }
}

impl ClusterClock {
    /// For a server that has not heard from the active controller yet.
    pub fn unknown() -> ClusterClock {
        let clock = ClusterClock::default();
        clock.0.earliest_ms.store(UNKNOWN, Ordering::Release);
        clock
    }

    /// For feature levels at which the controllers measure no clocks.
    pub fn follow_host(&self) {
        self.0.earliest_ms.store(HOST, Ordering::Release);
    }

    /// Takes the response to a request. The other two times are of the monotonic clock.
    pub fn update(&self, bounds: ClockBounds, sent_ms: i64, received_ms: i64) {
        let is_known = self.0.earliest_ms.load(Ordering::Acquire) > UNKNOWN;
        if is_known && received_ms - sent_ms > SKEW_MS_MAX {
            // One end was paused, so the earlier bounds are the narrower ones.
            return;
        }
        let latest_ms = bounds.latest_ms.max(0) - sent_ms;
        let earliest_ms = bounds.earliest_ms.max(0) - received_ms;
        self.0.latest_ms.store(latest_ms, Ordering::Relaxed);
        self.0.earliest_ms.store(earliest_ms, Ordering::Release);
    }

    #[inline]
    pub fn read(&self, host_ms: i64, monotonic_ms: i64) -> ClockReading {
        let earliest_ms = match self.0.earliest_ms.load(Ordering::Acquire) {
            HOST => return ClockReading::exact(host_ms),
            UNKNOWN => {
                return ClockReading {
                    earliest_ms: 0,
                    ..ClockReading::exact(host_ms)
                };
            }
            offset_ms => offset_ms.saturating_add(monotonic_ms),
        };
        let latest_ms = self.0.latest_ms.load(Ordering::Relaxed);
        let latest_ms = latest_ms.saturating_add(monotonic_ms).max(earliest_ms);
        let nearest_ms = host_ms.clamp(earliest_ms, latest_ms);
        let is_wrong = nearest_ms.abs_diff(host_ms) > SKEW_MS_MAX.unsigned_abs();
        let wall_ms = if is_wrong { nearest_ms } else { host_ms };
        ClockReading {
            wall_ms,
            earliest_ms,
            latest_ms,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: i64 = 1_800_000_000_000;
    const DAY_MS: i64 = 86_400_000;

    fn synchronized() -> ClusterClock {
        let bounds = ClockBounds {
            earliest_ms: NOW_MS,
            latest_ms: NOW_MS,
        };
        let clock = ClusterClock::unknown();
        clock.update(bounds, 100, 110);
        clock
    }

    #[test]
    fn nothing_expires_before_the_cluster_has_told_its_time() {
        let clock = ClusterClock::unknown();
        assert_eq!(clock.read(NOW_MS, 5).earliest_ms, 0);
        clock.follow_host();
        assert_eq!(clock.read(NOW_MS, 5), ClockReading::exact(NOW_MS));
    }

    #[test]
    fn a_wrong_host_clock_moves_neither_bound() {
        for skew_ms in [-30 * DAY_MS, -900, 0, 900, 30 * DAY_MS] {
            let host_ms = NOW_MS + 1_000 + skew_ms;
            let reading = synchronized().read(host_ms, 1_110);
            assert_eq!(reading.earliest_ms, NOW_MS + 1_000);
            assert_eq!(reading.latest_ms, NOW_MS + 1_010);
            let bounded_ms = host_ms.clamp(reading.earliest_ms, reading.latest_ms);
            let is_close = skew_ms.abs() < SKEW_MS_MAX;
            assert_eq!(reading.wall_ms, if is_close { host_ms } else { bounded_ms });
        }
    }

    #[test]
    fn a_response_that_a_pause_delayed_is_ignored() {
        let clock = synchronized();
        let before = clock.read(NOW_MS + 60_000, 60_110);
        let bounds = ClockBounds {
            earliest_ms: NOW_MS + 200,
            latest_ms: NOW_MS + 200,
        };
        clock.update(bounds, 300, 60_110);
        assert_eq!(clock.read(NOW_MS + 60_000, 60_110), before);
    }
}
