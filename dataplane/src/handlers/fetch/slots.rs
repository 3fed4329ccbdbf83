//! The partitions of one fetch or fetch session, and which of them have to be read.
//!
//! A slot is *due* when a request names it, when its partition reports a change, and while the client has not caught up with it. A read
//! leaves a watch on the partition, so a slot that is not due costs nothing, and neither does one that the client moves to the end that it
//! was told. Responses serve slots in the order of their turns, and a slot
//! that has delivered records goes to the end, as in Kafka.
//!
//! A client without a session names all its partitions in each request. It reuses the slots of its
//! connection's last fetch, and those that are not due are listed with the offsets sent then.

use std::collections::HashMap;
use std::rc::Rc;

use foldhash::fast::RandomState;
use smallvec::SmallVec;
use wire::Uuid;
use wire::messages::fetch::{FetchPartition, FetchRequest};

use crate::limits::{FETCH_SESSION_PARTITIONS_MAX, STEPS_PER_TURN_MAX};
use crate::log::limits::READ_BYTES_MAX;
use crate::partition::Isolation;
use crate::partition::reading::fetch::ReadOutcome;
use crate::partition::reading::fetch_watch::{ReadyQueue, Watch};
use crate::task::pace::Pace;

/// No topic has a longer name.
const TOPIC_NAME_BYTES_MAX: usize = 249;

/// This many forgotten slots are kept in any case.
const FORGOTTEN_SLOTS_KEPT: usize = 64;

/// A topic as a fetch request names it: by name up to version 12, by id from 13 on.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum FetchTopicName {
    Name(Rc<str>),
    Id(Uuid),
}

/// Where the client reads a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) offset: i64,
    pub(super) bytes_max: usize,
    pub(super) current_leader_epoch: i32,
    pub(super) last_fetched_epoch: i32,
}

/// What the outcome of every read depends on, apart from the partition and the position.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct View {
    /// Changes with the shard's routes, ACLs and open partitions.
    pub(super) routing_generation: u64,
    pub(super) isolation: Isolation,
    pub(super) may_read_followers: bool,
}

pub(super) struct Slot {
    /// See [`Slots::topic`].
    pub(super) topic: u32,
    pub(super) partition: i32,
    pub(super) position: Position,
    pub(super) turn: u64,
    /// The high watermark, last stable offset and log start that the client has.
    sent_offsets: Option<[i64; 3]>,
    /// A forgotten slot keeps its number, because its watch may still be on the partition.
    is_forgotten: bool,
    is_watched: bool,
    is_due: bool,
    /// At this position a read would find nothing that the client lacks, as long as the watch has not reported.
    caught_up_at: Option<Position>,
}

#[derive(Default)]
pub(super) struct Slots {
    topics: Vec<FetchTopicName>,
    topic_numbers: HashMap<FetchTopicName, u32, RandomState>,
    slots: Vec<Slot>,
    numbers: HashMap<(u32, i32), u32, RandomState>,
    due: Vec<u32>,
    /// The slots that a request without a session names, in its order.
    listed: SmallVec<[u32; 4]>,
    ready: ReadyQueue,
    view: Option<View>,
    next_turn: u64,
    forgotten: usize,
    /// The sum of `bytes_max` over the slots that are not forgotten.
    bytes_max: usize,
    has_invalid_name: bool,
}

impl Position {
    #[inline]
    fn of(partition: &FetchPartition) -> Position {
        let bytes_max = usize::try_from(partition.partition_max_bytes).unwrap_or(0);
        Position {
            offset: partition.fetch_offset,
            bytes_max: bytes_max.min(READ_BYTES_MAX),
            current_leader_epoch: partition.current_leader_epoch,
            last_fetched_epoch: partition.last_fetched_epoch,
        }
    }
}

impl Slot {
    /// The high watermark, last stable offset and log start of a slot that needed no read.
    #[inline]
    pub(super) fn unchanged_offsets(&self) -> [i64; 3] {
        debug_assert_eq!(self.caught_up_at, Some(self.position));
        self.sent_offsets
            .expect("a slot that has caught up should have offsets")
    }
}

impl FetchTopicName {
    fn of(by_id: bool, name: &str, id: Uuid) -> FetchTopicName {
        match by_id {
            true => FetchTopicName::Id(id),
            false => FetchTopicName::Name(name.into()),
        }
    }

    /// Whether a topic may have this name.
    pub(super) fn may_exist(&self) -> bool {
        match self {
            FetchTopicName::Name(name) => name.len() <= TOPIC_NAME_BYTES_MAX,
            FetchTopicName::Id(_) => true,
        }
    }
}

impl Slots {
    /// The number of slots, including forgotten ones.
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.len() == self.forgotten
    }

    pub(super) fn fits_a_session(&self) -> bool {
        self.len() <= FETCH_SESSION_PARTITIONS_MAX && !self.has_invalid_name
    }

    pub(super) fn get(&self, number: u32) -> &Slot {
        &self.slots[number as usize]
    }

    pub(super) fn topic(&self, number: u32) -> &FetchTopicName {
        &self.topics[number as usize]
    }

    /// The most that all partitions together may deliver in one response.
    pub(super) fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// Takes the partitions that a request names. Of one that it names twice, the last position counts.
    pub(super) async fn add_named(&mut self, request: &FetchRequest<'_>, by_id: bool) {
        let mut pace = Pace::default();
        for topic in request.topics.iter() {
            pace.step().await;
            if topic.partitions.is_empty() {
                continue;
            }
            if request.session_epoch <= 0 {
                self.reserve_first(topic.partitions.len());
            }
            let number = self.add_topic(FetchTopicName::of(by_id, topic.topic, topic.topic_id));
            for partition in topic.partitions.iter() {
                self.add(number, partition.partition, Position::of(&partition));
                pace.step().await;
            }
        }
    }

    /// Takes the partitions of a request without a session, in its order, and forgets all others.
    pub(super) async fn replace_named(&mut self, request: &FetchRequest<'_>, by_id: bool) {
        let first_turn = self.next_turn;
        let mut pace = Pace::default();
        let mut guess = 0;
        self.listed.clear();
        for topic in request.topics.iter() {
            pace.step().await;
            if topic.partitions.is_empty() {
                continue;
            }
            let number = self.add_topic(FetchTopicName::of(by_id, topic.topic, topic.topic_id));
            let mut partitions = topic.partitions.iter();
            self.reserve_first(partitions.len());
            while partitions.len() > 0 {
                let steps = partitions.len().min(STEPS_PER_TURN_MAX);
                for partition in partitions.by_ref().take(steps) {
                    guess = self.list(number, &partition, guess, first_turn) + 1;
                }
                pace.steps(steps).await;
            }
        }
        if self.listed.len() < self.len() - self.forgotten {
            for number in 0..self.len() {
                if self.slots[number].turn < first_turn {
                    self.forget_slot(number as u32);
                }
            }
        }
        debug_assert_eq!(self.listed.len(), self.len() - self.forgotten);
    }

    /// Returns the partition's slot. Requests mostly keep their order, so `guess` saves the lookup.
    #[inline]
    fn list(&mut self, topic: u32, named: &FetchPartition, guess: u32, first_turn: u64) -> u32 {
        let position = Position::of(named);
        let turn = self.next_turn;
        let is_named = |it: &&Slot| it.topic == topic && it.partition == named.partition;
        let number = match self.slots.get(guess as usize).filter(is_named) {
            // Such a slot is due already, unless it has caught up.
            Some(slot) if !slot.is_forgotten && slot.position == position => guess,
            Some(_) => self.update(guess, position),
            None => self.add(topic, named.partition, position),
        };
        let slot = &mut self.slots[number as usize];
        let is_repeated = (first_turn..turn).contains(&slot.turn);
        if !is_repeated {
            slot.turn = turn;
            self.next_turn = turn + 1;
            self.listed.push(number);
        }
        number
    }

    pub(super) fn listed(&self) -> &[u32] {
        &self.listed
    }

    /// Whether most slots are forgotten.
    pub(super) fn is_wasteful(&self) -> bool {
        self.forgotten > (self.len() - self.forgotten).max(FORGOTTEN_SLOTS_KEPT)
    }

    fn reserve_first(&mut self, partitions: usize) {
        if self.slots.is_empty() {
            self.slots.reserve(partitions);
            self.numbers.reserve(partitions);
        }
    }

    /// Frees what was reserved for partitions that the request repeated. No limit on sessions counts that memory.
    pub(super) fn shrink_to_fit(&mut self) {
        self.slots.shrink_to_fit();
        self.numbers.shrink_to_fit();
    }

    /// Drops the partitions that an incremental request forgets.
    pub(super) async fn remove_forgotten(&mut self, request: &FetchRequest<'_>, by_id: bool) {
        let mut pace = Pace::default();
        for topic in request.forgotten_topics_data.iter() {
            pace.step().await;
            let name = FetchTopicName::of(by_id, topic.topic, topic.topic_id);
            let Some(number) = self.topic_numbers.get(&name).copied() else {
                continue;
            };
            for partition in topic.partitions.iter() {
                self.forget(number, partition);
                pace.step().await;
            }
        }
        let wanted = self.len() - self.forgotten;
        let is_wasteful = self.is_wasteful() || self.len() > FETCH_SESSION_PARTITIONS_MAX;
        if is_wasteful && wanted <= FETCH_SESSION_PARTITIONS_MAX && !self.has_invalid_name {
            self.compact().await;
        }
    }

    /// Makes the slots due whose partitions have changed, or all of them if the view has.
    pub(super) fn collect_changes(&mut self, view: View) {
        while let Some(number) = self.ready.pop() {
            let slot = &mut self.slots[number as usize];
            (slot.is_watched, slot.caught_up_at) = (false, None);
            self.mark_due(number);
        }
        if self.view.replace(view).is_some_and(|before| before != view) {
            self.mark_all_due();
        }
    }

    pub(super) fn mark_all_due(&mut self) {
        for number in 0..self.slots.len() {
            self.slots[number].caught_up_at = None;
            self.mark_due(number as u32);
        }
    }

    pub(super) fn mark_due(&mut self, number: u32) {
        let slot = &mut self.slots[number as usize];
        if !slot.is_forgotten && !std::mem::replace(&mut slot.is_due, true) {
            self.due.push(number);
        }
    }

    pub(super) fn is_due(&self, number: u32) -> bool {
        self.get(number).is_due
    }

    /// The slots to read, in order.
    pub(super) fn take_due(&mut self) -> Vec<u32> {
        let next = Vec::with_capacity(self.due.len());
        let mut due = std::mem::replace(&mut self.due, next);
        due.retain(|number| {
            let slot = &mut self.slots[*number as usize];
            slot.is_due = false;
            let is_read = !slot.is_forgotten && slot.caught_up_at != Some(slot.position);
            slot.caught_up_at.take_if(|_| is_read);
            is_read
        });
        due.sort_by_key(|number| self.get(*number).turn);
        due
    }

    /// A watch for the slot's partition, unless one is there already.
    pub(super) fn watch(&mut self, number: u32) -> Option<Watch> {
        let was_watched = std::mem::replace(&mut self.slots[number as usize].is_watched, true);
        (!was_watched).then(|| self.ready.watch(number))
    }

    /// Resolves once a watched partition has changed.
    pub(super) async fn changed(&self) {
        self.ready.ready().await;
    }

    /// Whether an incremental response has to include the outcome.
    pub(super) fn is_news(&self, number: u32, outcome: &ReadOutcome) -> bool {
        outcome.bytes() > 0
            || outcome.is_urgent()
            || self.get(number).sent_offsets != Some(offsets_of(outcome))
    }

    /// Records that the session's client has this outcome.
    pub(super) fn note_sent(&mut self, number: u32, outcome: &ReadOutcome) {
        let slot = &mut self.slots[number as usize];
        // After an error the client gets the offsets again.
        slot.sent_offsets = (!outcome.is_urgent()).then(|| offsets_of(outcome));
        if outcome.bytes() > 0 {
            slot.turn = self.next_turn;
            self.next_turn += 1;
        }
        // A new leader finds a divergence only once it knows where its log ends, which no watch reports.
        let may_diverge = slot.position.last_fetched_epoch >= 0;
        let is_quiet = slot.is_watched && !outcome.cut && !outcome.is_urgent() && !may_diverge;
        // Whether there is a nearer replica depends on the position.
        let view = self.view.filter(|it| is_quiet && !it.may_read_followers);
        slot.caught_up_at = view.map(|view| Position {
            offset: outcome.visible_end(view.isolation).0,
            ..slot.position
        });
        // A client that does not advance its position gets the same records again.
        let is_behind = outcome.bytes() > 0 || outcome.cut || outcome.is_urgent() || may_diverge;
        if is_behind || !self.listed.is_empty() && slot.caught_up_at != Some(slot.position) {
            self.mark_due(number);
        }
    }

    pub(super) fn add_topic(&mut self, name: FetchTopicName) -> u32 {
        self.has_invalid_name |= !name.may_exist();
        *self.topic_numbers.entry(name).or_insert_with_key(|name| {
            self.topics.push(name.clone());
            self.topics.len() as u32 - 1
        })
    }

    /// Adds a partition, or takes its new position.
    pub(super) fn add(&mut self, topic: u32, partition: i32, position: Position) -> u32 {
        let number = *self.numbers.entry((topic, partition)).or_insert_with(|| {
            self.forgotten += 1;
            self.slots.push(Slot {
                topic,
                partition,
                position,
                turn: 0,
                sent_offsets: None,
                is_forgotten: true,
                is_watched: false,
                is_due: false,
                caught_up_at: None,
            });
            self.slots.len() as u32 - 1
        });
        self.update(number, position)
    }

    #[inline]
    fn update(&mut self, number: u32, position: Position) -> u32 {
        let slot = &mut self.slots[number as usize];
        if std::mem::take(&mut slot.is_forgotten) {
            self.forgotten -= 1;
            (slot.turn, slot.sent_offsets, slot.caught_up_at) = (self.next_turn, None, None);
            self.next_turn += 1;
        } else {
            self.bytes_max -= slot.position.bytes_max;
        }
        self.bytes_max += position.bytes_max;
        slot.position = position;
        self.mark_due(number);
        number
    }

    fn forget(&mut self, topic: u32, partition: i32) {
        if let Some(number) = self.numbers.get(&(topic, partition)) {
            self.forget_slot(*number);
        }
    }

    fn forget_slot(&mut self, number: u32) {
        let slot = &mut self.slots[number as usize];
        if !std::mem::replace(&mut slot.is_forgotten, true) {
            self.forgotten += 1;
            self.bytes_max -= slot.position.bytes_max;
        }
    }

    /// Starts over without the forgotten slots. The old watches lapse with their queue, so all slots are due.
    async fn compact(&mut self) {
        let Slots {
            topics, mut slots, ..
        } = std::mem::take(self);
        slots.retain(|slot| !slot.is_forgotten);
        slots.sort_by_key(|slot| slot.turn);
        let mut pace = Pace::default();
        for slot in slots {
            let topic = self.add_topic(topics[slot.topic as usize].clone());
            let number = self.add(topic, slot.partition, slot.position);
            self.slots[number as usize].sent_offsets = slot.sent_offsets;
            pace.step().await;
        }
    }
}

fn offsets_of(outcome: &ReadOutcome) -> [i64; 3] {
    [
        outcome.high_watermark,
        outcome.last_stable,
        outcome.log_start,
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::task::{Context, Waker};
    use wire::ErrorCode;

    const VIEW: View = View {
        routing_generation: 0,
        isolation: Isolation::ReadUncommitted,
        may_read_followers: false,
    };

    fn at(offset: i64) -> Position {
        Position {
            offset,
            bytes_max: 10,
            last_fetched_epoch: -1,
            ..Position::default()
        }
    }

    /// Slots for the first partitions of a topic, after their first read.
    fn read_once(partitions: i32) -> Slots {
        let mut slots = Slots::default();
        let topic = slots.add_topic(FetchTopicName::Name("t".into()));
        (0..partitions).for_each(|partition| _ = slots.add(topic, partition, at(5)));
        assert_eq!(due(&mut slots, VIEW).len(), partitions as usize);
        slots
    }

    fn due(slots: &mut Slots, view: View) -> Vec<i32> {
        slots.collect_changes(view);
        let due = slots.take_due().into_iter();
        due.map(|number| slots.get(number).partition).collect()
    }

    fn outcome(high_watermark: i64, last_stable: i64, bytes: usize) -> ReadOutcome {
        let mut outcome = ReadOutcome::refused(ErrorCode::None);
        (outcome.high_watermark, outcome.last_stable) = (high_watermark, last_stable);
        outcome.records.bytes = bytes;
        outcome
    }

    #[test]
    fn only_named_and_changed_slots_are_due_until_the_view_changes() {
        let mut slots = read_once(4);
        let mut watches: Vec<_> = (0..4).map(|number| slots.watch(number)).collect();
        assert!(slots.watch(3).is_none());
        assert!(due(&mut slots, VIEW).is_empty());
        watches[3] = None;
        slots.add(0, 1, at(6));
        assert_eq!(due(&mut slots, VIEW), [1, 3]);
        assert_eq!([0, 1].map(|it| slots.get(it).position.offset), [5, 6]);
        let routing_generation = 1;
        let later = View {
            routing_generation,
            ..VIEW
        };
        assert_eq!(due(&mut slots, later), [0, 1, 2, 3]);
    }

    #[test]
    fn a_partition_that_is_named_again_is_read_once_at_its_last_position() {
        let mut slots = read_once(0);
        for offset in 0..3 {
            (0..200).for_each(|partition| _ = slots.add(0, partition, at(offset)));
        }
        assert_eq!(due(&mut slots, VIEW), Vec::from_iter(0..200));
        assert!((0..200).all(|number| slots.get(number).position == at(2)));
        assert_eq!(slots.bytes_max(), 2000);
    }

    #[test]
    fn a_slot_that_the_limit_left_out_comes_before_those_that_were_served() {
        let mut slots = read_once(3);
        let mut left_out = outcome(9, 9, 0);
        left_out.cut = true;
        slots.note_sent(0, &outcome(9, 9, 100));
        slots.note_sent(1, &outcome(5, 5, 0));
        slots.note_sent(2, &left_out);
        assert_eq!(due(&mut slots, VIEW), [2, 0]);
    }

    #[test]
    fn a_slot_that_moves_to_the_end_it_was_told_is_not_read_until_its_partition_changes() {
        let mut slots = read_once(4);
        let mut watches: Vec<_> = (0..4).map(|number| slots.watch(number)).collect();
        (0..4).for_each(|number| slots.note_sent(number, &outcome(9, 9, 100)));
        let other_epoch = Position {
            current_leader_epoch: 7,
            ..at(9)
        };
        for (partition, position) in [(0, at(9)), (1, at(8)), (2, other_epoch), (3, at(9))] {
            slots.add(0, partition, position);
        }
        watches[3] = None;
        assert_eq!(due(&mut slots, VIEW), [1, 2, 3]);
        watches[0] = None;
        assert_eq!(due(&mut slots, VIEW), [0]);
    }

    #[test]
    fn offsets_are_news_once_and_again_after_an_error() {
        let mut slots = read_once(1);
        let mut is_news = |outcome: ReadOutcome| {
            let is_news = slots.is_news(0, &outcome);
            slots.note_sent(0, &outcome);
            is_news
        };
        assert!(is_news(outcome(10, 5, 0)));
        assert!(!is_news(outcome(10, 5, 0)));
        assert!(is_news(outcome(11, 5, 0)));
        assert!(is_news(outcome(11, 11, 0)));
        assert!(is_news(ReadOutcome::refused(ErrorCode::OffsetOutOfRange)));
        assert!(is_news(outcome(11, 11, 0)));
    }

    #[test]
    fn a_forgotten_slot_is_not_read_and_keeps_its_one_watch() {
        let mut slots = read_once(2);
        let watch = slots.watch(0);
        slots.forget(0, 0);
        assert_eq!(slots.add(0, 0, at(5)), 0);
        assert!(slots.watch(0).is_none());
        slots.forget(0, 0);
        drop(watch);
        assert!(due(&mut slots, VIEW).is_empty());
        assert_eq!(slots.bytes_max(), 10);
    }

    #[test]
    fn compaction_keeps_the_order_and_reads_every_remaining_slot() {
        let mut slots = read_once(4);
        let _watches: Vec<_> = (0..4).map(|number| slots.watch(number)).collect();
        slots.note_sent(0, &outcome(9, 9, 100));
        slots.forget(0, 2);
        let compacted = pin!(slots.compact()).poll(&mut Context::from_waker(Waker::noop()));
        assert!(compacted.is_ready());
        assert_eq!((slots.len(), due(&mut slots, VIEW)), (3, vec![1, 3, 0]));
        assert!(!slots.is_news(2, &outcome(9, 9, 0)));
        assert!((0..3).all(|number| slots.watch(number).is_some()));
    }
}
