//! Plans where replicas go. The planner is pure: it reads no clock and no cluster, and the same input gives the same plan.
//!
//! The goals have a strict order, and no step harms an earlier goal:
//! 1. Each partition has its replication factor, on brokers that may hold it.
//! 2. A partition's replicas are spread over the racks.
//! 3. Brokers have equally many replicas.
//! 4. Brokers are the preferred leader of equally many partitions. This only reorders replicas, so it copies nothing.

use control_api::ids::BrokerId;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// How many replicas the search for chains may visit for one goal. It leaves a very large plan slightly uneven instead of slow.
const CHAIN_VISITS_MAX: usize = 1_000_000;

/// What the planner may do with a broker, from the most to the least suitable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Access {
    Open,
    /// Keeps its replicas, and gets one only if no open broker can take it.
    LastResort,
    /// Keeps its replicas and gets none.
    Closed,
    /// Loses its replicas. This holds for every broker that is not listed.
    Leaving,
}

#[derive(Clone, Debug)]
pub(crate) struct Broker<'a> {
    pub(crate) id: BrokerId,
    pub(crate) rack: Option<&'a str>,
    pub(crate) access: Access,
    /// Its replicas of partitions outside the plan. They break ties.
    pub(crate) other_replicas: usize,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TooFewBrokers;

/// Indexes into the brokers and partitions of a [`Plan`].
type BrokerIndex = usize;
type PartitionIndex = usize;

/// Moves a replica or the preferred leadership of a partition from one broker to another. False if that is not allowed.
type Step<'a> = fn(&mut Plan<'a>, PartitionIndex, BrokerIndex, BrokerIndex) -> bool;
/// The brokers to which a step from this broker would copy nothing.
type FreeSteps<'a> = fn(&Plan<'a>, PartitionIndex, BrokerIndex) -> Vec<BrokerIndex>;

/// The target replicas of some partitions.
pub(crate) struct Plan<'a> {
    brokers: Vec<Broker<'a>>,
    /// The first replica is the preferred leader.
    partitions: Vec<Vec<BrokerIndex>>,
    /// The same before planning.
    current: Vec<Vec<BrokerIndex>>,
    /// By broker.
    replicas: Vec<BTreeSet<PartitionIndex>>,
}

impl<'a> Plan<'a> {
    /// A plan that leaves every replica where it is.
    pub(crate) fn new(mut brokers: Vec<Broker<'a>>, partitions: &[Vec<BrokerId>]) -> Self {
        let mut indexes: BTreeMap<_, _> = brokers.iter().map(|it| it.id).zip(0..).collect();
        let mut index_of = |&id: &BrokerId| {
            *indexes.entry(id).or_insert_with(|| {
                brokers.push(Broker {
                    id,
                    rack: None,
                    access: Access::Leaving,
                    other_replicas: 0,
                });
                brokers.len() - 1
            })
        };
        let partitions: Vec<Vec<_>> = (partitions.iter())
            .map(|ids| ids.iter().map(&mut index_of).collect())
            .collect();
        let mut replicas = vec![BTreeSet::new(); brokers.len()];
        for (partition, holders) in partitions.iter().enumerate() {
            for &broker in holders {
                replicas[broker].insert(partition);
            }
        }
        Plan {
            brokers,
            current: partitions.clone(),
            partitions,
            replicas,
        }
    }

    pub(crate) fn target(&self, partition: PartitionIndex) -> Vec<BrokerId> {
        let holders = self.partitions[partition].iter();
        holders.map(|&broker| self.brokers[broker].id).collect()
    }

    /// Meets the first goal for one partition. A new replica takes the position of the one that it replaces.
    pub(crate) fn place(
        &mut self,
        partition: PartitionIndex,
        factor: usize,
    ) -> Result<(), TooFewBrokers> {
        while self.partitions[partition].len() > factor
            && let Some(position) = self.least_needed(partition)
        {
            let broker = self.partitions[partition].remove(position);
            self.replicas[broker].remove(&partition);
        }
        for position in 0..factor {
            let holder = self.partitions[partition].get(position);
            if holder.is_none_or(|&broker| self.brokers[broker].access == Access::Leaving) {
                let broker = self.best_destination(partition, position);
                self.assign(partition, position, broker.ok_or(TooFewBrokers)?);
            }
        }
        Ok(())
    }

    /// Meets the other goals. It changes only partitions whose brokers are all open.
    pub(crate) fn balance(&mut self) {
        let all = 0..self.partitions.len();
        for partition in all {
            while self.is_movable(partition) && self.improve_racks(partition) {}
        }
        let mut counts: Vec<_> = self.replicas.iter().map(BTreeSet::len).collect();
        self.even_out_by_chains(&mut counts, Self::dropped_holders, Self::move_replica);
        self.even_out(&mut counts, Self::move_replica);
        let mut counts = vec![0; self.brokers.len()];
        for &leader in self.partitions.iter().filter_map(|it| it.first()) {
            counts[leader] += 1;
        }
        self.even_out(&mut counts, Self::move_leader);
        self.even_out_by_chains(&mut counts, Self::followers, Self::move_leader);
    }

    /// The position of the replica to drop when the replication factor falls.
    fn least_needed(&self, partition: PartitionIndex) -> Option<usize> {
        let holders = &self.partitions[partition];
        (0..holders.len()).max_by_key(|&position| {
            let broker = holders[position];
            (
                self.brokers[broker].access,
                self.rack_mates(partition, position, broker),
                position > 0,
                self.replicas[broker].len(),
            )
        })
    }

    fn best_destination(&self, partition: PartitionIndex, position: usize) -> Option<BrokerIndex> {
        let is_free = |&broker: &BrokerIndex| {
            self.brokers[broker].access <= Access::LastResort
                && !self.partitions[partition].contains(&broker)
        };
        let free = (0..self.brokers.len()).filter(is_free);
        free.min_by_key(|&index| {
            let broker = &self.brokers[index];
            (
                broker.access,
                self.rack_mates(partition, position, index),
                self.replicas[index].len(),
                broker.other_replicas,
                broker.id,
            )
        })
    }

    /// How many remaining replicas of the partition would share a rack with this broker, if it had this position.
    fn rack_mates(&self, partition: PartitionIndex, position: usize, broker: BrokerIndex) -> usize {
        let rack = self.brokers[broker].rack;
        let holders = self.partitions[partition].iter().enumerate();
        holders
            .filter(|&(at, _)| at != position)
            .map(|(_, &other)| &self.brokers[other])
            .filter(|other| other.access != Access::Leaving && other.rack == rack)
            .count()
    }

    fn is_open(&self, broker: BrokerIndex) -> bool {
        self.brokers[broker].access == Access::Open
    }

    fn is_movable(&self, partition: PartitionIndex) -> bool {
        let mut holders = self.partitions[partition].iter();
        holders.all(|&broker| self.is_open(broker))
    }

    /// Moves one replica to a rack that has fewer, a follower if possible. False if there is no such move.
    fn improve_racks(&mut self, partition: PartitionIndex) -> bool {
        for position in (0..self.partitions[partition].len()).rev() {
            let mates = self.rack_mates(partition, position, self.partitions[partition][position]);
            if mates > 0
                && let Some(to) = self.best_destination(partition, position)
                && self.is_open(to)
                && self.rack_mates(partition, position, to) < mates
            {
                self.assign(partition, position, to);
                return true;
            }
        }
        false
    }

    /// Applies `step` from the broker with the highest count to the one with the lowest, until no step narrows a gap.
    ///
    /// Each step lowers the sum of the squared counts, so it ends.
    fn even_out(&mut self, counts: &mut [usize], step: Step<'a>) {
        let size = self.brokers.len();
        let mut open: Vec<_> = (0..size).filter(|&broker| self.is_open(broker)).collect();
        let mut has_moved = true;
        // A step can make a partition eligible that was already passed, so rounds repeat until one changes nothing.
        while std::mem::take(&mut has_moved) {
            // By source and destination, the first partition that this round has not tried; `None` after the last.
            let mut cursors = vec![vec![Some(0); size]; size];
            loop {
                open.sort_by_key(|&it| Reverse((counts[it], self.brokers[it].other_replicas, it)));
                let widest_gap = open.iter().find_map(|&from| {
                    let lower = open.iter().rev().copied();
                    let mut lower = lower.take_while(|&to| counts[to] + 2 <= counts[from]);
                    lower.find_map(|to| Some((from, to, cursors[from][to]?)))
                });
                let Some((from, to, mut cursor)) = widest_gap else {
                    break;
                };
                cursors[from][to] = loop {
                    let Some(&partition) = self.replicas[from].range(cursor..).next() else {
                        break None;
                    };
                    cursor = partition + 1;
                    if self.is_movable(partition) && step(self, partition, from, to) {
                        counts[from] -= 1;
                        counts[to] += 1;
                        has_moved = true;
                        break Some(cursor);
                    }
                };
            }
        }
    }

    /// Narrows gaps by steps that copy nothing, through other brokers where two share no partition. Their counts stay the same.
    fn even_out_by_chains(&mut self, counts: &mut [usize], free: FreeSteps<'a>, step: Step<'a>) {
        let (mut has_moved, mut visits_left) = (true, CHAIN_VISITS_MAX);
        while std::mem::take(&mut has_moved) {
            for source in 0..counts.len() {
                while let Some(chain) = self.shortest_chain(counts, source, free, &mut visits_left)
                {
                    for (partition, from, to) in chain {
                        let is_allowed = step(self, partition, from, to);
                        assert!(is_allowed, "a chain has only allowed steps");
                        counts[from] -= 1;
                        counts[to] += 1;
                    }
                    has_moved = true;
                }
            }
        }
    }

    /// Steps from `source` to a broker whose count is at least two lower, each of another partition.
    fn shortest_chain(
        &self,
        counts: &[usize],
        source: BrokerIndex,
        free: FreeSteps<'a>,
        visits_left: &mut usize,
    ) -> Option<Vec<(PartitionIndex, BrokerIndex, BrokerIndex)>> {
        let is_lower = |to: BrokerIndex| self.is_open(to) && counts[to] + 2 <= counts[source];
        (0..counts.len()).find(|&to| is_lower(to))?;
        let mut chains = BTreeMap::from([(source, Vec::new())]);
        let mut queue = VecDeque::from([source]);
        while let Some(from) = queue.pop_front() {
            for &partition in &self.replicas[from] {
                *visits_left = visits_left.checked_sub(1)?;
                let is_used = chains[&from].iter().any(|&(it, _, _)| it == partition);
                if is_used || !self.is_movable(partition) {
                    continue;
                }
                for to in free(self, partition, from) {
                    if chains.contains_key(&to) {
                        continue;
                    }
                    let chain = [&chains[&from][..], &[(partition, from, to)]].concat();
                    if is_lower(to) {
                        return Some(chain);
                    }
                    chains.insert(to, chain);
                    queue.push_back(to);
                }
            }
        }
        None
    }

    /// The brokers that have the partition now and would lose it, if they can replace `from`.
    fn dropped_holders(&self, partition: PartitionIndex, from: BrokerIndex) -> Vec<BrokerIndex> {
        let holders = self.current[partition].iter().copied();
        let usable = holders.filter(|&to| self.replaced_position(partition, from, to).is_some());
        usable.collect()
    }

    fn followers(&self, partition: PartitionIndex, leader: BrokerIndex) -> Vec<BrokerIndex> {
        match self.partitions[partition].split_first() {
            Some((&first, followers)) if first == leader => followers.to_vec(),
            _ => Vec::new(),
        }
    }

    /// The position of `from`, if `to` can take it without harming an earlier goal.
    fn replaced_position(
        &self,
        partition: PartitionIndex,
        from: BrokerIndex,
        to: BrokerIndex,
    ) -> Option<usize> {
        let position = self.position(partition, from)?;
        let is_free = self.is_open(to) && self.position(partition, to).is_none();
        let keeps_racks =
            self.rack_mates(partition, position, to) <= self.rack_mates(partition, position, from);
        (is_free && keeps_racks).then_some(position)
    }

    fn move_replica(
        &mut self,
        partition: PartitionIndex,
        from: BrokerIndex,
        to: BrokerIndex,
    ) -> bool {
        let position = self.replaced_position(partition, from, to);
        position.is_some_and(|position| {
            self.assign(partition, position, to);
            true
        })
    }

    fn move_leader(
        &mut self,
        partition: PartitionIndex,
        from: BrokerIndex,
        to: BrokerIndex,
    ) -> bool {
        let (Some(0), Some(position)) =
            (self.position(partition, from), self.position(partition, to))
        else {
            return false;
        };
        self.partitions[partition].swap(0, position);
        true
    }

    fn position(&self, partition: PartitionIndex, broker: BrokerIndex) -> Option<usize> {
        let mut holders = self.partitions[partition].iter();
        holders.position(|&holder| holder == broker)
    }

    /// Replaces the replica at this position, or appends one.
    fn assign(&mut self, partition: PartitionIndex, position: usize, broker: BrokerIndex) {
        match self.partitions[partition].get_mut(position) {
            Some(holder) => {
                self.replicas[std::mem::replace(holder, broker)].remove(&partition);
            }
            None => self.partitions[partition].push(broker),
        }
        self.replicas[broker].insert(partition);
    }
}

/// Whether a change only picks another preferred leader. Such changes go last, because each moved replica can alter them.
pub(crate) fn is_reordering(now: &[BrokerId], target: &[BrokerId]) -> bool {
    now.len() == target.len() && target.iter().all(|id| now.contains(id))
}

#[cfg(test)]
mod tests;
