//! The target replicas of some partitions, and the goals that concern one replica at a time.

use super::headroom::Need;
use control_api::balancing::{MoveReason, Obstacle};
use control_api::ids::BrokerId;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Idle partitions below this size are evened out by their number.
const HEAVY_BYTES_MIN: u64 = 1 << 20;

/// Indexes into the brokers, partitions and topics of a [`Plan`].
pub(super) type BrokerIndex = usize;
pub(super) type PartitionIndex = usize;
pub(super) type TopicIndex = usize;

/// What the planner may do with a broker, from the most to the least suitable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    Open,
    /// Keeps its replicas. [`Plan::place`] gives it one if no open broker can take it, and [`Plan::replace`] may wait for it.
    LastResort,
    /// Keeps its replicas and gets none.
    Closed,
    /// Loses its replicas. This holds for every broker that is not listed.
    Leaving,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Disk {
    pub(super) capacity: u64,
    /// Used bytes once everything has arrived and before anything is deleted.
    pub(super) peak: u64,
    /// Used bytes after all moves.
    pub(super) settled: u64,
}

impl Disk {
    pub(super) fn is_within(self, bytes: u64, percent: u64) -> bool {
        u128::from(bytes) * 100 <= u128::from(self.capacity) * u128::from(percent)
    }
}

#[derive(Clone, Debug)]
pub struct Broker<'a> {
    pub id: BrokerId,
    pub rack: Option<&'a str>,
    pub access: Access,
    /// Its replicas of partitions outside the plan. They break ties.
    pub other_replicas: usize,
    /// Its share of the load is proportional to this.
    pub(super) weight: usize,
    /// How many more replicas may be copied to it now.
    pub(super) slots: usize,
    /// `None` if it is unknown, and then the broker has no room.
    pub(super) disk: Option<Disk>,
    /// A move to it has failed recently, so it gets no new copy.
    pub(super) is_avoided: bool,
    pub(super) is_in_leader_rack: bool,
}

impl<'a> Broker<'a> {
    /// A broker without limits.
    pub fn new(id: BrokerId, rack: Option<&'a str>, access: Access) -> Self {
        let disk = Disk {
            capacity: u64::MAX,
            peak: 0,
            settled: 0,
        };
        Broker {
            id,
            rack,
            access,
            other_replicas: 0,
            weight: 1,
            slots: usize::MAX,
            disk: Some(disk),
            is_avoided: false,
            is_in_leader_rack: false,
        }
    }
}

/// Which replicas of a partition an optional goal may move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Movable {
    All,
    /// The only one that is behind or unhealthy, and only to relieve its disk.
    Only(BrokerId),
    /// Any, but only into a rack that the partition lacks.
    ToOtherRack,
    Nothing,
}

pub(super) struct Partition {
    pub(super) topic: TopicIndex,
    /// The target. The first replica is the preferred leader.
    pub(super) replicas: Vec<BrokerIndex>,
    /// The brokers that need no new copy.
    pub(super) holders: Vec<BrokerIndex>,
    pub(super) bytes: u64,
    pub(super) movable: Movable,
    /// The first goal that changed it.
    pub(super) reason: Option<MoveReason>,
    /// 0 unless it is busy.
    pub(super) bytes_per_second: u64,
    pub(super) peak_bytes: u64,
    /// Its topic is manual or new. Only its bytes and traffic affect where others go.
    pub(super) is_pinned: bool,
}

impl Partition {
    pub(super) fn is_heavy(&self) -> bool {
        self.bytes >= HEAVY_BYTES_MIN || self.bytes_per_second > 0
    }
}

#[derive(Debug, PartialEq, Eq)]
pub struct TooFewBrokers;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Replacement {
    Planned,
    /// A later round can plan it.
    Waiting,
    Blocked(Obstacle),
}

pub struct Plan<'a> {
    pub(super) brokers: Vec<Broker<'a>>,
    pub(super) partitions: Vec<Partition>,
    pub(super) topics: Vec<Range<PartitionIndex>>,
    /// The partitions whose target has a replica on each broker.
    pub(super) assigned: Vec<BTreeSet<PartitionIndex>>,
    /// Their bytes.
    assigned_bytes: Vec<u128>,
    /// The standard error of the partitions' rates, as a share of them.
    pub(super) traffic_error: f64,
    /// The brokers with much more than their share of the load. Counts move nothing to them.
    pub(super) loaded: Vec<BrokerId>,
    indexes: BTreeMap<BrokerId, BrokerIndex>,
    /// For each broker, the first broker of its rack.
    racks: Vec<BrokerIndex>,
    disk_max_percent: u64,
}

impl<'a> Plan<'a> {
    /// A plan for one topic that leaves every replica where it is.
    pub fn new(brokers: Vec<Broker<'a>>, partitions: &[Vec<BrokerId>]) -> Self {
        let mut plan = Plan::without_partitions(brokers, 100);
        plan.add_topic();
        for replicas in partitions {
            plan.add_partition(replicas, replicas, 0, Movable::All);
        }
        plan
    }

    pub(super) fn without_partitions(brokers: Vec<Broker<'a>>, disk_max_percent: u64) -> Self {
        let mut plan = Plan {
            brokers: Vec::new(),
            partitions: Vec::new(),
            topics: Vec::new(),
            assigned: Vec::new(),
            assigned_bytes: Vec::new(),
            traffic_error: 0.0,
            loaded: Vec::new(),
            indexes: BTreeMap::new(),
            racks: Vec::new(),
            disk_max_percent,
        };
        for broker in brokers {
            plan.add_broker(broker);
        }
        plan
    }

    fn add_broker(&mut self, broker: Broker<'a>) -> BrokerIndex {
        let index = self.brokers.len();
        let first_of_rack = self.brokers.iter().position(|it| it.rack == broker.rack);
        self.racks.push(first_of_rack.unwrap_or(index));
        self.indexes.insert(broker.id, index);
        self.brokers.push(broker);
        self.assigned.push(BTreeSet::new());
        self.assigned_bytes.push(0);
        index
    }

    pub(super) fn add_topic(&mut self) {
        let next = self.partitions.len();
        self.topics.push(next..next);
    }

    /// Adds it to the latest topic.
    pub(super) fn add_partition(
        &mut self,
        target: &[BrokerId],
        holders: &[BrokerId],
        bytes: u64,
        movable: Movable,
    ) {
        let mut index_of = |id: &BrokerId| match self.indexes.get(id) {
            Some(index) => *index,
            None => self.add_broker(Broker::new(*id, None, Access::Leaving)),
        };
        let partition = Partition {
            replicas: target.iter().map(&mut index_of).collect(),
            holders: holders.iter().map(&mut index_of).collect(),
            topic: self.topics.len() - 1,
            bytes,
            movable,
            reason: None,
            bytes_per_second: 0,
            peak_bytes: 0,
            is_pinned: false,
        };
        for &broker in &partition.replicas {
            self.assigned[broker].insert(self.partitions.len());
            self.assigned_bytes[broker] += u128::from(bytes);
        }
        self.topics[partition.topic].end += 1;
        self.partitions.push(partition);
    }

    pub fn target(&self, partition: PartitionIndex) -> Vec<BrokerId> {
        let replicas = self.partitions[partition].replicas.iter();
        replicas.map(|&broker| self.brokers[broker].id).collect()
    }

    /// Meets the first goal for one partition at once. A new replica takes the position of the one that it replaces.
    pub fn place(&mut self, partition: PartitionIndex, factor: usize) -> Result<(), TooFewBrokers> {
        while self.partitions[partition].replicas.len() > factor
            && let Some(position) = self.least_needed(partition)
        {
            let broker = self.partitions[partition].replicas.remove(position);
            self.assigned[broker].remove(&partition);
            self.assigned_bytes[broker] -= u128::from(self.partitions[partition].bytes);
        }
        for position in 0..factor {
            let holder = self.partitions[partition].replicas.get(position);
            if holder.is_none_or(|&broker| self.brokers[broker].access == Access::Leaving) {
                let accepts = |it: BrokerIndex| self.brokers[it].access <= Access::LastResort;
                let broker = self.best_destination(partition, position, accepts);
                let broker = broker.ok_or(TooFewBrokers)?;
                self.assign(partition, position, broker, MoveReason::Decommission);
            }
        }
        Ok(())
    }

    /// Meets the first goal for one replica, within the limits of disks and slots.
    ///
    /// A move that is not urgent waits for its best destination, so that the replica is not copied twice.
    pub(super) fn replace(
        &mut self,
        partition: PartitionIndex,
        position: usize,
        reason: MoveReason,
        need: Need,
        is_urgent: bool,
    ) -> Replacement {
        let percent = need.start_percent(self.disk_max_percent);
        let has_room = |it: BrokerIndex| self.is_open(it) && self.has_room(partition, it, percent);
        let fits = |it: BrokerIndex| has_room(it) && !self.is_avoided(partition, it);
        let Some(best) = self.best_destination(partition, position, fits) else {
            let open = self.best_destination(partition, position, |it| self.is_open(it));
            return Replacement::Blocked(
                match self.best_destination(partition, position, has_room) {
                    Some(_) => Obstacle::DestinationFailed,
                    None if open.is_some() => Obstacle::NoRoom,
                    None => Obstacle::NoBroker,
                },
            );
        };
        let mates = |it: BrokerIndex| self.rack_mates(partition, position, it);
        let will_be_better = |it: BrokerIndex| {
            self.brokers[it].access == Access::LastResort && mates(it) < mates(best)
        };
        let has_slot = |it: BrokerIndex| self.has_slot(partition, it);
        let chosen = if is_urgent && !has_slot(best) {
            let rank = self.rank(partition, position, best);
            let is_equal = |it| has_slot(it) && self.rank(partition, position, it) == rank;
            self.best_destination(partition, position, |it| is_equal(it) && fits(it))
        } else if !is_urgent
            && (self.best_destination(partition, position, will_be_better)).is_some()
        {
            return Replacement::Blocked(Obstacle::BrokerDown);
        } else {
            Some(best).filter(|&it| has_slot(it))
        };
        let Some(broker) = chosen else {
            return Replacement::Waiting;
        };
        self.assign(partition, position, broker, reason);
        Replacement::Planned
    }

    /// Cancels the move of one replica: it stays on one of `sources`, which have it.
    pub(super) fn revert(
        &mut self,
        partition: PartitionIndex,
        position: usize,
        sources: &[BrokerId],
        reason: MoveReason,
    ) {
        let is_source = |it: BrokerIndex| sources.contains(&self.brokers[it].id);
        if let Some(source) = self.best_destination(partition, position, is_source) {
            self.assign(partition, position, source, reason);
        }
    }

    /// Whether the replicas that are on their way to a broker would fill its disk further than such a move may.
    pub(super) fn is_overfilled(&self, broker: BrokerIndex, need: Need) -> bool {
        let percent = need.cancel_percent(self.disk_max_percent);
        let disk = self.brokers[broker].disk;
        disk.is_some_and(|disk| !disk.is_within(disk.peak, percent))
    }

    pub(super) fn fix_partitions_on_closed_brokers(&mut self) {
        for index in 0..self.partitions.len() {
            let mut replicas = self.partitions[index].replicas.iter();
            if !replicas.all(|&broker| self.is_open(broker)) {
                self.partitions[index].movable = Movable::Nothing;
            }
        }
    }

    /// Meets the second goal. It moves followers rather than preferred leaders.
    pub(super) fn spread_over_racks(&mut self) {
        let usable = (0..self.brokers.len()).filter(|&it| self.is_open(it));
        let racks: BTreeSet<BrokerIndex> = usable.map(|it| self.racks[it]).collect();
        for partition in 0..self.partitions.len() {
            while matches!(
                self.partitions[partition].movable,
                Movable::All | Movable::ToOtherRack
            ) && let Some((position, to)) = self.better_rack(partition, &racks)
            {
                self.assign(partition, position, to, MoveReason::Racks);
            }
        }
    }

    fn better_rack(
        &self,
        partition: PartitionIndex,
        racks: &BTreeSet<BrokerIndex>,
    ) -> Option<(usize, BrokerIndex)> {
        let mut replicas = self.partitions[partition].replicas.iter().enumerate().rev();
        replicas.find_map(|(position, &from)| {
            let mates = self.rack_mates(partition, position, from);
            let is_better = |it: BrokerIndex| self.rack_mates(partition, position, it) < mates;
            (mates > 0 && racks.iter().copied().any(is_better)).then_some(())?;
            let accepts = |it| self.accepts(partition, it) && is_better(it);
            Some((
                position,
                self.best_destination(partition, position, accepts)?,
            ))
        })
    }

    /// Meets the third goal with the largest replicas that fit elsewhere. Returns the brokers that stay above the limit.
    pub(super) fn relieve_disks(&mut self) -> Vec<BrokerIndex> {
        let mut still_full = Vec::new();
        for from in 0..self.brokers.len() {
            if !self.is_above_limit(from) {
                continue;
            }
            let is_usable = |&it: &BrokerIndex| self.is_open(it) && !self.is_above_limit(it);
            let usable: Vec<_> = (0..self.brokers.len()).filter(is_usable).collect();
            let mut largest: Vec<_> = self.assigned[from].iter().copied().collect();
            largest.retain(|&it| {
                let Partition { movable, bytes, .. } = self.partitions[it];
                bytes > 0 && [Movable::All, Movable::Only(self.brokers[from].id)].contains(&movable)
            });
            largest.sort_by_key(|&it| Reverse(self.partitions[it].bytes));
            for partition in largest {
                if !self.is_above_limit(from) {
                    break;
                }
                let moves = usable.iter().filter_map(|&to| {
                    let position = self.replaced_position(partition, from, to)?;
                    let disk = self.brokers[to].disk?;
                    let permille = u128::from(disk.peak) * 1000 / u128::from(disk.capacity.max(1));
                    Some((permille, to, position))
                });
                if let Some((_, to, position)) = moves.min() {
                    self.assign(partition, position, to, MoveReason::Disk);
                    // Moving it back would copy nothing, so a later goal would find room for it.
                    self.partitions[partition].movable = Movable::Nothing;
                }
            }
            still_full.extend(self.is_above_limit(from).then_some(from));
        }
        still_full
    }

    fn is_above_limit(&self, broker: BrokerIndex) -> bool {
        let disk = self.brokers[broker].disk;
        disk.is_some_and(|disk| !disk.is_within(disk.settled, self.disk_max_percent))
    }

    /// The position of the replica to drop when the replication factor falls.
    fn least_needed(&self, partition: PartitionIndex) -> Option<usize> {
        let replicas = &self.partitions[partition].replicas;
        (0..replicas.len()).max_by_key(|&position| {
            let broker = replicas[position];
            (
                self.brokers[broker].access,
                self.rack_mates(partition, position, broker),
                position > 0,
                self.assigned[broker].len(),
            )
        })
    }

    fn best_destination(
        &self,
        partition: PartitionIndex,
        position: usize,
        accepts: impl Fn(BrokerIndex) -> bool,
    ) -> Option<BrokerIndex> {
        let Partition {
            replicas, holders, ..
        } = &self.partitions[partition];
        let free = (0..self.brokers.len()).filter(|it| !replicas.contains(it) && accepts(*it));
        free.min_by_key(|&index| {
            let broker = &self.brokers[index];
            let load = match &self.partitions[partition] {
                it if it.is_heavy() => 2 * self.assigned_bytes[index] + u128::from(it.bytes),
                _ => (2 * self.assigned[index].len() as u128 + 1) << 10,
            };
            let load = load / broker.weight as u128;
            (
                self.rank(partition, position, index),
                !holders.contains(&index),
                load,
                broker.other_replicas,
                broker.id,
            )
        })
    }

    /// How well a destination meets the first three goals. Lower is better.
    fn rank(
        &self,
        partition: PartitionIndex,
        position: usize,
        broker: BrokerIndex,
    ) -> (Access, usize, bool) {
        (
            self.brokers[broker].access,
            self.rack_mates(partition, position, broker),
            !self.has_room(partition, broker, self.disk_max_percent),
        )
    }

    /// How many remaining replicas of the partition would share a rack with this broker, if it had this position.
    fn rack_mates(&self, partition: PartitionIndex, position: usize, broker: BrokerIndex) -> usize {
        let replicas = self.partitions[partition].replicas.iter().enumerate();
        replicas
            .filter(|&(at, &other)| at != position && self.racks[other] == self.racks[broker])
            .filter(|&(_, &other)| self.brokers[other].access != Access::Leaving)
            .count()
    }

    pub(super) fn is_open(&self, broker: BrokerIndex) -> bool {
        self.brokers[broker].access == Access::Open
    }

    fn has_slot(&self, partition: PartitionIndex, broker: BrokerIndex) -> bool {
        self.brokers[broker].slots > 0 || self.partitions[partition].holders.contains(&broker)
    }

    fn is_avoided(&self, partition: PartitionIndex, broker: BrokerIndex) -> bool {
        self.brokers[broker].is_avoided && !self.partitions[partition].holders.contains(&broker)
    }

    fn has_room(&self, partition: PartitionIndex, broker: BrokerIndex, percent: u64) -> bool {
        let Partition { holders, bytes, .. } = &self.partitions[partition];
        let fits = |disk: Disk| disk.is_within(disk.peak.saturating_add(*bytes), percent);
        self.brokers[broker].disk.is_some_and(fits) || holders.contains(&broker)
    }

    /// Whether an optional move may put a replica on this broker now.
    fn accepts(&self, partition: PartitionIndex, broker: BrokerIndex) -> bool {
        let percent = Need::Optional.start_percent(self.disk_max_percent);
        self.is_open(broker)
            && self.has_slot(partition, broker)
            && !self.is_avoided(partition, broker)
            && self.has_room(partition, broker, percent)
    }

    /// Whether optional moves avoid this broker even for an empty replica.
    pub(super) fn is_too_full(&self, broker: BrokerIndex) -> bool {
        let percent = Need::Optional.start_percent(self.disk_max_percent);
        let disk = self.brokers[broker].disk;
        disk.is_some_and(|disk| !disk.is_within(disk.peak, percent))
    }

    /// The position of `from`, if `to` can take it without harming the first three goals.
    pub(super) fn replaced_position(
        &self,
        partition: PartitionIndex,
        from: BrokerIndex,
        to: BrokerIndex,
    ) -> Option<usize> {
        let position = self.position(partition, from)?;
        let mates = |broker| self.rack_mates(partition, position, broker);
        let is_allowed = self.position(partition, to).is_none()
            && mates(to) <= mates(from)
            && self.accepts(partition, to);
        is_allowed.then_some(position)
    }

    pub(super) fn position(&self, partition: PartitionIndex, broker: BrokerIndex) -> Option<usize> {
        let mut replicas = self.partitions[partition].replicas.iter();
        replicas.position(|&replica| replica == broker)
    }

    /// Makes the replica at this position the preferred leader.
    pub(super) fn prefer(&mut self, index: PartitionIndex, position: usize) {
        let partition = &mut self.partitions[index];
        partition.replicas.swap(0, position);
        partition.reason.get_or_insert(MoveReason::Leaders);
    }

    /// Replaces the replica at this position, or appends one.
    pub(super) fn assign(
        &mut self,
        index: PartitionIndex,
        position: usize,
        to: BrokerIndex,
        reason: MoveReason,
    ) {
        let partition = &mut self.partitions[index];
        partition.reason.get_or_insert(reason);
        let bytes = partition.bytes;
        let copies = |broker: BrokerIndex| !partition.holders.contains(&broker);
        match partition.replicas.get(position).copied() {
            Some(from) => {
                self.assigned[from].remove(&index);
                self.assigned_bytes[from] -= u128::from(bytes);
                let source = &mut self.brokers[from];
                source.slots = source.slots.saturating_add(usize::from(copies(from)));
                if let Some(disk) = &mut source.disk {
                    disk.settled = disk.settled.saturating_sub(bytes);
                    disk.peak = disk.peak.saturating_sub(bytes * u64::from(copies(from)));
                }
                partition.replicas[position] = to;
            }
            None => partition.replicas.push(to),
        }
        self.assigned[to].insert(index);
        self.assigned_bytes[to] += u128::from(bytes);
        let destination = &mut self.brokers[to];
        destination.slots = destination.slots.saturating_sub(usize::from(copies(to)));
        if let Some(disk) = &mut destination.disk {
            disk.settled = disk.settled.saturating_add(bytes);
            disk.peak = disk.peak.saturating_add(bytes * u64::from(copies(to)));
        }
    }
}
