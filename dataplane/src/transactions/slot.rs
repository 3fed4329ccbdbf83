//! What a coordinator holds in memory for one transactional id: its committed record, its change in flight and its deadlines.

use super::idle_ids::IdleKey;
use super::marker_progress::MarkerProgress;
use super::reservation::{self, LastCommit, RESERVATION_MS};
use crate::io::Instant;
use crate::messages::transaction::TransactionDescription;
use crate::task::event::Event;
use control_api::groups::CoordinatorClaim;
use control_api::ids::TopicId;
use control_api::transactions::record::{
    Ending, TransactionAction, TransactionChange, TransactionRecord,
};
use control_api::transactions::{PARTITIONS_MAX, PartitionId};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use wire::ErrorCode;

/// How long flushed markers and a reservation wait for another change to report them.
const FINISH_IDLE_MS: u64 = RESERVATION_MS;

/// An id with a loaded reservation is not idle for this long, so that leaders can report its transaction (`resolver.rs`).
const REPORT_WAIT_MS: u64 = 30_000;

/// The least time that a loaded transaction and a loaded id have left, in case this broker's wall clock is ahead.
const TIMEOUT_GRACE_MS: i64 = 5_000;
const EXPIRATION_GRACE_MS: i64 = 600_000;

/// Set when a change has a definite result: the record's transaction number after it.
pub(super) type Outcome = Rc<Cell<Option<Result<i32, ErrorCode>>>>;

pub(super) struct Slot {
    pub(super) id: Rc<str>,
    pub(super) claim: CoordinatorClaim,
    pub(super) state: RefCell<State>,
    /// Wakes the requests that are held.
    pub(super) changed: Event,
    pub(super) held: Cell<usize>,
    /// The coordinator has forgotten this slot.
    pub(super) is_dropped: Cell<bool>,
    /// Its entry among the timers, which may be earlier than needed.
    pub(super) timer: Cell<Option<Instant>>,
    /// Its entry among the idle ids.
    pub(super) idle: Cell<Option<IdleKey>>,
    /// The newest connection on which the current producer has sent a request.
    pub(super) connection: Cell<u64>,
}

#[derive(Default)]
pub(super) struct State {
    /// `None` until the first `Init` is committed.
    pub(super) record: Option<TransactionRecord>,
    pub(super) markers: MarkerProgress,
    pub(super) pending: Option<Pending>,
    /// The connection of the last EndTxn that was proposed.
    pub(super) ended_on: u64,
    pub(super) last_commit: Option<Box<LastCommit>>,
    /// Offsets were admitted since the last commit.
    pub(super) has_offsets: bool,
    /// Deadlines use the monotonic clock, so a jump of the wall clock does not move them.
    times_out_at: Instant,
    changed_at: Instant,
    awaits_report_until: Option<Instant>,
}

pub(super) struct Pending {
    pub(super) change: TransactionChange,
    pub(super) is_sent: bool,
    pub(super) outcome: Outcome,
}

/// What the coordinator does for an id without a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Duty {
    TimeOut,
    Finish,
}

/// Signed, because a loaded id may be idle since before the monotonic clock began.
pub(super) fn millis(at: Instant) -> i64 {
    at.as_ms()
}

/// For how long a loaded record counts as idle.
pub(super) fn idle_ms(record: &TransactionRecord, wall_clock_ms: i64, expiration_ms: i64) -> i64 {
    let elapsed_ms = wall_clock_ms.saturating_sub(record.updated_ms);
    elapsed_ms.min(expiration_ms - EXPIRATION_GRACE_MS).max(0)
}

impl Slot {
    pub(super) fn new(id: &str, claim: CoordinatorClaim, state: State) -> Rc<Slot> {
        Rc::new(Slot {
            id: id.into(),
            claim,
            state: RefCell::new(state),
            changed: Event::default(),
            held: Cell::new(0),
            is_dropped: Cell::new(false),
            timer: Cell::new(None),
            idle: Cell::new(None),
            connection: Cell::new(0),
        })
    }
}

impl State {
    /// Stored wall-clock times are compared with this broker's clock only when a record is loaded.
    pub(super) fn loaded(record: TransactionRecord, now: Instant, wall_clock_ms: i64) -> State {
        let deadline = |since_ms: i64, period_ms: i64, grace_ms: i64| {
            let left_ms = period_ms.saturating_sub(wall_clock_ms.saturating_sub(since_ms));
            now.after_ms(left_ms.max(grace_ms).min(period_ms).max(0) as u64)
        };
        let started_ms = record.open.as_ref().map_or(0, |open| open.started_ms);
        let mut markers = MarkerProgress::default();
        record.unfinished.iter().for_each(|one| markers.add(one));
        State {
            times_out_at: deadline(started_ms, record.timeout_ms.into(), TIMEOUT_GRACE_MS),
            changed_at: now,
            awaits_report_until: record.reservation().map(|_| now.after_ms(REPORT_WAIT_MS)),
            record: Some(record),
            markers,
            ..State::default()
        }
    }

    /// Applies a committed change. Returns the partitions that need a marker because of it.
    pub(super) fn apply(&mut self, change: &TransactionChange, now: Instant) -> Vec<PartitionId> {
        self.changed_at = now;
        (self.awaits_report_until)
            .take_if(|end| now >= *end || change.action != TransactionAction::Finish);
        if change.action == TransactionAction::Expire {
            self.record = None;
        }
        let Some(record) = &mut self.record else {
            self.record = TransactionRecord::create(change);
            return Vec::new();
        };
        let was_open = record.ongoing().is_some();
        record.apply(change);
        if !was_open {
            self.times_out_at = now.after_ms(record.timeout_ms.max(0) as u64);
        }
        if change.action.ending() == Some(Ending::Committed) {
            self.last_commit = Some(Box::new(LastCommit {
                at: now,
                connection: self.ended_on,
                reserved: record.take_reservation(),
                had_offsets: std::mem::take(&mut self.has_offsets),
            }));
        } else if record.is_idle() {
            self.last_commit = None;
        } else if let Some(last) = &mut self.last_commit {
            last.reserved = None;
        }
        let had_transaction = was_open || matches!(change.action, TransactionAction::Conclude(_));
        match record.unfinished.last() {
            Some(decided) if had_transaction && decided.marker.number == record.number => {
                self.markers.add(decided);
                decided.partitions.iter().copied().collect()
            }
            Some(_) | None => Vec::new(),
        }
    }

    pub(super) fn time_out_if_it_writes_to(&mut self, topics: &BTreeSet<TopicId>, now: Instant) {
        let open = self.record.as_ref().and_then(TransactionRecord::ongoing);
        if open.is_some_and(|it| it.partitions.iter().any(|(id, _)| topics.contains(id))) {
            self.times_out_at = now;
        }
    }

    /// The record, if the id may expire or be evicted.
    pub(super) fn idle_record(&self) -> Option<&TransactionRecord> {
        (self.record.as_ref()).filter(|it| it.is_idle() && self.awaits_report_until.is_none())
    }

    /// Whether this coordinator has made a reservation, and no change has followed.
    pub(super) fn has_own_reservation(&self) -> bool {
        (self.last_commit.as_ref()).is_some_and(|last| last.reserved.is_some())
    }

    /// Adds partitions that the coordinator's own reservation covers. Returns the transaction's number.
    pub(super) fn add_reserved(
        &mut self,
        partitions: &[PartitionId],
        now: Instant,
        wall_clock_ms: i64,
    ) -> Option<i32> {
        let record = self.record.as_mut()?;
        if record.open.is_none() {
            self.times_out_at = now.after_ms(record.timeout_ms.max(0) as u64);
        }
        record.add(partitions, wall_clock_ms);
        Some(record.number)
    }

    /// Whether to store the open transaction now, beside the write of its records. Offsets would
    /// otherwise wait for that. Any change ends the reservation, so all of it must be in use.
    pub(super) fn prepares_for_offsets(&self) -> bool {
        let last = self.last_commit.as_ref().filter(|last| last.had_offsets);
        let reserved = last.and_then(|last| last.reserved.as_ref());
        let open = self.record.as_ref().and_then(TransactionRecord::ongoing);
        (reserved.zip(open)).is_some_and(|(reserved, open)| reserved.len() == open.partitions.len())
    }

    /// See [`reservation::for_controllers`].
    pub(super) fn for_controllers(
        &self,
        action: TransactionAction,
        now: Instant,
    ) -> TransactionAction {
        let Some(record) = &self.record else {
            return action;
        };
        let is_reserved = self.has_own_reservation() || record.reservation().is_some();
        let reserves = (self.last_commit.as_ref()).is_some_and(|last| last.is_recent(now))
            && reservation::can_reserve(record, &self.markers);
        reservation::for_controllers(action, record, is_reserved, reserves)
    }

    /// Adds partitions to an `Add` that has not been sent yet, if they fit.
    pub(super) fn merge(&mut self, partitions: &[PartitionId]) -> Option<Outcome> {
        let open = self.record.as_ref()?.open.as_ref();
        let present = open.map_or(0, |open| open.partitions.len());
        let pending = self.pending.as_mut().filter(|pending| !pending.is_sent)?;
        let TransactionAction::Add(added) = &mut pending.change.action else {
            return None;
        };
        (present + added.len() + partitions.len() <= PARTITIONS_MAX).then(|| {
            added.extend(partitions);
            pending.outcome.clone()
        })
    }

    /// What the next change reports as finished, if the record does not have that yet.
    pub(super) fn newly_finished(&self) -> Option<i32> {
        let stored = self.record.as_ref()?.unfinished.len();
        self.markers
            .finished_through()
            .filter(|_| stored > self.markers.unfinished())
    }

    /// `None` while a change is in flight, while only markers are awaited, or while the id is idle.
    pub(super) fn next_duty(&self) -> Option<(Instant, Duty)> {
        let record = self.record.as_ref().filter(|_| self.pending.is_none())?;
        let finish_at = self.changed_at.after_ms(FINISH_IDLE_MS);
        let has_news = self.newly_finished().is_some() || self.has_own_reservation();
        let duties = [
            record.ongoing().map(|_| (self.times_out_at, Duty::TimeOut)),
            has_news.then_some((finish_at, Duty::Finish)),
            self.awaits_report_until.map(|end| (end, Duty::Finish)),
        ];
        duties.into_iter().flatten().min()
    }

    /// Uses Kafka's state names. A transaction is complete once its markers are visible.
    pub(super) fn describe(&self, with_partitions: bool) -> Option<TransactionDescription> {
        let record = self.record.as_ref()?;
        let is_complete = self.markers.awaited().next().is_none();
        let state = match (record.ongoing(), record.last, is_complete) {
            (Some(_), _, _) => "Ongoing",
            (None, None, _) => "Empty",
            (None, Some(Ending::Committed), false) => "PrepareCommit",
            (None, Some(Ending::Committed), true) => "CompleteCommit",
            (None, Some(_), false) => "PrepareAbort",
            (None, Some(_), true) => "CompleteAbort",
        };
        let started_ms = match (record.ongoing(), record.last) {
            (Some(open), _) => open.started_ms,
            (None, None) => -1,
            // The start of a finished transaction is not stored.
            (None, Some(_)) => record
                .unfinished
                .last()
                .map_or(record.updated_ms, |last| last.started_ms),
        };
        let partitions = match record.ongoing() {
            _ if !with_partitions => Vec::new(),
            Some(open) => open.partitions.iter().copied().collect(),
            None => self.markers.awaited().collect(),
        };
        Some(TransactionDescription {
            id: record.id.clone(),
            state,
            producer: record.producer,
            timeout_ms: record.timeout_ms,
            started_ms,
            partitions,
        })
    }
}
