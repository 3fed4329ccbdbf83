//! Finds the brokers to which moves make no progress, and remembers for a while those to which a move has failed.

use super::monitor::Observations;
use control_api::ids::BrokerId;
use std::collections::BTreeMap;
use std::time::Duration;

const STANDSTILL_MAX: Duration = Duration::from_secs(120);
/// The time that this many bytes take is added to [`STANDSTILL_MAX`], so that a low rate is not taken for a standstill.
const STANDSTILL_BYTES: u64 = 64 << 20;

/// How many replicas a broker is receiving, and how many bytes of them it has.
pub(super) type Received = (usize, u64);

#[derive(Clone, Debug, Default)]
pub(super) struct Destinations {
    /// Each with the time at which it last changed.
    received: BTreeMap<BrokerId, (Received, Duration)>,
    failed_at: BTreeMap<BrokerId, Duration>,
}

impl Destinations {
    /// A failure is forgotten after `avoid_for`, or when its broker restarts.
    pub(super) fn updated(
        &self,
        received: BTreeMap<BrokerId, Received>,
        seen: &Observations,
        avoid_for: Duration,
    ) -> Self {
        let uptime = |id: &BrokerId| Some(seen.brokers.get(id).filter(|it| it.is_up)?.duration);
        let received = received.into_iter().filter(|(id, _)| uptime(id).is_some());
        let received = received.map(|(id, now)| {
            let unchanged = self.received.get(&id).filter(|it| it.0 == now);
            (id, unchanged.copied().unwrap_or((now, seen.now)))
        });
        let mut failed_at = self.failed_at.clone();
        failed_at.retain(|id, at| {
            let age = seen.now.saturating_sub(*at);
            age < avoid_for && uptime(id).is_some_and(|uptime| uptime >= age)
        });
        Destinations {
            received: received.collect(),
            failed_at,
        }
    }

    pub(super) fn is_stuck(&self, id: BrokerId, now: Duration, bytes_per_second: u64) -> bool {
        let limit =
            STANDSTILL_MAX + Duration::from_secs(STANDSTILL_BYTES / bytes_per_second.max(1));
        let since = self.received.get(&id).map(|it| it.1);
        since.is_some_and(|since| now.saturating_sub(since) >= limit)
    }

    pub(super) fn note_failure(&mut self, id: BrokerId, now: Duration) {
        self.failed_at.insert(id, now);
    }

    pub(super) fn avoided(&self) -> Vec<BrokerId> {
        self.failed_at.keys().copied().collect()
    }
}
