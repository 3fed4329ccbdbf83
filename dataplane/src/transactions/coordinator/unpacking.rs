//! Gets back the ids that the controllers keep packed ([`packing`]).
//!
//! An id that is not in memory may be packed or unknown. An `Init` finds out as it is applied, and
//! other requests with a read. A change that has unpacked an id stays in flight until the record is
//! loaded.

use super::{Coordinator, UNKNOWN_OUTCOME, WAS_PACKED};
use crate::io::{Instant, Io};
use crate::transactions::lookup::Lookup;
use crate::transactions::slot::{Slot, State};
use control_api::transactions::packing;
use control_api::transactions::record::{TransactionAction, TransactionRecord};
use std::cell::Cell;
use std::rc::{Rc, Weak};
use wire::ErrorCode;

impl<I: Io> Coordinator<I> {
    /// The slot with its record.
    pub(super) async fn unpacked_slot(
        self: &Rc<Self>,
        id: &str,
        deadline: Instant,
    ) -> Result<Rc<Slot>, ErrorCode> {
        let mut is_stored = false;
        loop {
            let slot = self.slot(id)?;
            if slot.state.borrow().record.is_some() {
                return Ok(slot);
            }
            if slot.state.borrow().pending.is_some() {
                self.wait(&slot, deadline, UNKNOWN_OUTCOME).await?;
                continue;
            }
            if !std::mem::replace(&mut is_stored, true) {
                self.look_up(&slot, deadline).await?;
                continue;
            }
            let outcome = self.propose(&slot, TransactionAction::Finish);
            match self.outcome(&slot, &outcome, deadline).await {
                Err(WAS_PACKED) if slot.state.borrow().record.is_some() => {}
                result => return Err(result.err().unwrap_or(UNKNOWN_OUTCOME)),
            }
        }
    }

    /// The record of an id that is not in memory. This writes nothing.
    pub(super) async fn look_up(
        self: &Rc<Self>,
        slot: &Rc<Slot>,
        deadline: Instant,
    ) -> Result<TransactionRecord, ErrorCode> {
        drop(self.hold(slot)?);
        let lookup = Rc::new(Lookup {
            slot: slot.clone(),
            result: Cell::new(None),
        });
        if self.lookups.push(Rc::downgrade(&lookup)) {
            self.io.spawn(self.clone().send_lookups());
        }
        loop {
            self.wait(slot, deadline, UNKNOWN_OUTCOME).await?;
            if let Some(result) = lookup.result.take() {
                return result;
            }
        }
    }

    async fn send_lookups(self: Rc<Self>) {
        while let Some(lookups) = self.lookups.take(1, |_| 1) {
            if self.lookups.needs_sender() {
                self.io.spawn(self.clone().send_lookups());
            }
            for lookup in lookups.iter().filter_map(Weak::upgrade) {
                let call = packing::load_one(&lookup.slot.id);
                let result = match self.peers.call_controller(call).await {
                    Ok(mut page) => (page.records.pop()).ok_or(ErrorCode::InvalidProducerIdMapping),
                    Err(error) => {
                        self.report_failure("load", &error);
                        Err(UNKNOWN_OUTCOME)
                    }
                };
                lookup.result.set(Some(result));
                lookup.slot.changed.notify();
            }
        }
    }

    pub(super) fn load_unpacked(self: &Rc<Self>, slot: Rc<Slot>) {
        if self.unpacked.push(slot) {
            self.io.spawn(self.clone().load_records_of_unpacked());
        }
    }

    async fn load_records_of_unpacked(self: Rc<Self>) {
        while let Some(slots) = self.unpacked.take(1, |_| 1) {
            if self.unpacked.needs_sender() {
                self.io.spawn(self.clone().load_records_of_unpacked());
            }
            for slot in slots {
                self.load_record(&slot).await;
            }
        }
    }

    async fn load_record(&self, slot: &Rc<Slot>) {
        let mut failures = 0;
        while !slot.is_dropped.get() {
            let call = packing::load_one(&slot.id);
            match self.peers.call_controller(call).await {
                Ok(_) if slot.is_dropped.get() => {}
                Ok(mut page) => return self.adopt(slot, page.records.pop()),
                Err(error) => {
                    self.report_failure("load", &error);
                    self.back_off(failures).await;
                    failures = failures.saturating_add(1);
                }
            }
        }
    }

    fn adopt(&self, slot: &Rc<Slot>, record: Option<TransactionRecord>) {
        let mut state = slot.state.borrow_mut();
        let by = state.pending.as_ref().map(|pending| pending.change.by);
        // Any other record is from a later coordinator.
        let Some(record) = record.filter(|record| Some(record.by) == by) else {
            drop(state);
            return self.unload(slot.claim.shard);
        };
        let pending = state.pending.take();
        *state = State::loaded(record, self.io.now(), self.io.clock().earliest_ms);
        state.pending = pending;
        drop(state);
        self.complete(slot, Err(WAS_PACKED));
    }
}
