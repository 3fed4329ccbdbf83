//! Loads the records of the coordinator shards that this broker has claimed, and drops those that it has lost.

use super::{Coordinator, Loaded};
use crate::coordination::runtime::StateMachine;
use crate::io::Io;
use crate::task::pace::Pace;
use crate::transactions::slot::{Slot, State, idle_ms, millis};
use control_api::calls::LoadTransactions;
use control_api::groups::CoordinatorClaim;
use control_api::image::coordinator_shard;
use control_api::message::ControlError;
use control_api::transactions::config::TransactionConfig;
use control_api::transactions::record::TransactionRecord;
use std::collections::BTreeMap;
use std::rc::Rc;

impl<I: Io> StateMachine for Coordinator<I> {
    const NAME: &'static str = "transactions";

    fn retain(self: &Rc<Self>, owned: &[CoordinatorClaim]) {
        self.read_config();
        self.unload_all_but(owned);
        self.owned_count.set(owned.len());
        self.time_out_undeleted();
    }

    fn is_loaded(&self, claim: CoordinatorClaim) -> bool {
        let loaded = self.loaded.borrow();
        (loaded.get(&claim.shard)).is_some_and(|loaded| loaded.epoch == claim.epoch)
    }

    fn may_load(&self, claim: CoordinatorClaim) -> bool {
        let unsettled = self.unsettled.borrow().get(&claim.shard).copied();
        unsettled.unwrap_or(0) == 0
    }

    async fn load(self: &Rc<Self>, claims: &[CoordinatorClaim]) -> Result<(), ControlError> {
        let loaded = self.load_records(claims).await;
        loaded.inspect_err(|error| self.report_failure("load", error))
    }

    async fn unloaded(&self) {
        self.unloaded
            .changed_since(self.unloaded.generation())
            .await;
    }
}

impl<I: Io> Coordinator<I> {
    fn read_config(&self) {
        let config = self
            .metadata
            .with_image(|image| TransactionConfig::of(image, Some(self.broker)));
        let timeout_seconds = i64::from(config.timeout_ms_max) / 1_000;
        self.metrics().timeout_seconds_max.set(timeout_seconds);
        if self.config.replace(config) != config {
            self.idle_changed.notify();
        }
    }

    async fn load_records(
        self: &Rc<Self>,
        claims: &[CoordinatorClaim],
    ) -> Result<(), ControlError> {
        let mut records: BTreeMap<u32, Vec<TransactionRecord>> = BTreeMap::new();
        let (mut after, mut is_last) = (None, false);
        while !is_last {
            let shards = claims.iter().map(|claim| claim.shard).collect();
            let request = LoadTransactions { shards, after };
            let page = self.peers.call_controller(request).await?;
            after = page.records.last().map(|last| last.id.clone());
            is_last = page.is_last || after.is_none();
            for record in page.records {
                records
                    .entry(coordinator_shard(&record.id))
                    .or_default()
                    .push(record);
            }
        }
        let mut pace = Pace::default();
        for claim in claims {
            let records = records.remove(&claim.shard).unwrap_or_default();
            pace.steps(records.len()).await;
            self.install(*claim, records);
        }
        Ok(())
    }

    fn install(self: &Rc<Self>, claim: CoordinatorClaim, records: Vec<TransactionRecord>) {
        let loaded = Loaded {
            epoch: claim.epoch,
            slots: BTreeMap::new(),
            active: BTreeMap::new(),
        };
        self.loaded.borrow_mut().insert(claim.shard, loaded);
        let (now, wall_clock_ms) = (self.io.now(), self.io.clock().earliest_ms);
        for record in records {
            self.decisions
                .set(self.decisions.get().max(record.by.number));
            let id = record.id.clone();
            let idle_ms = idle_ms(&record, wall_clock_ms, self.config.get().id_expiration_ms);
            let slot = Slot::new(&id, claim, State::loaded(record, now, wall_clock_ms));
            self.keep(&slot);
            self.mark_if_idle(&slot, millis(now) - idle_ms);
            self.schedule(&slot);
            let awaited: Vec<_> = slot.state.borrow().markers.awaited().collect();
            for partition in awaited {
                self.send_markers(&slot, partition, 0);
            }
        }
    }

    fn unload_all_but(&self, owned: &[CoordinatorClaim]) {
        let shards: Vec<u32> = self.loaded.borrow().keys().copied().collect();
        for shard in shards {
            if !owned
                .iter()
                .any(|claim| claim.shard == shard && self.is_loaded(*claim))
            {
                self.unload(shard);
            }
        }
    }

    /// Drops a coordinator shard. It is loaded again if the metadata still assigns it to this broker.
    pub(super) fn unload(&self, shard: u32) {
        let loaded = self.loaded.borrow_mut().remove(&shard);
        for slot in loaded.iter().flat_map(|loaded| loaded.slots.values()) {
            self.forget(slot);
        }
        self.unloaded.notify();
    }

    pub(super) fn keep(&self, slot: &Rc<Slot>) {
        if let Some(loaded) = self.loaded.borrow_mut().get_mut(&slot.claim.shard) {
            loaded.slots.insert(slot.id.clone(), slot.clone());
            loaded.active.insert(slot.id.clone(), slot.clone());
            self.metrics().ids.inc();
        }
    }

    pub(super) fn forget(&self, slot: &Slot) {
        if let Some(loaded) = self.loaded.borrow_mut().get_mut(&slot.claim.shard) {
            loaded.slots.remove(&slot.id);
            loaded.active.remove(&slot.id);
        }
        if let Some(key) = slot.idle.take() {
            self.idle.borrow_mut().remove(key);
        }
        self.metrics().ids.dec();
        self.cancel_timer(slot);
        slot.is_dropped.set(true);
        slot.changed.notify();
    }
}
