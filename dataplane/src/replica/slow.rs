//! Keeps slow replicas out of the ISR, and has a slow or isolated leader resign, while the other
//! replicas can take writes without it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use control_api::ids::BrokerId;
use control_api::image::MetadataImage;
use prometheus::IntGaugeVec;

use super::leader::{Lags, Wanted};
use crate::io::{Instant, Io};
use crate::partition::Partition;
use crate::partition::leader::slow_replicas::{Sampler, TICK_MS, Verdicts};
use crate::task::backoff::Backoff;
use crate::task::event::Event;

/// A follower counts as a substitute only if it was caught up this recently.
const SUBSTITUTE_LAG_MS_MAX: u64 = 1_500;
/// An unreachable follower counts as lost once it has been behind or unreachable for this long.
const ISOLATED_MS_MIN: u64 = 5_000;
/// If no broker reaches another, each new leader is isolated too. It waits for a quarter of the
/// outage so far, within these limits, before it lets a replica outside the ISR try.
const TURN_MS_MIN: u64 = 10_000;
const TURN_MS_MAX: u64 = 60_000;
/// Resigning holds up `acks=1`. So a leader tries only if a controller has just responded, only
/// for a moment, and at growing intervals. One failed attempt must not keep it from acting on a
/// later fault.
const CONFIRMATION_AGE_MS_MAX: u64 = 1_000;
const RESIGNATION_MS_MAX: u64 = 2_000;
const RESIGNATION_INTERVALS: Backoff = Backoff::new(10_000, 60_000);

/// One shard's view of the brokers, its own included.
pub(super) struct SlowBrokers<I: Io> {
    own: BrokerId,
    sampler: RefCell<Sampler<I>>,
    has_work: Event,
    pub(super) verdicts: RefCell<Verdicts>,
    shown: RefCell<BTreeSet<BrokerId>>,
    /// Since when all attempts to connect to these have failed.
    pub(super) unreachable: RefCell<BTreeMap<BrokerId, Instant>>,
}

/// What the decision about one partition depends on.
pub(super) struct Review<'a, I: Io> {
    pub(super) partition: &'a Partition<I>,
    pub(super) lags: &'a Lags,
    pub(super) image: &'a MetadataImage,
    pub(super) min_isr: usize,
    pub(super) now: Instant,
    /// When a controller last confirmed this broker's metadata.
    pub(super) confirmed_at: Instant,
    pub(super) resignation: &'a Cell<Resignation>,
}

/// A leader's last attempt to resign, in this leader epoch.
#[derive(Clone, Copy, Default)]
pub(super) struct Resignation {
    began: Instant,
    /// From then to the next attempt. 0 before the first.
    interval_ms: u64,
}

impl Resignation {
    /// Begins an attempt if one is allowed. Returns whether one is going on.
    fn attempt(&mut self, now: Instant) -> bool {
        if now >= self.began.after_ms(self.interval_ms) {
            self.began = now;
            self.interval_ms = RESIGNATION_INTERVALS.next_ms(self.interval_ms);
        }
        now < self.began.after_ms(RESIGNATION_MS_MAX)
    }
}

impl<I: Io> SlowBrokers<I> {
    pub(super) fn start(io: &I, own: BrokerId) -> Rc<Self> {
        let slow = Rc::new(SlowBrokers {
            own,
            sampler: RefCell::new(Sampler::new(own)),
            has_work: Event::default(),
            verdicts: RefCell::default(),
            shown: RefCell::default(),
            unreachable: RefCell::default(),
        });
        io.spawn(slow.clone().sample(io.clone()));
        slow
    }

    async fn sample(self: Rc<Self>, io: I) {
        loop {
            let seen = self.has_work.generation();
            if self.sampler.borrow().is_idle() {
                self.has_work.changed_since(seen).await;
            }
            let now = io.now();
            (self.sampler.borrow_mut()).tick(|id| self.verdicts.borrow().is_excluded(id, now));
            io.sleep_until(now.after_ms(TICK_MS)).await;
        }
    }

    /// Judges the samples since the last review, and starts to sample the `active` partitions.
    pub(super) fn review(
        &self,
        active: &[&Rc<Partition<I>>],
        image: &MetadataImage,
        threshold_ms: u64,
        now: Instant,
    ) {
        let mut sampler = self.sampler.borrow_mut();
        let mut verdicts = self.verdicts.borrow_mut();
        for (broker, waits) in sampler.take() {
            let backlog = active.iter().map(|it| self.backlog_bytes(it, broker));
            verdicts.compare(broker, waits, || backlog.sum(), threshold_ms, now);
        }
        let is_judged =
            |id| threshold_ms > 0 && image.brokers.get(&id).is_some_and(|it| !it.fenced);
        verdicts.expire(now, is_judged);
        sampler.retain(is_judged);
        if threshold_ms > 0 && !active.is_empty() {
            sampler.watch(active, now);
            self.has_work.notify();
        }
    }

    /// Outside the ISR nothing bounds the backlog, so it says nothing about the replica's speed.
    fn backlog_bytes(&self, partition: &Partition<I>, broker: BrokerId) -> u64 {
        let stored = partition.leader().with_followers(|known| {
            let mut members = known.followers().iter().filter(|it| it.in_sync);
            members.find(|it| it.broker == broker)?.stored
        });
        let stored = stored
            .flatten()
            .or((broker == self.own).then(|| partition.stored()));
        stored.map_or(0, |it| {
            partition
                .log()
                .bytes_from(it.end(partition.write_caching()))
        })
    }

    /// Logs each change, and shows it in the gauge.
    pub(super) fn publish(&self, gauge: &IntGaugeVec, shard: usize) {
        let slow = BTreeSet::from_iter(self.verdicts.borrow().slow());
        for broker in slow.symmetric_difference(&self.shown.borrow()) {
            let is_slow = slow.contains(broker);
            let labels = [broker.to_string(), shard.to_string()];
            gauge.with_label_values(&labels).set(is_slow.into());
            match is_slow {
                true => {
                    tracing::warn!(%broker, shard, "the broker is much slower than its peers; it leaves the ISRs that can spare it. Check its disk and network")
                }
                false => tracing::info!(%broker, shard, "the broker no longer counts as slow"),
            }
        }
        self.shown.replace(slow);
    }

    pub(super) fn has_findings(&self) -> bool {
        !self.verdicts.borrow().is_empty() || !self.unreachable.borrow().is_empty()
    }

    /// Takes slow followers out of the `wanted` ISR, which is `None` if it is the current one.
    /// Returns the successors if the leader should resign now.
    pub(super) fn adjust(
        &self,
        review: &Review<'_, I>,
        wanted: &mut Option<Wanted>,
    ) -> Option<Vec<BrokerId>> {
        let verdicts = self.verdicts.borrow();
        let leader = review.partition.leader();
        let current = leader.with_followers(|known| {
            let members = known.followers().iter().filter(|it| it.in_sync);
            Vec::from_iter(members.map(|it| it.broker))
        })?;
        let mut staying = current.clone();
        staying.retain(|id| wanted.as_ref().is_none_or(|it| it.in_sync.contains(id)));
        let members = staying.iter().copied().chain([self.own]);
        let fast = Vec::from_iter(members.filter(|id| !verdicts.is_slow(*id)));
        let has_all = |ids: &[BrokerId]| ids.iter().all(|id| leader.has_all_acknowledged(*id));

        if let Some(successors) = self.successors_if_isolated(review, &current)
            && review.try_resigning()
        {
            return Some(successors);
        }
        let mut substitutes = fast.clone();
        substitutes.retain(|id| !review.lags_by(*id, SUBSTITUTE_LAG_MS_MAX));
        if review.suffice(&substitutes, self.own) {
            if verdicts.is_slow(self.own) && review.try_resigning() {
                return has_all(&fast).then_some(fast);
            }
            staying.retain(|id| fast.contains(id));
        }
        let mut joining = wanted.take().map(|it| it.joining).unwrap_or_default();
        if review.suffice(&fast, self.own) {
            joining.retain(|id| !verdicts.is_excluded(*id, review.now));
        }
        let in_sync = [&staying[..], &joining].concat();
        *wanted = (in_sync != current).then_some(Wanted { in_sync, joining });
        None
    }

    /// The replicas to resign to, if the followers that this leader has lost could take writes
    /// together, and it cannot with the rest. `members` are the followers in the ISR.
    fn successors_if_isolated(
        &self,
        review: &Review<'_, I>,
        members: &[BrokerId],
    ) -> Option<Vec<BrokerId>> {
        let unreachable = self.unreachable.borrow();
        let outage_ms = |id| Some(review.now.nanos_since(*unreachable.get(&id)?) / 1_000_000);
        let leader = review.partition.leader();
        let mut live = leader.followers();
        live.retain(|id| review.image.brokers.get(id).is_some_and(|it| !it.fenced));
        let mut lost = live.clone();
        lost.retain(|&id| {
            outage_ms(id)
                .is_some_and(|ms| ms >= ISOLATED_MS_MIN || review.lags_by(id, ISOLATED_MS_MIN))
        });
        let needed = review.min_isr.max(2);
        if lost.len() < needed || 1 + live.len() - lost.len() >= needed {
            return None;
        }
        let mut successors = lost;
        let mut successors_min = 2;
        if review.min_isr > 1 && !members.iter().any(|id| successors.contains(id)) {
            // The controllers pick an eligible one.
            successors.retain(|&id| {
                let turn_ms = (outage_ms(id).unwrap_or(0) / 4).clamp(TURN_MS_MIN, TURN_MS_MAX);
                review.lags_by(id, turn_ms) && !review.partition.deletion().has_missed_deletion(id)
            });
        } else {
            successors.retain(|id| members.contains(id));
            // Otherwise the leader can go on alone, as well as one successor could.
            if review.min_isr > 1 {
                successors_min = 1;
            }
        }
        let is_complete = |id: &BrokerId| leader.has_all_acknowledged(*id);
        (successors.len() >= successors_min && successors.iter().all(is_complete))
            .then_some(successors)
    }
}

impl<I: Io> Review<'_, I> {
    /// Returns whether the leader is resigning until the next review.
    fn try_resigning(&self) -> bool {
        if self.now > self.confirmed_at.after_ms(CONFIRMATION_AGE_MS_MAX) {
            return false;
        }
        let mut resignation = self.resignation.get();
        let is_resigning = resignation.attempt(self.now);
        self.resignation.set(resignation);
        self.partition.leader().set_resigning(is_resigning);
        is_resigning
    }

    fn lags_by(&self, broker: BrokerId, ms: u64) -> bool {
        let mut lags = self.lags.iter();
        lags.any(|(id, _, caught_up)| id == broker && self.now >= caught_up.after_ms(ms))
    }

    /// Whether an ISR of these takes writes, and survives the loss of a broker or a rack.
    fn suffice(&self, members: &[BrokerId], leader: BrokerId) -> bool {
        let rack = |id: BrokerId| {
            self.image
                .brokers
                .get(&id)
                .and_then(|it| it.rack.as_deref())
        };
        let spans_racks = self.lags.iter().any(|(id, ..)| rack(id) != rack(leader));
        members.len() >= self.min_isr.max(2)
            && (!spans_racks || members.iter().any(|id| rack(*id) != rack(members[0])))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_resignation_is_repeated_soon_and_then_once_a_minute() {
        let mut resignation = Resignation::default();
        let seconds = (5..200).filter(|it| resignation.attempt(Instant(0).after_ms(it * 1_000)));
        let expected = [5, 6, 15, 16, 35, 36, 75, 76, 135, 136, 195, 196];
        assert_eq!(Vec::from_iter(seconds), expected);
    }
}
