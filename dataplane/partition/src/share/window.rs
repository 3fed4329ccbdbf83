//! The delivery state of one share group in one partition: a state machine without I/O.
//!
//! ```text
//!              acquire             accept, gap
//! Available ----------> Acquired ---------------------------------> Finished
//!     ^                  |    |                                        ^
//!     +------------------+    +--> DeadLetter -------------------------+
//!   release, expiry, close      reject, last delivery      written
//! ```
//! Runs of offsets in the same state cover `start..end` without gaps. Each change of the stored form raises the version.

use super::messages::{Ack, AckKind, Acquired, Holder, ReleaseScope};
use crate::io::Instant;
use config_tables::share_config::ShareConfig;
use control_api::share::{DeadLetterCause, DeliveryState, RangeStatus, StoredRange};
use std::collections::BTreeMap;
use std::ops::Range;
use wire::ErrorCode;

#[derive(Debug, Default)]
pub struct Window {
    start: i64,
    end: i64,
    runs: BTreeMap<i64, Run>,
    /// As of the last time that it was above `start`.
    log_start: i64,
    version: u64,
    stored_version: u64,
    /// Offsets that have used up their deliveries since [`Window::take_exhausted`].
    exhausted: i64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Run {
    pub(super) offsets: Range<i64>,
    /// The offsets that were first delivered together, and are redelivered together. Empty if there are none yet.
    pub(super) unit: Range<i64>,
    pub(super) deliveries: i16,
    pub(super) state: State,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// Once this version is stored, so that a failover does not forget the delivery count.
    Available {
        version: u64,
    },
    Acquired {
        holder: Holder,
        deadline: Instant,
    },
    /// To be written once this version is stored.
    DeadLetter {
        cause: DeadLetterCause,
        version: u64,
    },
    Finished,
}

/// Offsets that wait for the dead-letter topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetters {
    pub offsets: Range<i64>,
    pub deliveries: i16,
    pub cause: DeadLetterCause,
}

pub(super) const AVAILABLE: State = State::Available { version: 0 };

impl Run {
    pub(super) fn len(&self) -> i64 {
        self.offsets.end - self.offsets.start
    }

    /// Gives up on the records.
    fn retire(&mut self, cause: DeadLetterCause, version: u64, config: &ShareConfig) {
        self.state = match config.dead_letters {
            Some(_) => State::DeadLetter { cause, version },
            None => State::Finished,
        };
    }

    /// Ends the lock without an acceptance. Returns the number of offsets that have no delivery left.
    fn unlock(&mut self, next: State, version: u64, config: &ShareConfig) -> i64 {
        if self.deliveries < config.deliveries_max {
            self.state = next;
            return 0;
        }
        self.retire(DeadLetterCause::Exhausted, version, config);
        self.len()
    }

    fn is_held_by(&self, member: &str) -> bool {
        matches!(&self.state, State::Acquired { holder, .. } if *holder.member == *member)
    }

    fn continues(&self, before: &Run) -> bool {
        self.state == before.state
            && (self.state == State::Finished
                || (&self.unit, self.deliveries) == (&before.unit, before.deliveries))
    }
}

impl Window {
    pub fn load(stored: &DeliveryState) -> Window {
        let mut window = Window {
            start: stored.start,
            end: stored.start,
            ..Window::default()
        };
        for range in &stored.ranges {
            window.extend(range.first, 0..0, AVAILABLE, 0);
            let state = match range.status {
                RangeStatus::Available => AVAILABLE,
                RangeStatus::DeadLetter(cause) => State::DeadLetter { cause, version: 0 },
                RangeStatus::Finished => State::Finished,
            };
            window.extend(range.end, range.first..range.end, state, range.deliveries);
        }
        window.settle();
        window
    }

    /// A lock is stored as the state before it was taken.
    pub fn to_stored(&self, log_epochs: Vec<(i32, i64)>) -> DeliveryState {
        let mut ranges: Vec<StoredRange> = Vec::new();
        for run in self.runs.values() {
            let (status, deliveries) = match run.state {
                State::Available { .. } => (RangeStatus::Available, run.deliveries),
                State::Acquired { .. } => (RangeStatus::Available, run.deliveries - 1),
                State::DeadLetter { cause, .. } => (RangeStatus::DeadLetter(cause), run.deliveries),
                State::Finished => (RangeStatus::Finished, 0),
            };
            let Range { start: first, end } = run.offsets;
            match ranges.last_mut() {
                _ if (status, deliveries) == (RangeStatus::Available, 0) => {}
                Some(last)
                    if (last.end, last.status, last.deliveries) == (first, status, deliveries) =>
                {
                    last.end = end
                }
                _ => ranges.push(StoredRange {
                    first,
                    end,
                    status,
                    deliveries,
                }),
            }
        }
        DeliveryState {
            start: self.start,
            log_epochs,
            ranges,
        }
    }

    pub fn offsets(&self) -> Range<i64> {
        self.start..self.end
    }

    /// The distance from the oldest unfinished offset that is not deleted to the end.
    pub(super) fn span(&self) -> i64 {
        let mut runs = self.runs.values();
        let oldest =
            runs.find(|run| run.offsets.end > self.log_start && run.state != State::Finished);
        oldest.map_or(0, |run| self.end - run.offsets.start.max(self.log_start))
    }

    /// Whether [`Window::skip_deleted`] is due.
    pub fn is_behind(&self, log_start: i64) -> bool {
        log_start > self.start.max(self.log_start)
    }

    pub fn run_count(&self) -> usize {
        self.runs.len()
    }

    /// `None` if everything is stored.
    pub fn unstored_version(&self) -> Option<u64> {
        (self.version > self.stored_version).then_some(self.version)
    }

    pub fn mark_changed(&mut self) -> u64 {
        self.version += 1;
        self.version
    }

    pub fn mark_stored(&mut self, version: u64) {
        self.stored_version = self.stored_version.max(version);
    }

    pub fn take_exhausted(&mut self) -> i64 {
        std::mem::take(&mut self.exhausted)
    }

    /// The runs that may be acquired now.
    pub(super) fn available(&self) -> impl Iterator<Item = &Run> {
        let runs = self.runs.values();
        runs.filter(|run| matches!(run.state, State::Available { version } if version <= self.stored_version))
    }

    /// Applies all acknowledgements or none. They are sorted. Those below the start succeed, as in Kafka.
    pub fn acknowledge(
        &mut self,
        member: &str,
        acks: &[Ack],
        now: Instant,
        config: &ShareConfig,
    ) -> Result<(), ErrorCode> {
        let mut checked_end = self.start;
        for ack in acks.iter().filter(|ack| ack.offsets.end > self.start) {
            let offsets = ack.offsets.start.max(self.start)..ack.offsets.end;
            if !self.runs.is_empty() && offsets.end > self.end {
                return Err(ErrorCode::InvalidRequest);
            }
            let is_valid = offsets.start >= checked_end
                && !self.runs.is_empty()
                && (config.may_renew || ack.kind != AckKind::Renew);
            if !is_valid || !self.overlapping(&offsets).all(|run| run.is_held_by(member)) {
                return Err(ErrorCode::InvalidRecordState);
            }
            checked_end = offsets.end;
        }
        let is_change = acks
            .iter()
            .any(|ack| ack.kind != AckKind::Renew && ack.offsets.end > self.start);
        self.version += u64::from(is_change);
        let (version, mut exhausted) = (self.version, 0);
        for ack in acks {
            for run in self.split(&ack.offsets) {
                match (ack.kind, &mut run.state) {
                    (AckKind::Gap | AckKind::Accept, state) => *state = State::Finished,
                    (AckKind::Release, _) => {
                        exhausted += run.unlock(State::Available { version }, version, config)
                    }
                    (AckKind::Reject, _) => run.retire(DeadLetterCause::Rejected, version, config),
                    (AckKind::Renew, State::Acquired { deadline, .. }) => {
                        *deadline = now.after_ms(config.lock_ms)
                    }
                    (AckKind::Renew, _) => {}
                }
            }
        }
        self.exhausted += exhausted;
        self.settle();
        Ok(())
    }

    /// Ends the locks of a closed session. The delivery counts, because the record may have crashed the member (KAFKA-19972).
    pub fn release(&mut self, closed: &Holder, scope: ReleaseScope, config: &ShareConfig) {
        let next = State::Available {
            version: self.version + 1,
        };
        self.unlock(next, config, |holder, _| {
            let is_in_scope = scope == ReleaseScope::Member || holder.origin == closed.origin;
            holder.member == closed.member && holder.session <= closed.session && is_in_scope
        });
    }

    /// Returns the number of offsets whose locks have expired.
    pub fn expire(&mut self, now: Instant, config: &ShareConfig) -> i64 {
        self.unlock(AVAILABLE, config, |_, deadline| deadline <= now)
    }

    pub fn next_expiry(&self) -> Option<Instant> {
        let deadlines = self.runs.values().filter_map(|run| match run.state {
            State::Acquired { deadline, .. } => Some(deadline),
            _ => None,
        });
        deadlines.min()
    }

    /// Takes back locks that the member was never told of.
    pub fn undo(&mut self, member: &str, acquired: &[Acquired]) {
        for range in acquired {
            let runs = self.split(&range.offsets);
            for run in
                runs.filter(|run| run.is_held_by(member) && run.deliveries == range.deliveries)
            {
                (run.state, run.deliveries) = (AVAILABLE, run.deliveries - 1);
            }
        }
        self.settle();
    }

    /// The log has no records at these offsets, which do not start beyond the end. Locks and dead letters run their course.
    pub fn skip(&mut self, offsets: Range<i64>) {
        let mut is_change = offsets.end > self.end;
        for run in self
            .split(&offsets)
            .filter(|run| matches!(run.state, State::Available { .. }))
        {
            (run.state, is_change) = (State::Finished, true);
        }
        self.extend(offsets.end, 0..0, State::Finished, 0);
        self.version += u64::from(is_change);
    }

    /// The log starts at this offset now. Locked records below it are skipped when their locks end.
    pub fn skip_deleted(&mut self, log_start: i64) {
        self.log_start = log_start;
        self.settle();
    }

    /// The oldest dead letters whose intent is stored, at most `count_max` offsets.
    pub fn dead_letters(&self, mut count_max: i64) -> Vec<DeadLetters> {
        let mut letters = Vec::new();
        for run in self.runs.values() {
            if let State::DeadLetter { cause, version } = run.state
                && version <= self.stored_version
                && count_max > 0
            {
                let offsets = run.offsets.start..run.offsets.start + run.len().min(count_max);
                count_max -= run.len();
                letters.push(DeadLetters {
                    offsets,
                    deliveries: run.deliveries,
                    cause,
                });
            }
        }
        letters
    }

    pub fn finish(&mut self, offsets: &Range<i64>) {
        self.split(offsets)
            .for_each(|run| run.state = State::Finished);
        self.version += 1;
    }

    /// Adds a run up to `end`, if that is beyond the current end.
    pub(super) fn extend(&mut self, end: i64, unit: Range<i64>, state: State, deliveries: i16) {
        if end > self.end {
            let offsets = std::mem::replace(&mut self.end, end)..end;
            self.runs.insert(
                offsets.start,
                Run {
                    offsets,
                    unit,
                    deliveries,
                    state,
                },
            );
        }
    }

    /// The runs of exactly those of the offsets that are in the window.
    pub(super) fn split(
        &mut self,
        offsets: &Range<i64>,
    ) -> impl Iterator<Item = &mut Run> + use<'_> {
        for at in [offsets.start, offsets.end] {
            if let Some((_, run)) = self
                .runs
                .range_mut(..at)
                .next_back()
                .filter(|(_, run)| at < run.offsets.end)
            {
                let rest = Run {
                    offsets: at..run.offsets.end,
                    ..run.clone()
                };
                run.offsets.end = at;
                self.runs.insert(at, rest);
            }
        }
        self.runs
            .range_mut(offsets.start..offsets.end.max(offsets.start))
            .map(|(_, run)| run)
    }

    /// Merges equal neighbours, and moves the start past finished offsets. Due after `skip`, `finish`, `extend` and `split`.
    pub fn settle(&mut self) {
        if self.start < self.log_start {
            self.skip(self.start..self.log_start);
        }
        let mut merged: Vec<(i64, Run)> = Vec::with_capacity(self.runs.len());
        for (first, run) in std::mem::take(&mut self.runs) {
            match merged.last_mut() {
                None if run.state == State::Finished => self.start = run.offsets.end,
                Some((_, last)) if run.continues(last) => last.offsets.end = run.offsets.end,
                _ => merged.push((first, run)),
            }
        }
        self.runs = BTreeMap::from_iter(merged);
    }

    fn overlapping(&self, offsets: &Range<i64>) -> impl Iterator<Item = &Run> {
        let before_end = self.runs.range(..offsets.end).rev().map(|(_, run)| run);
        before_end.take_while(|run| run.offsets.end > offsets.start)
    }

    fn unlock(
        &mut self,
        next: State,
        config: &ShareConfig,
        ends: impl Fn(&Holder, Instant) -> bool,
    ) -> i64 {
        let (version, mut count) = (self.version + 1, 0);
        for run in self.runs.values_mut() {
            if matches!(&run.state, State::Acquired { holder, deadline } if ends(holder, *deadline))
            {
                count += run.len();
                self.exhausted += run.unlock(next.clone(), version, config);
            }
        }
        if count > 0 {
            self.version = version;
            self.settle();
        }
        count
    }
}
