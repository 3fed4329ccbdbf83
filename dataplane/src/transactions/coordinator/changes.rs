//! Sends changes to the controllers in batches, repeats each until its result is definite, and confirms claims.

use super::{Coordinator, UNKNOWN_OUTCOME, producer_of};
use crate::io::{Instant, Io};
use crate::task::select;
use crate::transactions::confirmation::{Confirmation, Confirmed};
use crate::transactions::rules::LIMIT_REACHED;
use crate::transactions::slot::{Outcome, Pending, Slot, millis};
use control_api::calls::{Call, ChangeTransactions, ClaimCoordinators, Results};
use control_api::groups::Authority;
use control_api::message::ControlError;
use control_api::transactions::packing::{UNKNOWN_ID, UNPACKED};
use control_api::transactions::record::{
    Ending, PARTITION_BYTES, TransactionAction, TransactionChange,
};
use std::rc::Rc;
use wire::ErrorCode;

/// A single change may be larger.
const REQUEST_BYTES_MAX: usize = 256 * 1024;
const CHANGE_BYTES: usize = 128;

/// A change that was sent and has no definite result.
struct Sent {
    slot: Rc<Slot>,
    change: TransactionChange,
}

impl<I: Io> Coordinator<I> {
    /// The slot must be current and have no change in flight.
    pub(super) fn propose(self: &Rc<Self>, slot: &Rc<Slot>, action: TransactionAction) -> Outcome {
        let mut state = slot.state.borrow_mut();
        assert!(state.pending.is_none(), "an id has one change in flight");
        if state.record.is_none() {
            self.keep(slot);
        }
        self.mark_active(slot);
        if producer_of(&action).map(|producer| producer.id) == self.unused_id.get() {
            self.unused_id.set(None);
        }
        let outcome = Outcome::default();
        let action = state.for_controllers(action, self.io.now());
        let change = TransactionChange {
            id: slot.id.to_string(),
            by: self.next_authority(slot),
            now_ms: self.io.clock().latest_ms,
            finished_through: state.newly_finished(),
            action,
        };
        state.pending = Some(Pending {
            change,
            is_sent: false,
            outcome: outcome.clone(),
        });
        drop(state);
        if self.changes.push(slot.clone()) {
            self.spawn_change_sender();
        }
        outcome
    }

    /// Succeeds if no other coordinator had claimed the slot's coordinator shard when this was called.
    pub(super) async fn confirm(
        self: &Rc<Self>,
        slot: &Slot,
        deadline: Instant,
    ) -> Result<(), ErrorCode> {
        let _held = self.hold(slot)?;
        let confirmed = Rc::new(Confirmed::default());
        let done = confirmed.done.changed_since(confirmed.done.generation());
        if self
            .confirmations
            .push(Confirmation(slot.claim, Rc::downgrade(&confirmed)))
        {
            self.io.spawn(self.clone().send_confirmations());
        }
        select::until(&self.io, deadline, done).await;
        confirmed.result.get().unwrap_or(Err(UNKNOWN_OUTCOME))
    }

    /// Repeating a claim changes nothing, and fails if a later one exists.
    async fn send_confirmations(self: Rc<Self>) {
        while let Some(waiting) = self.confirmations.take(usize::MAX, |_| 0) {
            let mut claims: Vec<_> = waiting.iter().map(|one| one.0).collect();
            claims.sort_unstable_by_key(|claim| (claim.shard, claim.epoch));
            claims.dedup();
            let request = ClaimCoordinators(claims.clone());
            let results = self.ask("confirm", request).await;
            for Confirmation(claim, confirmed) in waiting {
                let mut results = claims.iter().zip(results.iter().flatten());
                let result = match results.find(|(asked, _)| **asked == claim) {
                    Some((_, Ok(()))) => Ok(()),
                    Some((_, Err(_))) => Err(ErrorCode::NotCoordinator),
                    None => Err(UNKNOWN_OUTCOME),
                };
                if let Some(confirmed) = confirmed.upgrade() {
                    confirmed.result.set(Some(result));
                    confirmed.done.notify();
                }
            }
        }
    }

    fn spawn_change_sender(self: &Rc<Self>) {
        self.io.spawn(self.clone().send_changes());
    }

    async fn send_changes(self: Rc<Self>) {
        while let Some(slots) = self.changes.take(REQUEST_BYTES_MAX, |slot| bytes_of(slot)) {
            if self.changes.needs_sender() {
                self.spawn_change_sender();
            }
            let mut batch: Vec<Sent> = slots
                .into_iter()
                .filter_map(|slot| self.mark_sent(slot))
                .collect();
            let mut failures = 0;
            while !batch.is_empty() {
                let changes = batch.iter().map(|sent| sent.change.clone()).collect();
                let request = ChangeTransactions(changes);
                if let Some(results) = self.ask("change", request).await {
                    let results = batch.into_iter().zip(results);
                    batch = results
                        .filter_map(|(sent, result)| self.settle(sent, result))
                        .collect();
                }
                if !batch.is_empty() {
                    self.back_off(failures).await;
                    failures = failures.saturating_add(1);
                }
            }
        }
    }

    /// One result per item, or `None` if the outcome is unknown.
    async fn ask(&self, operation: &str, call: impl Call<Reply = Results>) -> Option<Results> {
        let results = self.peers.call_controller(call).await;
        results
            .inspect_err(|error| self.report_failure(operation, error))
            .ok()
    }

    fn mark_sent(&self, slot: Rc<Slot>) -> Option<Sent> {
        let change = {
            let mut state = slot.state.borrow_mut();
            let pending = state.pending.as_mut().filter(|_| !slot.is_dropped.get())?;
            pending.is_sent = true;
            pending.change.clone()
        };
        *self
            .unsettled
            .borrow_mut()
            .entry(slot.claim.shard)
            .or_default() += 1;
        Some(Sent { slot, change })
    }

    /// Returns the change if it must be sent again.
    fn settle(self: &Rc<Self>, sent: Sent, result: Result<(), ControlError>) -> Option<Sent> {
        let slot = sent.slot.clone();
        let is_known = slot.state.borrow().record.is_some();
        let result = match result {
            // A repeated Expire is refused once a later one has passed it. The id is gone either way.
            Err(ControlError::FencedCommit) if sent.change.action == TransactionAction::Expire => {
                Ok(())
            }
            result => result,
        };
        if let Err(error) = &result
            && !matches!(*error, UNPACKED | UNKNOWN_ID)
        {
            self.report_failure("change", error);
        }
        match result {
            Err(
                ControlError::Unavailable
                | ControlError::NotLeader { .. }
                | ControlError::UnsupportedVersion,
            ) => return Some(sent),
            _ if slot.is_dropped.get() => {}
            Err(UNPACKED) if !is_known => self.load_unpacked(slot.clone()),
            // An earlier copy has unpacked the id.
            Ok(()) if !is_known && sent.change.action == TransactionAction::Finish => {
                self.load_unpacked(slot.clone());
            }
            Err(UNKNOWN_ID) if !is_known => {
                self.complete(&slot, Err(ErrorCode::InvalidProducerIdMapping));
            }
            Ok(()) => self.apply(&slot, &sent.change),
            // This is definite: the controllers also refuse delayed copies of a change that hit a limit.
            Err(ControlError::LimitReached(_)) => {
                self.count_refusal("limit");
                self.complete(&slot, Err(LIMIT_REACHED));
            }
            Err(ControlError::InvalidRequest(_)) if !is_known => {
                self.complete(&slot, Err(ErrorCode::InvalidRequest))
            }
            // The expiration or the refusal of another id can overtake a new id's Init and fence it.
            Err(_) if !is_known => self.complete(&slot, Err(ErrorCode::CoordinatorNotAvailable)),
            Err(_) => self.unload(slot.claim.shard),
        }
        if let Some(count) = self.unsettled.borrow_mut().get_mut(&slot.claim.shard) {
            *count -= 1;
        }
        None
    }

    fn apply(self: &Rc<Self>, slot: &Rc<Slot>, change: &TransactionChange) {
        let (partitions, number) = {
            let mut state = slot.state.borrow_mut();
            let partitions = state.apply(change, self.io.now());
            (
                partitions,
                state.record.as_ref().map_or(0, |record| record.number),
            )
        };
        if let Some(ending) = change.action.ending() {
            let metrics = self.metrics();
            match ending {
                Ending::Committed => metrics.committed.inc(),
                Ending::Aborted => metrics.aborted.inc(),
                Ending::TimedOut => metrics.timed_out.inc(),
                Ending::Fenced => metrics.fenced.inc(),
            }
        }
        self.complete(slot, Ok(number));
        for partition in partitions {
            self.send_markers(slot, partition, 0);
        }
    }

    pub(super) fn complete(&self, slot: &Rc<Slot>, result: Result<i32, ErrorCode>) {
        let pending = slot.state.borrow_mut().pending.take();
        if let Some(pending) = pending {
            pending.outcome.set(Some(result));
        }
        if slot.state.borrow().record.is_none() {
            self.forget(slot);
        }
        if self.mark_if_idle(slot, millis(self.io.now())) {
            self.newly_idle.set(self.newly_idle.get() + 1);
        }
        self.schedule(slot);
        slot.changed.notify();
    }

    fn next_authority(&self, slot: &Slot) -> Authority {
        self.decisions.set(self.decisions.get() + 1);
        Authority {
            epoch: slot.claim.epoch,
            number: self.decisions.get(),
        }
    }
}

fn bytes_of(slot: &Slot) -> usize {
    let state = slot.state.borrow();
    let partitions = match state.pending.as_ref().map(|one| &one.change.action) {
        Some(TransactionAction::Add(partitions)) => partitions.len(),
        Some(TransactionAction::Conclude(conclusion)) => conclusion.opened.len(),
        Some(_) | None => 0,
    };
    CHANGE_BYTES + slot.id.len() + partitions * PARTITION_BYTES
}
