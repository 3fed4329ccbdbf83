//! Decides which brokers are slow, from one comparison with their peers in each review. It is pure.

use std::collections::BTreeMap;

use control_api::ids::BrokerId;

use crate::io::Instant;
use crate::task::backoff::Backoff;

/// A slow replica needs this many times as long as its peers, and the threshold on top.
const PEER_FACTOR: u64 = 5;
/// A replica that works off its backlog at this rate is saturated, not slow. Its peers may be
/// nearly as busy, because all of the queue forms at the bottleneck.
const HEALTHY_BYTES_PER_MS: u64 = 16 << 10;
/// A broker is slow once all but this many of its last comparisons say so.
const HEALTHY_REVIEWS_MAX: u32 = 3;
const REVIEWS_MIN: u32 = 8;
/// Slow disks also stall for longer. With one comparison for each so many milliseconds that the
/// peers take, the comparisons span 250 writes, and a few stalls do not fill them.
const PEER_MS_PER_REVIEW: u64 = 2;
/// It may return after this long without such a comparison. Each relapse doubles the time.
const QUIET: Backoff = Backoff::new(10_000, 320_000);
const RELAPSE_MS_MAX: u64 = 120_000;
/// A leader that has resigned stays out of the ISR until its successor has timed it.
const PROBATION_MS: u64 = 5_000;

/// Sums over the samples of one broker in one review interval.
#[derive(Clone, Copy, Debug, Default)]
pub struct Waits {
    pub(super) samples: u64,
    pub(super) own_ms: u64,
    pub(super) peers_ms: u64,
}

#[derive(Default)]
pub struct Verdicts {
    histories: BTreeMap<BrokerId, History>,
    /// How long each broker's peers take: a moving average, because a stall repeats one sample.
    peers_ms: BTreeMap<BrokerId, u64>,
}

#[derive(Default)]
struct History {
    /// One bit for each of the last comparisons, set if the broker was slow.
    recent: u32,
    last_slow: Instant,
    is_slow: bool,
    excluded_until: Instant,
    quiet_ms: u64,
}

impl History {
    fn slow_among(&self, reviews: u32) -> u32 {
        (self.recent << (u32::BITS - reviews)).count_ones()
    }
}

impl Verdicts {
    pub fn is_empty(&self) -> bool {
        self.histories.is_empty()
    }

    pub fn is_slow(&self, broker: BrokerId) -> bool {
        self.histories.get(&broker).is_some_and(|it| it.is_slow)
    }

    pub fn slow(&self) -> impl Iterator<Item = BrokerId> {
        self.histories
            .keys()
            .copied()
            .filter(|id| self.is_slow(*id))
    }

    /// Whether it is slow or on probation.
    pub fn is_excluded(&self, broker: BrokerId, now: Instant) -> bool {
        self.histories
            .get(&broker)
            .is_some_and(|it| now < it.excluded_until)
    }

    pub fn begin_probation(&mut self, broker: BrokerId, now: Instant) {
        let history = self.histories.entry(broker).or_default();
        history.excluded_until = history.excluded_until.max(now.after_ms(PROBATION_MS));
    }

    pub fn compare(
        &mut self,
        broker: BrokerId,
        waits: Waits,
        backlog_bytes: impl FnOnce() -> u64,
        threshold_ms: u64,
        now: Instant,
    ) {
        let is_excluded = self.is_excluded(broker, now);
        let peers_ms = waits.peers_ms / waits.samples.max(1);
        let average_ms = self.peers_ms.entry(broker).or_insert(peers_ms);
        *average_ms = (7 * *average_ms + peers_ms) / 8;
        let reviews = peers_ms.max(*average_ms) / PEER_MS_PER_REVIEW;
        let limit_ms = waits.samples * threshold_ms + PEER_FACTOR * waits.peers_ms;
        // A broker near the limit would otherwise come and go.
        let limit_ms = if is_excluded { limit_ms / 2 } else { limit_ms };
        let excess_ms = waits.own_ms.saturating_sub(limit_ms) / waits.samples.max(1);
        if excess_ms == 0 || excess_ms <= backlog_bytes() / HEALTHY_BYTES_PER_MS {
            self.histories
                .entry(broker)
                .and_modify(|it| it.recent <<= 1);
            return;
        }
        let history = self.histories.entry(broker).or_default();
        history.recent = history.recent << 1 | 1;
        history.last_slow = now;
        let reviews = reviews.clamp(REVIEWS_MIN.into(), u32::BITS.into()) as u32;
        if !history.is_slow && history.slow_among(reviews) + HEALTHY_REVIEWS_MAX >= reviews {
            history.is_slow = true;
            history.quiet_ms = QUIET.next_ms(history.quiet_ms);
        }
        // Healthy disks have single slow moments too.
        if history.is_slow && history.slow_among(REVIEWS_MIN) > 1 {
            history.excluded_until = now.after_ms(history.quiet_ms);
        } else if is_excluded && !history.is_slow {
            self.begin_probation(broker, now);
        }
    }

    /// Ends what has expired, and forgets the brokers that are not `is_kept`.
    pub fn expire(&mut self, now: Instant, is_kept: impl Fn(BrokerId) -> bool) {
        self.peers_ms.retain(|broker, _| is_kept(*broker));
        self.histories.retain(|broker, history| {
            history.is_slow &= now < history.excluded_until;
            if now >= history.last_slow.after_ms(QUIET.ms_min) {
                history.recent = 0;
            }
            if now >= history.excluded_until.after_ms(RELAPSE_MS_MAX) {
                history.quiet_ms = 0;
            }
            let matters =
                history.recent > 0 || history.quiet_ms > 0 || now < history.excluded_until;
            matters && is_kept(*broker)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BROKER: BrokerId = BrokerId(3);

    /// For each review, whether the broker is slow after it.
    fn run(own_ms: impl IntoIterator<Item = u64>, peers_ms: u64, backlog_bytes: u64) -> Vec<bool> {
        let mut verdicts = Verdicts::default();
        let review = |(number, own_ms): (u64, u64)| {
            let now = Instant::default().after_ms(500 * number);
            let waits = Waits {
                samples: 1,
                own_ms,
                peers_ms,
            };
            verdicts.compare(BROKER, waits, || backlog_bytes, 50, now);
            verdicts.expire(now, |_| true);
            verdicts.is_slow(BROKER)
        };
        (1..).zip(own_ms).map(review).collect()
    }

    #[test]
    fn only_a_lasting_difference_without_a_large_backlog_counts() {
        assert_eq!(run([200; 5], 5, 0), [false, false, false, false, true]);
        assert!(!run([200, 0].repeat(50), 5, 0).contains(&true));
        assert!(!run([900; 100], 200, 0).contains(&true));
        assert!(!run([900; 100], 5, 32 << 20).contains(&true));
    }

    #[test]
    fn beside_slow_peers_a_difference_must_last_longer() {
        let stalls = [vec![2_400; 6], vec![80; 4]].concat();
        assert!(!run(stalls.repeat(5), 80, 0).contains(&true));
        let lasting = run([2_400; 17], 40, 0);
        assert_eq!(lasting.iter().position(|it| *it), Some(16));
    }

    #[test]
    fn a_broker_that_keeps_relapsing_stays_out() {
        let cycle = [vec![200; 10], vec![0; 50]].concat();
        let states = run(cycle.repeat(20), 0, 0);
        let returns = states.windows(2).filter(|it| *it == [true, false]);
        assert_eq!(returns.count(), 2);
    }
}
