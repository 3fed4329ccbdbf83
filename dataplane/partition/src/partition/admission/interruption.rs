//! How a partition treats a sequence gap after it has rejected batches for a transient reason: an interruption.
//!
//! A producer has several batches in flight. The first may be rejected during an election, while the ISR is too small or while the broker
//! has no lease. The next arrives when that is over, and leaves a gap. Two things must not happen then:
//!
//! - It must not get OUT_OF_ORDER_SEQUENCE_NUMBER. librdkafka would start a new epoch and duplicate its in-flight batches for other
//!   partitions (its issue 4953).
//! - It must not be appended as the first batch of an unknown producer, which may start at any sequence. The rejected batch would be lost.
//!
//! So it gets a retriable error. Producers retry from their oldest batch on, so the hold ends once the same batch arrives again without an
//! earlier batch or another interruption in between.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use wire::ErrorCode;

use crate::io::Instant;
use crate::partition::admission::lease::Lease;

/// An interruption counts as recent for this long. By then a producer has retried what was rejected.
const RETRIED_MS: u64 = 10_000;

/// After a recent interruption, a batch counts as retried only this long after it first arrived. Copies that were queued on abandoned
/// connections arrive together, and say nothing about what the producer sends next.
const RETRY_MS_MIN: u64 = 250;

/// By then a producer has given a batch up: librdkafka's `message.timeout.ms`.
const GIVEN_UP_MS: u64 = 300_000;

/// How many unknown producers, and how many resumed ones, a partition tracks. Further unknown ones are rejected while the interruption is
/// recent, and later start at any sequence, as in Kafka.
const PRODUCERS_MAX: usize = 256;

/// How many gaps a partition tracks. Further ones get a retriable error until an entry expires.
const GAPS_MAX: usize = 1024;

/// A batch of a known producer that does not follow its last one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Gap {
    pub(crate) producer: i64,
    pub(crate) expected: i32,
    pub(crate) found: i32,
}

#[derive(Clone, Default)]
#[repr(C)]
pub(crate) struct Interruption {
    /// Whether `resumed` is being filled.
    tracks_appends: Cell<bool>,
    /// The error of the partition's last interruption, and when that ended.
    last: Cell<Option<(ErrorCode, Instant)>>,
    /// When each producer last appended during the time in which `last` is recent.
    resumed: RefCell<BTreeMap<i64, Instant>>,
    /// By the id of an unknown producer: the lowest sequence that was rejected, and when it first arrived.
    strangers: RefCell<BTreeMap<i64, (i32, Instant)>>,
    /// When each gap was first seen.
    gaps: RefCell<BTreeMap<Gap, Instant>>,
}

/// The most recent interruption of any kind: its error, and when it ended.
pub(crate) type Latest = Option<(ErrorCode, Instant)>;

impl Interruption {
    pub(crate) const HOT_BYTES: usize = std::mem::offset_of!(Self, last);

    /// Until now batches were refused with `code`.
    pub(crate) fn over(&self, code: ErrorCode, now: Instant) {
        self.last.set(Some((code, now)));
        self.tracks_appends.set(true);
    }

    /// `early`: see [`EarlyBatches`].
    pub(crate) fn latest(&self, lease: &Lease, early: Option<Instant>) -> Latest {
        let others = [lease.missed_at(), early].into_iter().flatten();
        let others = others.map(|at| (ErrorCode::NotLeaderOrFollower, at));
        let all = self.last.get().into_iter().chain(others);
        all.max_by_key(|(_, ended)| *ended)
    }

    /// A producer has appended a batch, so it has retried whatever was rejected before.
    #[inline]
    pub(crate) fn appended(&self, producer: i64, now: impl FnOnce() -> Instant) {
        if self.tracks_appends.get() && producer >= 0 {
            self.note_resumed(producer, now());
        }
    }

    /// An unknown producer has appended. Its entry would hold back its next batch if it were evicted again.
    #[cold]
    pub(crate) fn forget_unknown(&self, producer: i64) {
        self.strangers.borrow_mut().remove(&producer);
    }

    fn note_resumed(&self, producer: i64, now: Instant) {
        let mut resumed = self.resumed.borrow_mut();
        if !self.last.get().is_some_and(|(_, at)| is_recent(at, now)) {
            self.tracks_appends.set(false);
            resumed.clear();
        } else if resumed.len() < PRODUCERS_MAX || resumed.contains_key(&producer) {
            resumed.insert(producer, now);
        }
    }

    /// The retriable error for a gap, or `None` once the gap is known to be real.
    ///
    /// `confirmed_at` is given for a replicated partition: the last time at which this broker is known to have led it. The missing batches
    /// may be with a newer leader unless that is after the gap was first seen.
    #[cold]
    pub(crate) fn refusal_of_gap(
        &self,
        gap: Gap,
        latest: Latest,
        confirmed_at: Option<Instant>,
        now: Instant,
    ) -> Option<ErrorCode> {
        let resumed_at = self.resumed.borrow().get(&gap.producer).copied();
        let pending =
            latest.filter(|(_, ended)| is_recent(*ended, now) && resumed_at <= Some(*ended));
        if pending.is_none() && confirmed_at.is_none() {
            return None;
        }
        let mut gaps = self.gaps.borrow_mut();
        gaps.retain(|_, seen| is_recent(*seen, now) && latest.is_none_or(|(_, at)| *seen > at));
        let seen = match gaps.len() < GAPS_MAX {
            true => *gaps.entry(gap).or_insert(now),
            false => gaps.get(&gap).copied().unwrap_or(now),
        };
        match pending {
            Some((code, _)) if now < seen.after_ms(RETRY_MS_MIN) => Some(code),
            _ if confirmed_at.is_some_and(|at| at <= seen) => Some(ErrorCode::NotLeaderOrFollower),
            _ => None,
        }
    }

    /// The retriable error for an unknown producer that starts above sequence 0, or `None` if it may start there.
    #[cold]
    pub(crate) fn refusal_of_stranger(
        &self,
        (producer, sequence): (i64, i32),
        latest: Latest,
        is_known: impl Fn(i64) -> bool,
        now: Instant,
    ) -> Option<ErrorCode> {
        let (code, ended) = latest?;
        let recent = is_recent(ended, now).then_some(code);
        let refusal = recent.or(Some(ErrorCode::NotLeaderOrFollower));
        let mut strangers = self.strangers.borrow_mut();
        strangers.retain(|id, (_, seen)| {
            *seen > ended && now < seen.after_ms(GIVEN_UP_MS) && !is_known(*id)
        });
        match strangers.get(&producer) {
            Some((lowest, seen)) if sequence == *lowest => {
                recent.filter(|_| now < seen.after_ms(RETRY_MS_MIN))
            }
            Some((lowest, _)) if sequence > *lowest => refusal,
            None if strangers.len() == PRODUCERS_MAX => recent,
            Some(_) | None => {
                strangers.insert(producer, (sequence, now));
                refusal
            }
        }
    }
}

fn is_recent(over: Instant, now: Instant) -> bool {
    now < over.after_ms(RETRIED_MS)
}

const EARLY_PLACES: usize = 256;
/// Bits of a time in milliseconds, which are more than thirty years.
const TIME_BITS: u32 = 40;

/// When batches were last refused for partitions that this broker did not know, or had not opened: others may tell clients of a new topic
/// sooner. Nobody knows their producers there, so the next batch of one would be taken for its first, and the refused one for out of order.
/// Clones are the same. Of partitions that share a place the last one is remembered, by a part of its hash above the time.
#[derive(Clone)]
pub struct EarlyBatches(Arc<[AtomicU64]>);

impl Default for EarlyBatches {
    fn default() -> Self {
        EarlyBatches((0..EARLY_PLACES).map(|_| AtomicU64::new(0)).collect())
    }
}

impl EarlyBatches {
    /// `topic`: by id or by name, as the producer has it.
    #[cold]
    pub fn refused(&self, topic: impl Hash, partition: i32, now: Instant) {
        let (place, mark) = self.place(topic, partition);
        // Rounded up, so that a batch which arrived before this one never counts as later.
        place.store(mark | now.0.div_ceil(1_000_000), Ordering::Relaxed);
    }

    #[cold]
    pub(crate) fn refused_at(&self, topic: impl Hash, partition: i32) -> Option<Instant> {
        let (place, mark) = self.place(topic, partition);
        let refused = place.load(Ordering::Relaxed);
        let refused_ms = refused ^ mark;
        (refused > 0 && refused_ms >> TIME_BITS == 0).then(|| Instant(0).after_ms(refused_ms))
    }

    fn place(&self, topic: impl Hash, partition: i32) -> (&AtomicU64, u64) {
        let mut hasher = DefaultHasher::new();
        (topic, partition).hash(&mut hasher);
        let hash = hasher.finish();
        let place = &self.0[hash as usize % EARLY_PLACES];
        (place, hash >> TIME_BITS << TIME_BITS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::default().after_ms(ms)
    }

    const AGAIN: Option<ErrorCode> = Some(ErrorCode::NotLeaderOrFollower);
    const TOO_FEW: Option<ErrorCode> = Some(ErrorCode::NotEnoughReplicas);

    fn gap(producer: i64, found: i32) -> Gap {
        Gap {
            producer,
            expected: 3,
            found,
        }
    }

    fn interrupted_until(ms: u64) -> Interruption {
        let interruption = Interruption::default();
        interruption.over(ErrorCode::NotEnoughReplicas, at(ms));
        interruption
    }

    /// At a sole replica.
    fn refusal(interruption: &Interruption, gap: Gap, ms: u64) -> Option<ErrorCode> {
        let latest = interruption.latest(&Lease::default(), None);
        interruption.refusal_of_gap(gap, latest, None, at(ms))
    }

    #[test]
    fn a_gap_is_real_once_it_is_retried_without_the_missing_batch() {
        let interruption = interrupted_until(1_000);
        let arrivals = [1_001, 1_002, 1_001 + RETRY_MS_MIN];
        let refusals = arrivals.map(|ms| refusal(&interruption, gap(1, 5), ms));
        assert_eq!(refusals, [TOO_FEW, TOO_FEW, None]);
        assert_eq!(refusal(&interruption, gap(1, 6), 10_999), TOO_FEW);
        assert_eq!(refusal(&interruption, gap(1, 7), 11_000), None);
    }

    #[test]
    fn another_interruption_may_have_rejected_the_missing_batch_again() {
        let interruption = interrupted_until(1_000);
        assert_eq!(refusal(&interruption, gap(1, 5), 1_001), TOO_FEW);
        interruption.appended(1, || at(1_500));
        interruption.over(ErrorCode::NotLeaderOrFollower, at(2_000));
        assert_eq!(refusal(&interruption, gap(1, 5), 3_000), AGAIN);
    }

    #[test]
    fn a_producer_that_is_evicted_twice_continues_both_times() {
        let interruption = interrupted_until(1_000);
        let latest = interruption.latest(&Lease::default(), None);
        for (sequence, ms) in [(5, 20_000), (6, 30_000)] {
            let send =
                |ms| interruption.refusal_of_stranger((1, sequence), latest, |_| false, at(ms));
            assert_eq!([ms, ms + 100].map(send), [AGAIN, None]);
            interruption.forget_unknown(1);
        }
    }

    #[test]
    fn a_gap_of_a_producer_that_has_resumed_is_real_at_once() {
        let interruption = interrupted_until(1_000);
        interruption.appended(1, || at(1_001));
        assert_eq!(refusal(&interruption, gap(1, 5), 1_002), None);
        assert_eq!(refusal(&interruption, gap(2, 5), 1_002), TOO_FEW);
    }

    #[test]
    fn a_lease_that_ran_out_is_one_if_anybody_was_refused() {
        let (interruption, lease) = (Interruption::default(), Lease::default());
        lease.set_end(at(2_000));
        assert!(lease.holds(at(1_000)));
        assert_eq!(interruption.latest(&lease, None), None);
        assert!(!lease.holds(at(3_000)));
        assert_eq!(
            interruption.latest(&lease, None),
            AGAIN.zip(Some(at(3_000)))
        );
    }

    #[test]
    fn a_gap_is_doubted_until_the_controllers_have_answered_since() {
        let interruption = Interruption::default();
        let doubts = |found, confirmed_ms, ms| {
            interruption.refusal_of_gap(gap(1, found), None, Some(at(confirmed_ms)), at(ms))
                == AGAIN
        };
        assert!(doubts(5, 1_000, 1_000) && doubts(5, 1_000, 1_100));
        assert!(doubts(6, 1_150, 1_200), "that one came later");
        assert!(!doubts(5, 1_150, 1_200));
        assert!(!doubts(6, 1_300, 1_350));
    }

    #[test]
    fn a_gap_that_is_not_remembered_is_doubted_until_it_is() {
        let interruption = Interruption::default();
        let doubts = |id, ms| {
            interruption.refusal_of_gap(gap(id, 5), None, Some(at(ms - 1)), at(ms)) == AGAIN
        };
        assert!((0..2_000).all(|id| doubts(id, 1)));
        assert_eq!((0..2_000).filter(|id| !doubts(*id, 3)).count(), GAPS_MAX);
        assert!(doubts(1_999, RETRIED_MS + 1));
        assert!(!doubts(1_999, RETRIED_MS + 3));
    }

    #[test]
    fn a_stranger_begins_with_its_lowest_batch_when_that_comes_again() {
        let (interruption, lease) = (Interruption::default(), Lease::default());
        let begins = |sequence, early_ms: Option<u64>, ms| {
            let latest = interruption.latest(&lease, early_ms.map(at));
            let refusal =
                interruption.refusal_of_stranger((1, sequence), latest, |_| false, at(ms));
            refusal.is_none()
        };
        assert!(begins(8, None, 0), "nothing was ever refused");
        assert!(!begins(8, Some(0), 1) && !begins(8, Some(0), 2));
        assert!(begins(8, Some(0), 1 + RETRY_MS_MIN));
        let later = [8, 7, 8, 7].map(|sequence| begins(sequence, Some(1_000), 11_000));
        assert_eq!(later, [false, false, false, true]);
        assert!(!begins(7, Some(12_000), 30_000), "more was refused since");
        let given_up = [8, 8].map(|sequence| begins(sequence, Some(0), 30_000 + GIVEN_UP_MS));
        assert_eq!(given_up, [false, true]);
    }

    #[test]
    fn only_so_many_strangers_are_remembered() {
        let interruption = Interruption::default();
        let refused = |ms| {
            let latest = AGAIN.zip(Some(at(0)));
            let refusal = |id| interruption.refusal_of_stranger((id, 1), latest, |_| false, at(ms));
            (0..1_000).filter_map(refusal).count()
        };
        assert_eq!(refused(1), 1_000);
        assert_eq!(refused(1 + RETRY_MS_MIN), 1_000 - PRODUCERS_MAX);
        assert_eq!(refused(RETRIED_MS), 0);
    }

    #[test]
    fn a_batch_that_came_too_early_is_remembered() {
        let early = EarlyBatches::default();
        assert_eq!(early.refused_at("t", 0), None);
        early.clone().refused("t", 0, at(1_000));
        assert_eq!(early.refused_at("t", 0), Some(at(1_000)));
        assert_eq!(early.refused_at("t", 1), None);
    }

    /// One client that asks for a topic that is not there, again and again, would keep others' producers from theirs.
    #[test]
    fn what_is_refused_of_one_partition_says_nothing_of_others_in_its_place() {
        let early = EarlyBatches::default();
        early.refused("absent", 0, at(1_000));
        let others = (0..10_000).map(|number| format!("topic-{number}"));
        let expected = others.filter(|topic| early.refused_at(topic, 0).is_some());
        assert_eq!(expected.count(), 0);
    }
}
