//! The members whose changes the control plane does not have yet, and the responses that wait for them.
//!
//! A response waits for the record of its own member only. Records are stored in parts of bounded size, one part at a time, removals first.
//! A coordinator that takes over between two parts may find a partition in two records; the member with the higher epoch has it
//! ([`ConsumerGroup::restored`](super::ConsumerGroup::restored)).

use crate::messages::consumer_group::BeatAnswer;
use crate::messages::group::{JoinAnswer, JoinRefusal, Name, Ticket};
use control_api::groups::parts::PART_BYTES_MAX;
use std::collections::{BTreeMap, VecDeque};
use wire::ErrorCode;

/// After an attempt that failed, until the next one that nobody waits for.
pub(in crate::groups) const PAUSE_MS: u64 = 1_000;

pub(in crate::groups) type Answers<A = Answer> = Vec<(Ticket, A)>;

/// To a member of either protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::groups) enum Answer {
    Beat(BeatAnswer),
    Join(JoinAnswer),
}

/// What is stored for one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::groups) enum Record {
    Removal,
    /// The member is new, or its subscription is.
    Subscription,
    Progress,
}

#[derive(Clone, Debug)]
pub(in crate::groups) struct Storing<A = Answer> {
    /// Members that have changed since their record was last sent, with the responses that wait for the next one.
    changed: BTreeMap<Name, Answers<A>>,
    /// The order in which they are stored: `removals`, then `others`. An id that is no longer in `changed` is skipped.
    removals: VecDeque<Name>,
    others: VecDeque<Name>,
    in_flight: BTreeMap<Name, (Record, Answers<A>)>,
    pub(in crate::groups) part_bytes_max: usize,
}

impl<A> Default for Storing<A> {
    fn default() -> Self {
        Storing {
            changed: BTreeMap::new(),
            removals: VecDeque::new(),
            others: VecDeque::new(),
            in_flight: BTreeMap::new(),
            part_bytes_max: PART_BYTES_MAX,
        }
    }
}

impl<A: Refusable> Storing<A> {
    pub(in crate::groups) fn touch(&mut self, id: &Name) {
        if !self.changed.contains_key(id) {
            self.changed.insert(id.clone(), Vec::new());
            self.others.push_back(id.clone());
        }
    }

    /// Has the record stored before that of any member which takes over its partitions.
    pub(in crate::groups) fn touch_first(&mut self, id: &Name) {
        self.changed.entry(id.clone()).or_default();
        self.removals.push_back(id.clone());
    }

    pub(in crate::groups) fn is_stored(&self, id: &str) -> bool {
        !self.changed.contains_key(id) && !self.in_flight.contains_key(id)
    }

    pub(in crate::groups) fn is_done(&self) -> bool {
        self.changed.is_empty() && self.in_flight.is_empty()
    }

    /// Holds a response until its member is stored. Returns it if the member already is.
    pub(in crate::groups) fn hold(&mut self, id: &str, ticket: Ticket, answer: A) -> Answers<A> {
        let in_flight = self.in_flight.get_mut(id).map(|(_, waiting)| waiting);
        match self.changed.get_mut(id).or(in_flight) {
            Some(waiting) => waiting.push((ticket, answer)),
            None => return vec![(ticket, answer)],
        }
        Vec::new()
    }

    pub(in crate::groups) fn may_begin(&self) -> bool {
        self.in_flight.is_empty() && !self.changed.is_empty()
    }

    /// The member that is to be stored next.
    pub(in crate::groups) fn peek(&mut self) -> Option<Name> {
        for queue in [&mut self.removals, &mut self.others] {
            while let Some(id) = queue.front() {
                if self.changed.contains_key(id) {
                    return Some(id.clone());
                }
                queue.pop_front();
            }
        }
        None
    }

    /// Adds the member that [`Storing::peek`] returned to the part that is being sent.
    pub(in crate::groups) fn send(&mut self, id: Name, record: Record) {
        let waiting = self.changed.remove(&id).unwrap_or_default();
        self.in_flight.insert(id, (record, waiting));
    }

    pub(in crate::groups) fn take_in_flight(&mut self) -> BTreeMap<Name, (Record, Answers<A>)> {
        std::mem::take(&mut self.in_flight)
    }

    /// Queues a record again that was not stored.
    pub(in crate::groups) fn retry(&mut self, id: &Name, record: Record, waiting: Answers<A>) {
        match record {
            Record::Removal => self.touch_first(id),
            Record::Subscription | Record::Progress => self.touch(id),
        }
        let later = self.changed.entry(id.clone()).or_default();
        later.splice(0..0, waiting);
    }

    /// Turns the responses that wait for this member into errors.
    pub(in crate::groups) fn refuse(&mut self, id: &str, error: ErrorCode) -> Answers<A> {
        refused(self.changed.get_mut(id).into_iter(), error)
    }

    /// Turns all waiting responses into errors.
    pub(in crate::groups) fn refuse_all(&mut self, error: ErrorCode) -> Answers<A> {
        let in_flight = self.in_flight.values_mut().map(|(_, waiting)| waiting);
        refused(in_flight.chain(self.changed.values_mut()), error)
    }

    pub(in crate::groups) fn changed(&self) -> impl Iterator<Item = &Name> {
        self.changed.keys()
    }
}

fn refused<'a, A: Refusable + 'a>(
    waiting: impl Iterator<Item = &'a mut Answers<A>>,
    error: ErrorCode,
) -> Answers<A> {
    let waiting = waiting.flat_map(std::mem::take);
    waiting
        .map(|(ticket, answer)| (ticket, answer.refuse(error)))
        .collect()
}

/// A response that can be replaced by an error.
pub(in crate::groups) trait Refusable {
    fn refuse(self, error: ErrorCode) -> Self;
}

impl Refusable for Answer {
    fn refuse(self, error: ErrorCode) -> Self {
        match self {
            Answer::Beat(_) => Answer::Beat(Err(error)),
            Answer::Join(Ok(joined)) => {
                Answer::Join(Err(JoinRefusal::new(error, &joined.member_id)))
            }
            Answer::Join(Err(refusal)) => Answer::Join(Err(refusal)),
        }
    }
}
