//! Puts the preferred leaders into the racks of `balancer.leader.racks`. This only reorders replicas.
//!
//! All replicas in those racks come first, so that an election also stays there if it can.

use super::even::Load;
use super::plan::{BrokerIndex, Movable, PartitionIndex, Plan};
use control_api::balancing::MoveReason;

impl Plan<'_> {
    /// Reorders up to `count_max` partitions that have no other move, and returns whether there were any.
    pub(super) fn prefer_leader_racks(&mut self, count_max: usize) -> bool {
        let misordered = (0..self.partitions.len()).filter(|&index| {
            let partition = &self.partitions[index];
            partition.movable == Movable::All
                && partition.reason.is_none()
                && self.is_misordered(index)
        });
        let misordered = Vec::from_iter(misordered.take(count_max));
        for &index in &misordered {
            self.partitions[index].reason = Some(MoveReason::Leaders);
        }
        self.order_changed_partitions();
        !misordered.is_empty()
    }

    /// Keeps the moves of other goals from taking a leader out of the racks.
    pub(super) fn order_changed_partitions(&mut self) {
        for index in 0..self.partitions.len() {
            let partition = &self.partitions[index];
            if partition.reason.is_some() && !partition.is_pinned && self.is_misordered(index) {
                let mut replicas = partition.replicas.clone();
                replicas.sort_by_key(|&it| !self.should_lead(it));
                self.partitions[index].replicas = replicas;
            }
        }
    }

    /// The brokers among which a load is evened out.
    pub(super) fn sharing(&self, load: Load) -> Vec<BrokerIndex> {
        let brokers = 0..self.brokers.len();
        let leading = Vec::from_iter(brokers.clone().filter(|&it| self.should_lead(it)));
        if load == Load::Leaders && !leading.is_empty() {
            return leading;
        }
        brokers.filter(|&it| self.is_open(it)).collect()
    }

    /// As [`Plan::replaced_position`], but a partition keeps a replica in the racks.
    pub(super) fn evening_position(
        &self,
        index: PartitionIndex,
        from: BrokerIndex,
        to: BrokerIndex,
    ) -> Option<usize> {
        let mut others = (self.partitions[index].replicas.iter()).filter(|&&it| it != from);
        let is_last = self.should_lead(from) && !others.any(|&it| self.should_lead(it));
        let position = self.replaced_position(index, from, to);
        position.filter(|_| !is_last || self.should_lead(to))
    }

    /// Why some leaders are not in the racks.
    pub(super) fn leader_racks_note(&self, racks: &[&str]) -> Option<String> {
        let has_broker = |rack: &str| self.brokers.iter().any(|it| it.rack == Some(rack));
        if let Some(rack) = racks.iter().find(|it| !has_broker(it)) {
            return Some(format!("no broker is in the leader rack {rack:?}"));
        }
        let is_inside = |&broker: &BrokerIndex| self.brokers[broker].is_in_leader_rack;
        let partitions = self.partitions.iter();
        let outside = partitions.filter(|it| !it.replicas.iter().any(is_inside));
        let count = if racks.is_empty() { 0 } else { outside.count() };
        (count > 0).then(|| format!("partitions without a replica in a leader rack: {count}"))
    }

    fn should_lead(&self, broker: BrokerIndex) -> bool {
        self.brokers[broker].is_in_leader_rack && self.is_open(broker)
    }

    /// Whether a replica that should lead comes after one in another rack.
    fn is_misordered(&self, index: PartitionIndex) -> bool {
        let replicas = self.partitions[index].replicas.iter();
        let mut rest = replicas.skip_while(|&&it| self.brokers[it].is_in_leader_rack);
        rest.any(|&it| self.should_lead(it))
    }
}
