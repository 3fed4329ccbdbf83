//! The broker's lease: the time until which the controllers will not give its partitions away.
//!
//! The control link extends the lease; shards look at it before they append and again before they acknowledge. A process that was
//! stopped, or whose machine slept, finds it run out, because time went on: another process may have its partitions by now. Until a
//! controller confirms its registration, it acknowledges only what its followers have stored too ([`LeaseState::Expired`]).
//!
//! It goes on while no controller answers, so it does not say that the metadata is current. [`Lease::confirmed_at`] does.
//! But it then needs the support of other brokers ([`control_api::isolation`]): see [`LeaseState::Isolated`].

use crate::io::Instant;
use crate::partition::admission::deleted_topics::DeletedTopics;
use crate::partition::leader::successors::Successors;
use control_api::image::MetadataImage;
use control_api::isolation::SUPPORT_MS;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The time allowed for a controller failover and the elections after it.
const ELECTION_MS_MAX: u64 = 3_000;
/// Several heartbeats are confirmed in this time.
const CUT_OFF_MS_MIN: u64 = 750;
/// A longer wait for a confirmation is not the link's round trip.
const CONFIRMATION_MS_MAX: u64 = 500;

/// Clones are the same lease; a new one is revoked.
#[derive(Clone, Default)]
pub struct Lease(Arc<Times>);

#[derive(Default)]
struct Times {
    /// 0 while it is revoked.
    end: AtomicU64,
    /// When the support of the controllers or of other brokers runs out.
    support_end: AtomicU64,
    needs_peers: AtomicBool,
    /// 0 before it was ever missed.
    missed: AtomicU64,
    confirmed: AtomicU64,
    /// How long the last confirmation took to arrive.
    confirmation_nanos: AtomicU64,
    is_in_doubt: AtomicBool,
    /// Since `confirmed`.
    successors: Successors,
    /// Another broker has said so since `confirmed`.
    is_reported_fenced: AtomicBool,
    deleted_topics: DeletedTopics,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseState {
    Held,
    /// The process was paused, and may have been deposed. A batch that the whole ISR has stored is safe regardless: the next leader is
    /// one of those replicas, and it stores nothing more of this leader epoch once it leads.
    Expired,
    /// Its topics may have been replaced. It takes only `acks=1` batches of partitions with followers, which any failover may lose.
    /// What it has appended before, it may acknowledge.
    Isolated,
    /// The process is unregistered, superseded, halted, or has a stuck shard.
    Revoked,
}

impl LeaseState {
    pub(crate) fn may_acknowledge(self, is_replicated: bool) -> bool {
        match self {
            LeaseState::Held | LeaseState::Isolated => true,
            LeaseState::Expired => is_replicated,
            LeaseState::Revoked => false,
        }
    }

    /// The `acks` level that a batch must reach.
    pub fn required_acks(self, acks: i16) -> i16 {
        if self == LeaseState::Expired && acks == 1 {
            -1
        } else {
            acks
        }
    }
}

/// Whether there are other brokers that can be asked for their support.
pub fn needs_peers(image: &MetadataImage) -> bool {
    image.live_brokers().nth(1).is_some()
}

impl Lease {
    pub fn state(&self, now: Instant) -> LeaseState {
        match self.0.end.load(Ordering::Relaxed) {
            end if now.0 < end && self.is_isolated(now) => LeaseState::Isolated,
            end if now.0 < end => LeaseState::Held,
            0 => LeaseState::Revoked,
            _ => LeaseState::Expired,
        }
    }

    pub fn is_revoked(&self) -> bool {
        self.0.end.load(Ordering::Relaxed) == 0
    }

    /// Whether a batch may be appended although the lease is not held. A refusal counts as a miss.
    #[cold]
    pub fn allows_replicated(&self, is_replicated: bool, acks: i16, now: Instant) -> bool {
        let is_allowed =
            is_replicated && !self.is_revoked() && !(acks == -1 && self.is_isolated(now));
        if !is_allowed {
            self.0.missed.fetch_max(now.0, Ordering::Relaxed);
        }
        is_allowed
    }

    pub fn holds(&self, now: Instant) -> bool {
        let holds = self.state(now) == LeaseState::Held;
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
        if self.is_isolated(now) {
            return 0;
        }
        self.0.end.load(Ordering::Relaxed).saturating_sub(now.0)
    }

    /// The shards have all that the controllers had at this moment.
    pub fn confirmed_at(&self) -> Instant {
        Instant(self.0.confirmed.load(Ordering::Relaxed))
    }

    /// Whether the controllers may be about to replace this leader before it hears of it.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.0.is_in_doubt.load(Ordering::Relaxed)
    }

    /// `lease_ms` is half a session. The doubt begins before the session can expire. It ends once
    /// followers would have told of a new leader, so that a controller outage does not slow `acks=1`.
    pub fn review(&self, now: Instant, lease_ms: u64, is_stopping: bool) {
        let confirmed = self.confirmed_at();
        let doubt =
            confirmed.after_ms(lease_ms)..confirmed.after_ms(4 * lease_ms + ELECTION_MS_MAX);
        self.0.is_in_doubt.store(
            is_stopping && now < doubt.end || doubt.contains(&now),
            Ordering::Relaxed,
        );
    }

    /// Whether metadata that another broker has is unlikely to arrive here soon.
    pub fn is_cut_off(&self, now: Instant) -> bool {
        now >= self.cut_off_at()
    }

    /// As [`Lease::is_cut_off`], but it allows for a distant controller and a lost packet. So the
    /// rule of [`control_api::isolation`] must not use it.
    pub fn is_stale(&self, now: Instant) -> bool {
        let round_trip = self.0.confirmation_nanos.load(Ordering::Relaxed);
        now >= self.cut_off_at().after_nanos(4 * round_trip)
    }

    /// When this broker counts as cut off, unless a controller confirms its metadata before.
    pub fn cut_off_at(&self) -> Instant {
        self.confirmed_at().after_ms(CUT_OFF_MS_MIN)
    }

    /// Whether other brokers have taken over from this one, which its metadata does not show.
    #[inline]
    pub fn is_replaced(&self) -> bool {
        self.0.is_reported_fenced.load(Ordering::Relaxed) || self.0.successors.if_any().is_some()
    }

    /// Returns the previous value.
    pub fn set_reported_fenced(&self, is_fenced: bool) -> bool {
        self.0.is_reported_fenced.swap(is_fenced, Ordering::Relaxed)
    }

    #[inline]
    pub fn deleted_topics(&self) -> &DeletedTopics {
        &self.0.deleted_topics
    }

    pub fn successors(&self) -> &Successors {
        &self.0.successors
    }

    /// Whether the cluster may have replaced this broker's topics without its knowledge.
    #[inline]
    pub fn is_isolated(&self, now: Instant) -> bool {
        now.0 >= self.0.support_end.load(Ordering::Acquire)
            && self.0.needs_peers.load(Ordering::Relaxed)
    }

    pub fn set_needs_peers(&self, needs_peers: bool) {
        self.0.needs_peers.store(needs_peers, Ordering::Relaxed);
    }

    /// A request that was sent at this time has found support.
    pub fn support(&self, asked_at: Instant) {
        let end = asked_at.after_ms(SUPPORT_MS);
        self.0.support_end.fetch_max(end.0, Ordering::Release);
    }

    /// The controllers had not fenced this broker at this time. That does not end an isolation, because a broker that returns is
    /// unfenced before it has the metadata that it missed.
    pub fn continue_support(&self, asked_at: Instant) {
        if !self.is_isolated(asked_at) {
            self.support(asked_at);
        }
    }

    /// The response to a heartbeat that was sent `at` has arrived `now`.
    pub fn confirm(&self, at: Instant, now: Instant) {
        let nanos = now.min(at.after_ms(CONFIRMATION_MS_MAX)).nanos_since(at);
        self.0.confirmation_nanos.store(nanos, Ordering::Relaxed);
        self.support(at);
        self.0.successors.clear();
        self.set_reported_fenced(false);
        self.0.confirmed.store(at.0, Ordering::Relaxed);
    }

    /// It ends at this moment, which may be earlier than was said before.
    pub fn set_end(&self, end: Instant) {
        self.0.end.store(end.0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_from_a_distant_controller_is_stale_later() {
        let ms = |ms| Instant(0).after_ms(ms);
        let stale_from = |round_trip_ms| {
            let lease = Lease::default();
            lease.confirm(ms(0), ms(round_trip_ms));
            assert!(lease.is_cut_off(ms(CUT_OFF_MS_MIN)));
            (0..).find(|at| lease.is_stale(ms(*at))).unwrap()
        };
        assert_eq!([0, 400, 60_000].map(stale_from), [750, 2_350, 2_750]);
    }
}
