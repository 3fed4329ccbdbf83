//! Removes idle ids after `transactional.id.expiration.ms`. Those beyond the budget leave the memory
//! earlier: the controllers pack them.

use super::Coordinator;
use crate::io::{Instant, Io};
use crate::task::pace::Pace;
use crate::task::select;
use crate::transactions::slot::{Outcome, Slot, millis};
use control_api::image::COORDINATOR_SHARDS;
use control_api::transactions::packing;
use control_api::transactions::record::TransactionAction;
use std::rc::Rc;

/// Removals share a queue with producers' changes, so a backlog is removed in rounds of this size.
const BACKLOG_PER_ROUND: usize = 256;
/// Packing loses nothing, so fewer ids need the full records that the controllers have too.
const BUDGET_PER_UNPACKED_BYTE: usize = 4;

impl<I: Io> Coordinator<I> {
    pub(super) async fn remove_idle_ids(self: &Rc<Self>) {
        let mut pace = Pace::default();
        loop {
            let seen = self.idle_changed.generation();
            let mut last = None;
            for _ in 0..BACKLOG_PER_ROUND + self.newly_idle.take() {
                let Some(slot) = self.next_expired().or_else(|| self.next_evicted()) else {
                    break;
                };
                last = Some((self.remove(&slot), slot));
                pace.step().await;
            }
            if let Some((outcome, slot)) = last {
                while outcome.get().is_none() && !slot.is_dropped.get() {
                    slot.changed.changed_since(slot.changed.generation()).await;
                }
                continue;
            }
            let changed = self.idle_changed.changed_since(seen);
            match self.next_expiration().map(|(at, _)| at) {
                Some(at) => drop(select::until(&self.io, at, changed).await),
                None => changed.await,
            }
        }
    }

    /// Lists a slot without a change in flight as idle, if it has no transaction either.
    pub(super) fn mark_if_idle(&self, slot: &Rc<Slot>, since_ms: i64) -> bool {
        let mut state = slot.state.borrow_mut();
        let Some(record) = state.idle_record() else {
            return false;
        };
        let key = self
            .idle
            .borrow_mut()
            .insert(record, since_ms, slot.clone());
        slot.idle.set(Some(key));
        state.markers.shrink();
        if let Some(loaded) = self.loaded.borrow_mut().get_mut(&slot.claim.shard) {
            loaded.active.remove(&slot.id);
        }
        self.cancel_timer(slot);
        self.idle_changed.notify();
        true
    }

    pub(super) fn mark_active(&self, slot: &Rc<Slot>) {
        let Some(key) = slot.idle.take() else {
            return;
        };
        self.idle.borrow_mut().remove(key);
        if let Some(loaded) = self.loaded.borrow_mut().get_mut(&slot.claim.shard) {
            loaded.active.insert(slot.id.clone(), slot.clone());
        }
    }

    fn next_expiration(&self) -> Option<(Instant, Rc<Slot>)> {
        let idle = self.idle.borrow();
        let (since_ms, slot) = idle.oldest()?;
        let at_ms = (since_ms + self.config.get().id_expiration_ms).max(0);
        Some((Instant(0).after_ms(at_ms as u64), slot.clone()))
    }

    fn next_expired(&self) -> Option<Rc<Slot>> {
        let now = self.io.now();
        let (_, slot) = self.next_expiration().filter(|(at, _)| *at <= now)?;
        Some(slot)
    }

    fn next_evicted(&self) -> Option<Rc<Slot>> {
        let idle = self.idle.borrow();
        let configured = self.config.get().idle_bytes_max / BUDGET_PER_UNPACKED_BYTE;
        let share = configured * self.owned_count.get() / COORDINATOR_SHARDS as usize;
        if idle.evictable_bytes() <= share.min(self.memory_budget) {
            return None;
        }
        // A request that has just unpacked an id must get its turn.
        (idle.victim(millis(self.io.now()), |slot| slot.held.get() > 0)).cloned()
    }

    fn remove(self: &Rc<Self>, slot: &Rc<Slot>) -> Outcome {
        let now = self.io.now();
        let key = slot.idle.get().expect("only idle ids are removed");
        let idle_ms = millis(now) - key.since_ms();
        let outcome = self.propose(slot, TransactionAction::Expire);
        if idle_ms >= self.config.get().id_expiration_ms {
            self.metrics().expired.inc();
        } else {
            let mut state = slot.state.borrow_mut();
            let pending = state.pending.as_mut().expect("it was just proposed");
            assert!(!pending.is_sent);
            packing::pack(&mut pending.change);
        }
        outcome
    }
}
