//! Loads the records of the coordinator shards that this broker has claimed, and drops those that it has lost.
//!
//! The group coordinator makes the claims (`groups/claims.rs`) and never waits for anything here.

use super::{Coordinator, Loaded};
use crate::groups::claims;
use crate::io::Io;
use crate::task::pace::Pace;
use crate::task::select;
use crate::transactions::slot::{Slot, State, idle_ms, millis};
use control_api::calls::LoadTransactions;
use control_api::groups::CoordinatorClaim;
use control_api::image::coordinator_shard;
use control_api::message::ControlError;
use control_api::transactions::config::TransactionConfig;
use control_api::transactions::record::TransactionRecord;
use std::collections::BTreeMap;
use std::rc::Rc;

/// How often a coordinator shard that is owned but cannot be loaded yet is checked.
const CLAIM_POLL_MS: u64 = 20;
/// After a failed load, or a change that the controllers fenced.
const RELOAD_PAUSE_MS: u64 = 250;

impl<I: Io> Coordinator<I> {
    pub(super) async fn follow_metadata(self: &Rc<Self>) {
        let shard = &self.shard;
        loop {
            let seen = shard.changed.generation();
            self.read_config();
            let mut wanted = self.owned();
            self.unload_all_but(&wanted);
            self.owned_count.set(wanted.len());
            wanted.retain(|claim| !self.is_loaded(*claim));
            let pause_ms = if wanted.is_empty() {
                let unloaded = self.unloaded.changed_since(self.unloaded.generation());
                if select::first(shard.changed.changed_since(seen), unloaded).await {
                    continue;
                }
                RELOAD_PAUSE_MS
            } else {
                wanted.retain(|claim| self.may_load(*claim));
                match self.load(&wanted).await {
                    Ok(()) => CLAIM_POLL_MS,
                    Err(error) => {
                        self.report_failure("load", &error);
                        RELOAD_PAUSE_MS
                    }
                }
            };
            shard
                .io
                .sleep_until(shard.io.now().after_ms(pause_ms))
                .await;
        }
    }

    fn read_config(&self) {
        let shard = &self.shard;
        let config = shard.with_image(|image| TransactionConfig::of(image, Some(shard.broker)));
        let timeout_seconds = i64::from(config.timeout_ms_max) / 1_000;
        self.metrics().timeout_seconds_max.set(timeout_seconds);
        if self.config.replace(config) != config {
            self.idle_changed.notify();
        }
    }

    /// The claim fences earlier coordinators. This coordinator's own changes must have settled, or one could follow the read.
    fn may_load(&self, claim: CoordinatorClaim) -> bool {
        let unsettled = self.unsettled.borrow().get(&claim.shard).copied();
        claims::is_claimed(&self.groups, claim) && unsettled.unwrap_or(0) == 0
    }

    async fn load(self: &Rc<Self>, claims: &[CoordinatorClaim]) -> Result<(), ControlError> {
        let mut records: BTreeMap<u32, Vec<TransactionRecord>> = BTreeMap::new();
        let (mut after, mut is_last) = (None, claims.is_empty());
        while !is_last {
            let shards = claims.iter().map(|claim| claim.shard).collect();
            let request = LoadTransactions { shards, after };
            let page = self.shard.peers.call_controller(request).await?;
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
        let (now, wall_clock_ms) = (self.shard.io.now(), self.shard.io.wall_clock_ms());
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
