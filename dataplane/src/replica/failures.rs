//! Counts and logs the failures of a broker's replication connections, and their recovery.
//!
//! Every failure is counted. A failure that restarts and elections do not cause is logged at once; the others are logged when they
//! keep happening. Each peer and cause gets at most one warning per [`WARN_INTERVAL_MS`].

use std::collections::BTreeMap;
use std::fmt::Display;
use std::future::pending;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use control_api::ids::BrokerId;
use prometheus::IntCounterVec;

use super::cause::Cause;
use super::dial::Dialer;
use super::link::{Role, STABLE_MS};
use super::receiver::StreamError;
use crate::io::{Instant, Io};

const WARN_INTERVAL_MS: u64 = 30_000;

/// Failures keep happening when there were this many, over at least this long.
const REPEATED_FAILURES_MIN: u64 = 3;
const REPEATED_MS_MIN: u64 = 2_000;

/// A failure after this long without one starts a new series.
const SERIES_GAP_MS: u64 = 60_000;

/// The recent failures of all shards, which share a rate limit; a stream may also fail on one shard and recover on another. It is
/// locked only when a connection fails or has just been opened.
#[derive(Clone, Default)]
pub struct FailureHistory {
    series: Arc<Mutex<SeriesByPeer>>,
    /// Knows the peers that cannot be reached at present.
    pub(super) dialer: Dialer,
}

/// The peer is `None` unless it is a registered broker, which bounds the map and the labels.
type SeriesByPeer = BTreeMap<(Role, Option<BrokerId>), Series>;

impl FailureHistory {
    fn lock(&self) -> MutexGuard<'_, SeriesByPeer> {
        self.series.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reports the failures of a shard in one role.
pub struct FailureLog {
    role: Role,
    counter: IntCounterVec,
    history: FailureHistory,
}

/// The recent failures with one peer.
#[derive(Default)]
struct Series {
    failures: u64,
    first: Instant,
    last: Instant,
    warned: BTreeMap<Cause, Instant>,
    /// A warning was logged, and no recovery since.
    is_reported: bool,
}

impl FailureLog {
    pub fn new(role: Role, counter: IntCounterVec, history: FailureHistory) -> FailureLog {
        FailureLog {
            role,
            counter,
            history,
        }
    }

    pub fn failed(&self, now: Instant, peer: Option<BrokerId>, cause: Cause, error: &dyn Display) {
        let mut history = self.history.lock();
        let series = history.entry((self.role, peer)).or_default();
        let warns = series.add(now, cause);
        let peer = peer.map_or_else(|| "unknown".to_owned(), |id| id.to_string());
        let (role, direction) = self.names();
        let (cause, failures) = (cause.label(), series.failures);
        drop(history);
        self.counter.with_label_values(&[role, &peer, cause]).inc();
        match warns {
            true if self.is_for_calls() => {
                tracing::warn!(%peer, %cause, failures, %error, "transaction calls {direction} are failing")
            }
            false if self.is_for_calls() => {
                tracing::debug!(%peer, %cause, %error, "a connection for transaction calls {direction} failed")
            }
            true => {
                tracing::warn!(%peer, %cause, failures, %error, "replication {direction} is failing")
            }
            false => {
                tracing::debug!(%peer, %cause, %error, "a replication connection {direction} failed")
            }
        }
    }

    /// Runs beside an open stream and logs the recovery once the stream has lasted. It never resolves.
    pub async fn watch_recovery<I: Io>(&self, io: &I, peer: BrokerId) -> StreamError {
        io.sleep_until(io.now().after_ms(STABLE_MS)).await;
        let recovered = |series: &mut Series| {
            std::mem::take(&mut series.is_reported).then_some(series.failures)
        };
        let failures = self
            .history
            .lock()
            .get_mut(&(self.role, Some(peer)))
            .and_then(recovered);
        if let Some(failures) = failures {
            let (_, direction) = self.names();
            match self.is_for_calls() {
                true => {
                    tracing::info!(%peer, failures, "transaction calls {direction} have recovered")
                }
                false => tracing::info!(%peer, failures, "replication {direction} has recovered"),
            }
        }
        pending().await
    }

    fn is_for_calls(&self) -> bool {
        matches!(self.role, Role::Caller | Role::Callee)
    }

    fn names(&self) -> (&'static str, &'static str) {
        match self.role {
            Role::Leader => ("leader", "to a follower"),
            Role::Follower => ("follower", "from a leader"),
            Role::Caller => ("caller", "to a broker"),
            Role::Callee => ("callee", "from a broker"),
        }
    }
}

impl Series {
    /// Adds a failure; true if it is to be logged as a warning.
    fn add(&mut self, now: Instant, cause: Cause) -> bool {
        if self.failures == 0 || now >= self.last.after_ms(SERIES_GAP_MS) {
            (self.failures, self.first) = (0, now);
        }
        self.failures += 1;
        self.last = now;
        let repeats =
            self.failures >= REPEATED_FAILURES_MIN && now >= self.first.after_ms(REPEATED_MS_MIN);
        let last_warning = self.warned.get(&cause);
        let is_due = last_warning.is_none_or(|at| now >= at.after_ms(WARN_INTERVAL_MS));
        let warns = is_due && (repeats || cause.is_abnormal());
        if warns {
            self.warned.insert(cause, now);
            self.is_reported = true;
        }
        warns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which a warning is logged, of failures at these seconds.
    fn warnings(cause: Cause, seconds: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let mut series = Series::default();
        let warns = |second: &u64| series.add(Instant(0).after_ms(second * 1000), cause);
        seconds.into_iter().filter(warns).collect()
    }

    #[test]
    fn ordinary_failures_are_logged_only_when_they_keep_happening() {
        assert_eq!(warnings(Cause::Closed, [0, 0, 0, 0, 100, 200, 300]), [0; 0]);
        assert_eq!(warnings(Cause::Closed, [0, 20, 40]), [40]);
        assert_eq!(warnings(Cause::Connect, 0..70), [2, 32, 62]);
    }

    #[test]
    fn abnormal_failures_are_logged_at_once_and_rate_limited() {
        assert_eq!(warnings(Cause::Authentication, 0..70), [0, 30, 60]);
    }
}
