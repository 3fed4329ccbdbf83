//! Why a partition took no batches until a moment ago.
//!
//! Producers have several batches under way. The first may be refused while the partition gets another leader or enough replicas, or the
//! broker its lease; the next comes when that is over, and is out of order. Its producer knows that, and sends all of them again; but told
//! OUT_OF_ORDER_SEQUENCE_NUMBER, librdkafka also begins a new epoch, in which it sends what is under way to other partitions a second time
//! (its issue 4953). So whatever follows a refused batch is refused for the same reason.
//!
//! Of a producer that the partition does not know, nothing says that a batch is out of order: it may have been forgotten, and begin anywhere.
//! But producers send again from their oldest batch on. So once batches were refused, however long ago, it begins with one that comes twice.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use wire::ErrorCode;

use super::lease::Lease;
use crate::io::Instant;

/// By then a producer has sent what was refused again. If it has not, what came before is lost, and it has to hear of that.
const RETRIED_MS: u64 = 10_000;

/// By then a producer has given a batch up: librdkafka's `message.timeout.ms`.
const GIVEN_UP_MS: u64 = 300_000;

/// More than so many at a time begin where they like, as in Kafka.
const STRANGERS_MAX: usize = 256;

/// More than so many producers at a time are told to come again, whether something is missing or not.
const GAPS_MAX: usize = 256;

#[derive(Default)]
pub(super) struct Interruption {
    /// The last one of a partition, and when it was over.
    last: Cell<Option<(ErrorCode, Instant)>>,
    /// By the id of a producer that is not known: the lowest sequence that it was refused, and when.
    strangers: RefCell<BTreeMap<i64, (i32, Instant)>>,
    /// By the id of a producer: the sequence of a batch that did not follow its last one here, and when it came first.
    gaps: RefCell<BTreeMap<i64, (i32, Instant)>>,
}

impl Interruption {
    /// Until now batches were refused with `code`.
    pub(super) fn over(&self, code: ErrorCode, now: Instant) {
        self.last.set(Some((code, now)));
    }

    /// What to tell producers whose earlier batches may have been refused.
    pub(super) fn refusal(&self, lease: &Lease, now: Instant) -> Option<ErrorCode> {
        let recent = self.all(lease).find(|(_, over)| is_recent(*over, now));
        recent.map(|(code, _)| code)
    }

    /// Whether what is missing before a batch may be with another leader. It is not if this one still led after the batch came first.
    #[cold]
    pub(super) fn doubts(
        &self,
        (producer, sequence): (i64, i32),
        lease: &Lease,
        now: Instant,
    ) -> bool {
        let mut gaps = self.gaps.borrow_mut();
        gaps.retain(|_, (_, came)| is_recent(*came, now));
        // It is remembered once another is forgotten.
        if gaps.len() == GAPS_MAX && !gaps.contains_key(&producer) {
            return true;
        }
        let (first, came) = *gaps.entry(producer).or_insert((sequence, now));
        sequence != first || lease.confirmed_at() <= came
    }

    /// What to tell a producer that is not known and begins behind sequence 0. `early`: see [`EarlyBatches`].
    #[cold]
    pub(super) fn refusal_of_stranger(
        &self,
        (producer, sequence): (i64, i32),
        lease: &Lease,
        early: Option<Instant>,
        now: Instant,
    ) -> Option<ErrorCode> {
        let again = ErrorCode::NotLeaderOrFollower;
        let all = self.all(lease).chain(early.map(|at| (again, at)));
        let (code, over) = all.max_by_key(|(_, over)| *over)?;
        if is_recent(over, now) {
            return Some(code);
        }
        let mut strangers = self.strangers.borrow_mut();
        strangers.retain(|_, (_, at)| *at > over && now < at.after_ms(GIVEN_UP_MS));
        match strangers.get(&producer) {
            Some((lowest, _)) if sequence == *lowest => None,
            Some((lowest, _)) if sequence > *lowest => Some(again),
            None if strangers.len() == STRANGERS_MAX => None,
            Some(_) | None => {
                strangers.insert(producer, (sequence, now));
                Some(again)
            }
        }
    }

    fn all(&self, lease: &Lease) -> impl Iterator<Item = (ErrorCode, Instant)> {
        let without_lease = lease
            .missed_at()
            .map(|missed| (ErrorCode::NotLeaderOrFollower, missed));
        self.last.get().into_iter().chain(without_lease)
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
    pub(crate) fn refused(&self, topic: impl Hash, partition: i32, now: Instant) {
        let (place, mark) = self.place(topic, partition);
        place.store(mark | (now.0 / 1_000_000), Ordering::Relaxed);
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

    #[test]
    fn it_is_forgotten_once_producers_have_come_again() {
        let (interruption, lease) = (Interruption::default(), Lease::default());
        assert_eq!(interruption.refusal(&lease, at(0)), None);
        interruption.over(ErrorCode::NotEnoughReplicas, at(1_000));
        let refusal = Some(ErrorCode::NotEnoughReplicas);
        assert_eq!(interruption.refusal(&lease, at(1_000)), refusal);
        assert_eq!(interruption.refusal(&lease, at(10_999)), refusal);
        assert_eq!(interruption.refusal(&lease, at(11_000)), None);
    }

    #[test]
    fn a_lease_that_ran_out_is_one_if_anybody_was_refused() {
        let (interruption, lease) = (Interruption::default(), Lease::default());
        lease.set_end(at(2_000));
        assert!(lease.holds(at(1_000)));
        assert_eq!(interruption.refusal(&lease, at(1_000)), None);
        assert!(!lease.holds(at(3_000)));
        lease.set_end(at(60_000));
        let refusal = Some(ErrorCode::NotLeaderOrFollower);
        assert_eq!(interruption.refusal(&lease, at(4_000)), refusal);
        assert_eq!(interruption.refusal(&lease, at(13_000)), None);
    }

    #[test]
    fn a_gap_is_doubted_until_the_controllers_have_answered_since() {
        let (interruption, lease) = (Interruption::default(), Lease::default());
        let doubts = |sequence, ms| interruption.doubts((1, sequence), &lease, at(ms));
        lease.confirm(at(1_000));
        assert!(doubts(5, 1_000) && doubts(5, 1_100));
        lease.confirm(at(1_150));
        assert!(doubts(6, 1_200), "that one came later");
        assert!(!doubts(5, 1_200));
    }

    #[test]
    fn a_gap_that_is_not_remembered_is_doubted_until_it_is() {
        let (interruption, lease) = (Interruption::default(), Lease::default());
        let doubts = |id, ms| interruption.doubts((id, 1), &lease, at(ms));
        assert!((0..1_000).all(|id| doubts(id, 0)));
        lease.confirm(at(1));
        assert_eq!((0..1_000).filter(|id| !doubts(*id, 2)).count(), GAPS_MAX);
        assert!(doubts(999, RETRIED_MS));
        lease.confirm(at(RETRIED_MS + 1));
        assert!(!doubts(999, RETRIED_MS + 2));
    }

    #[test]
    fn a_stranger_begins_with_its_lowest_batch_when_that_comes_again() {
        let (interruption, lease) = (Interruption::default(), Lease::default());
        let begins = |sequence, early_ms: Option<u64>, ms| {
            let (batch, early) = ((1, sequence), early_ms.map(at));
            let refusal = interruption.refusal_of_stranger(batch, &lease, early, at(ms));
            refusal.is_none()
        };
        assert!(begins(8, None, 0), "nothing was ever refused");
        assert!(!begins(8, Some(0), 9_998) && !begins(8, Some(0), 9_999));
        let later = [8, 7, 8, 7].map(|sequence| begins(sequence, Some(0), 10_000));
        assert_eq!(later, [false, false, false, true]);
        assert!(!begins(7, Some(11_000), 30_000), "more was refused since");
        let given_up = [8, 8].map(|sequence| begins(sequence, Some(0), 30_000 + GIVEN_UP_MS));
        assert_eq!(given_up, [false, true]);
    }

    #[test]
    fn only_so_many_strangers_are_remembered() {
        let (interruption, lease) = (Interruption::default(), Lease::default());
        let refusal =
            |id| interruption.refusal_of_stranger((id, 1), &lease, Some(at(0)), at(RETRIED_MS));
        assert_eq!((0..1_000).filter_map(refusal).count(), STRANGERS_MAX);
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
