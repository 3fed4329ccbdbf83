//! The replicas that a reassignment is adding to a partition, as its leader knows them. They do not make it under-replicated (KIP-352).

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use control_api::ids::{BrokerId, PartitionEpoch};

use crate::io::Io;
use crate::partition::leader::role::LeaderRole;
use crate::partition::leader::watermark::Watermark;
use crate::partition::leadership::{Followers, Leadership};

#[derive(Clone, Default)]
pub(crate) struct AddingState {
    brokers: RefCell<Vec<BrokerId>>,
    /// The partition epoch for which the controllers have confirmed them.
    confirmed: Cell<Option<PartitionEpoch>>,
}

pub struct AddingReplicas<'a, I: Io> {
    pub(crate) leadership: &'a Rc<Leadership>,
    pub(crate) state: &'a AddingState,
    pub(crate) leader: LeaderRole<'a, I>,
}

impl<I: Io> AddingReplicas<'_, I> {
    pub fn adding_replica_count(&self) -> usize {
        match self.leadership.is_alone() {
            true => 0,
            false => self.state.brokers.borrow().len(),
        }
    }

    /// The partition epoch, if a follower is outside the ISR and the controllers have not said yet whether it is being added.
    pub fn epoch_with_unknown_adding_replicas(&self) -> Option<PartitionEpoch> {
        let (_, epoch) = self.leader.led_since()?;
        let is_incomplete = |known: &Watermark| known.followers().iter().any(|it| !it.in_sync);
        let is_unknown = self.state.confirmed.get() != Some(epoch);
        (is_unknown && self.leader.with_followers(is_incomplete)?).then_some(epoch)
    }

    /// Ignored if the partition has changed since `epoch`.
    pub fn set_adding_replicas(&self, epoch: PartitionEpoch, brokers: Vec<BrokerId>) {
        if self.leader.led_since().is_some_and(|(_, now)| now == epoch) {
            self.state.brokers.replace(brokers);
            self.state.confirmed.set(Some(epoch));
            self.leadership.tell_shard();
        }
    }

    /// Estimates the adding replicas until the controllers confirm them. Call it before the leader takes `next`.
    pub(crate) fn estimate_adding_replicas(&self, next: &Followers) {
        let mut adding = self.state.brokers.borrow_mut();
        let is_complete = next.brokers.iter().all(|id| next.in_sync.contains(id));
        if is_complete || !self.leadership.leads() {
            self.state.confirmed.set(None);
            return adding.clear();
        }
        // Only a reassignment gives a partition another replica.
        let is_adding = |id: &BrokerId| adding.contains(id) || !self.leader.has_follower(*id);
        let estimate = next.brokers.iter().copied().filter(is_adding).collect();
        *adding = estimate;
    }
}
