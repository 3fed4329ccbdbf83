//! Transaction timeouts, and the report of flushed markers when no other change carries it.
//!
//! An id has one timer. It is not moved when a deadline becomes later, so a busy producer touches it only about twice a second.

use super::Coordinator;
use crate::io::{Instant, Io};
use crate::task::pace::Pace;
use crate::task::select;
use crate::transactions::rules::{self, Step};
use crate::transactions::slot::{Duty, Slot};
use control_api::transactions::record::TransactionAction;
use process_support::printable::Printable;
use std::collections::BTreeSet;
use std::rc::Rc;

/// Until a timeout that needs a new producer id is tried again.
const PRODUCER_ID_PAUSE_MS: u64 = 200;

impl<I: Io> Coordinator<I> {
    pub(super) async fn run_timers(self: &Rc<Self>) {
        let mut pace = Pace::default();
        loop {
            let earlier = self
                .earlier_timer
                .changed_since(self.earlier_timer.generation());
            let first = self
                .timers
                .borrow()
                .first_key_value()
                .map(|((at, _), slot)| (*at, slot.clone()));
            match first {
                None => earlier.await,
                Some((at, _)) if at > self.io.now() => {
                    select::until(&self.io, at, earlier).await;
                }
                Some((_, slot)) => {
                    self.cancel_timer(&slot);
                    self.fire(&slot);
                    pace.step().await;
                }
            }
        }
    }

    /// To be called whenever the slot's next duty may have become earlier.
    pub(super) fn schedule(&self, slot: &Rc<Slot>) {
        let duty = slot.state.borrow().next_duty();
        if let Some((at, _)) = duty {
            self.set_timer(slot, at);
        }
    }

    /// Aborts the transactions that have been open since before a topic of theirs was deleted or
    /// replaced.
    pub(super) fn time_out_undeleted(&self) {
        let image = self.metadata.image();
        let seen = self.undeletions_seen.replace(image.index);
        let undeleted = image.undeletions.iter().filter(|(_, it)| it.index > seen);
        let mut undeleted = BTreeSet::from_iter(undeleted.map(|(topic, _)| *topic));
        let successions = image.successions.values().filter(|it| it.index > seen);
        undeleted.extend(successions.flat_map(|it| &it.predecessors));
        if undeleted.is_empty() {
            return;
        }
        let loaded = self.loaded.borrow();
        for slot in loaded.values().flat_map(|it| it.active.values()) {
            (slot.state.borrow_mut()).time_out_if_it_writes_to(&undeleted, self.io.now());
            self.schedule(slot);
        }
    }

    pub(super) fn cancel_timer(&self, slot: &Slot) {
        if let Some(at) = slot.timer.take() {
            self.timers.borrow_mut().remove(&(at, slot.id.clone()));
        }
    }

    fn set_timer(&self, slot: &Rc<Slot>, at: Instant) {
        if slot.is_dropped.get() || slot.timer.get().is_some_and(|set| set <= at) {
            return;
        }
        self.cancel_timer(slot);
        slot.timer.set(Some(at));
        let mut timers = self.timers.borrow_mut();
        if timers
            .first_key_value()
            .is_none_or(|((first, _), _)| at < *first)
        {
            self.earlier_timer.notify();
        }
        timers.insert((at, slot.id.clone()), slot.clone());
    }

    fn fire(self: &Rc<Self>, slot: &Rc<Slot>) {
        let duty = slot.state.borrow().next_duty();
        match duty {
            None => {}
            Some((at, _)) if at > self.io.now() => self.set_timer(slot, at),
            Some((_, Duty::TimeOut)) => self.time_out(slot),
            Some((_, Duty::Finish)) => drop(self.propose(slot, TransactionAction::Finish)),
        }
    }

    fn time_out(self: &Rc<Self>, slot: &Rc<Slot>) {
        let step = {
            let state = slot.state.borrow();
            state
                .record
                .as_ref()
                .map(|record| rules::time_out(record, self.unused_id.get()))
        };
        if let Some(Step::Propose(action)) = step {
            if let Some(suppressed) = self.timeout_log.allow(self.io.now()) {
                let transactional_id = Printable(&slot.id);
                tracing::info!(%transactional_id, suppressed, "aborting a transaction that exceeded its transaction.timeout.ms");
            }
            self.propose(slot, action);
            return;
        }
        let (coordinator, slot) = (self.clone(), slot.clone());
        self.io.spawn(async move {
            let pause_ms = match coordinator.fetch_unused_id().await {
                Ok(()) => 0,
                Err(_) => PRODUCER_ID_PAUSE_MS,
            };
            coordinator.set_timer(&slot, coordinator.io.now().after_ms(pause_ms));
        });
    }
}
