//! The replicas that a reassignment is adding to a partition, as its leader knows them. They do not make it under-replicated (KIP-352).

use control_api::ids::{BrokerId, PartitionEpoch};

use super::watermark::Watermark;
use super::{Followers, Partition};
use crate::io::Io;

impl<I: Io> Partition<I> {
    pub fn adding_replica_count(&self) -> usize {
        match self.leadership.is_alone() {
            true => 0,
            false => self.leadership.adding.borrow().len(),
        }
    }

    /// The partition epoch, if a follower is outside the ISR and the controllers have not said yet whether it is being added.
    pub fn epoch_with_unknown_adding_replicas(&self) -> Option<PartitionEpoch> {
        let (_, epoch) = self.led_since()?;
        let is_incomplete = |known: &Watermark| known.followers().iter().any(|it| !it.in_sync);
        let is_unknown = self.leadership.adding_confirmed.get() != Some(epoch);
        (is_unknown && self.with_followers(is_incomplete)?).then_some(epoch)
    }

    /// Ignored if the partition has changed since `epoch`.
    pub fn set_adding_replicas(&self, epoch: PartitionEpoch, brokers: Vec<BrokerId>) {
        if self.led_since().is_some_and(|(_, now)| now == epoch) {
            self.leadership.adding.replace(brokers);
            self.leadership.adding_confirmed.set(Some(epoch));
            self.leadership.tell_shard();
        }
    }

    /// Estimates the adding replicas until the controllers confirm them. Call it before the leader takes `next`.
    pub(super) fn estimate_adding_replicas(&self, next: &Followers) {
        let mut adding = self.leadership.adding.borrow_mut();
        let is_complete = next.brokers.iter().all(|id| next.in_sync.contains(id));
        if is_complete || !self.leadership.leads() {
            self.leadership.adding_confirmed.set(None);
            return adding.clear();
        }
        // Only a reassignment gives a partition another replica.
        let is_adding = |id: &BrokerId| adding.contains(id) || !self.has_follower(*id);
        let estimate = next.brokers.iter().copied().filter(is_adding).collect();
        *adding = estimate;
    }
}
