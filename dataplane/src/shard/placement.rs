//! Which shard holds each replica of this broker. All shards share the table, and only metadata changes and moves touch it.
//!
//! No function of the partition number spreads evenly for every number of brokers, because the partitions of one broker are an arithmetic
//! progression of any stride. So each replica goes to the least loaded shard when this process first sees it, and stays there unless
//! `moves.rs` moves it. Nothing is stored: files do not depend on the shard.

use super::move_state::MoveState;
use crate::partition::placement::routes::{PartitionKey, ShardId, shard_of};
use control_api::ids::{BrokerId, TopicId};
use control_api::image::TopicRecord;
use foldhash::HashMap;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Clones are handles to the same table.
#[derive(Clone)]
pub struct Placement {
    shards: usize,
    table: Arc<RwLock<Table>>,
    /// A panic ends the process, so nothing sees this state after one.
    pub(super) moves: Arc<AssertUnwindSafe<MoveState>>,
}

struct Table {
    topics: HashMap<TopicId, Topic>,
    /// Over all topics, by shard.
    loads: Vec<Load>,
}

#[derive(Default)]
struct Topic {
    replicas: BTreeMap<i32, Replica>,
    /// The shards that have seen the topic's deletion and are done with its files. The others may still act on them.
    deleted_on: BTreeSet<ShardId>,
}

#[derive(Clone, Copy)]
struct Replica {
    shard: ShardId,
    /// `None` while the partition is assigned to other brokers only.
    role: Option<Role>,
}

/// By the assignment and not by the current leader, so that a failover or a restart does not skew the placement.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    PreferredLeader,
    Follower,
}

/// The replicas on one shard, by role.
#[derive(Clone, Copy, Default)]
struct Load([usize; 2]);

impl Placement {
    pub fn new(shards: usize) -> Placement {
        let table = Table {
            topics: HashMap::default(),
            loads: vec![Load::default(); shards],
        };
        Placement {
            shards,
            table: Arc::new(RwLock::new(table)),
            moves: Arc::new(AssertUnwindSafe(MoveState::new(shards))),
        }
    }

    /// The partition's shard, if it has been given one.
    pub(crate) fn get(&self, key: PartitionKey) -> Option<ShardId> {
        let table = self.read();
        let replica = table.topics.get(&key.topic)?.replicas.get(&key.partition)?;
        Some(replica.shard)
    }

    /// The shard that is responsible for the partition's files. It gives one to a partition that has none, so that no other shard opens
    /// files that are being set aside.
    pub(super) fn claim(&self, key: PartitionKey) -> ShardId {
        self.get(key).unwrap_or_else(|| {
            let shard = shard_of(key.topic, key.partition as u32, self.shards);
            let mut table = self.write();
            let replicas = &mut table.topics.entry(key.topic).or_default().replicas;
            let replica = replicas.entry(key.partition);
            replica.or_insert(Replica { shard, role: None }).shard
        })
    }

    /// Gives a shard to each of the broker's replicas of the topic that has none.
    pub(super) fn assign(&self, topic: &TopicRecord, broker: BrokerId) {
        if self.read().is_current(topic, broker) {
            return;
        }
        let mut table = self.write();
        let Table { topics, loads } = &mut *table;
        let replicas = &mut topics.entry(topic.id).or_default().replicas;
        let mut topic_loads = vec![Load::default(); self.shards];
        let mut new = Vec::new();
        for (number, record) in (0..).zip(&topic.partitions) {
            let role = Role::of(broker, &record.replicas);
            if let Some(known) = replicas.get_mut(&number) {
                loads[known.shard.0].remove(known.role);
                loads[known.shard.0].add(role);
                topic_loads[known.shard.0].add(role);
                known.role = role;
            } else if let Some(role) = role {
                let rank = record.replicas.iter().position(|id| *id == broker);
                new.push(((rank, record.replicas[0]), number, role));
            }
        }
        // Neighbours in this order go to different shards, so the partitions that fail over from one broker are spread too.
        new.sort_by_key(|(order, ..)| *order);
        let ShardId(first) = shard_of(topic.id, 0, self.shards);
        for (_, number, role) in new {
            let cost =
                |shard: &ShardId| (topic_loads[shard.0].cost(role), loads[shard.0].cost(role));
            let candidates = (first..self.shards).chain(0..first).map(ShardId);
            let shard = candidates.min_by_key(cost).expect("a broker has a shard");
            let role = Some(role);
            loads[shard.0].add(role);
            topic_loads[shard.0].add(role);
            replicas.insert(number, Replica { shard, role });
        }
    }

    /// Gives a replica that its shard has closed to another one.
    pub(super) fn reassign(&self, key: PartitionKey, to: ShardId) {
        let mut table = self.write();
        let Table { topics, loads } = &mut *table;
        let topic = topics.get_mut(&key.topic);
        let replica = topic.and_then(|it| it.replicas.get_mut(&key.partition));
        let replica = replica.expect("a topic is placed while a shard holds a part of it");
        loads[replica.shard.0].remove(replica.role);
        loads[to.0].add(replica.role);
        replica.shard = to;
    }

    /// Forgets a deleted topic once every shard has called this.
    pub(super) fn forget(&self, id: TopicId, on: ShardId) {
        let mut table = self.write();
        let Table { topics, loads } = &mut *table;
        let topic = topics.entry(id).or_default();
        for replica in topic.replicas.values_mut() {
            loads[replica.shard.0].remove(replica.role.take());
        }
        topic.deleted_on.insert(on);
        if topic.deleted_on.len() == self.shards {
            topics.remove(&id);
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, Table> {
        self.table.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, Table> {
        self.table.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Table {
    fn is_current(&self, topic: &TopicRecord, broker: BrokerId) -> bool {
        let known = self.topics.get(&topic.id);
        (0..).zip(&topic.partitions).all(|(number, record)| {
            let role = known.and_then(|known| known.replicas.get(&number)?.role);
            role == Role::of(broker, &record.replicas)
        })
    }
}

impl Role {
    fn of(broker: BrokerId, replicas: &[BrokerId]) -> Option<Role> {
        match replicas.iter().position(|id| *id == broker)? {
            0 => Some(Role::PreferredLeader),
            _ => Some(Role::Follower),
        }
    }
}

impl Load {
    fn add(&mut self, role: Option<Role>) {
        if let Some(role) = role {
            self.0[role as usize] += 1;
        }
    }

    fn remove(&mut self, role: Option<Role>) {
        if let Some(role) = role {
            self.0[role as usize] -= 1;
        }
    }

    /// Replicas in the same role count first, then all.
    fn cost(self, role: Role) -> (usize, usize) {
        (self.0[role as usize], self.0.iter().sum())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::ids::{LeaderEpoch, PartitionEpoch};
    use control_api::image::PartitionRecord;

    const BROKER: BrokerId = BrokerId(0);

    /// Partitions placed round robin from `start` on, with followers that rotate after each round as the controllers' do.
    fn topic(
        id: u8,
        start: usize,
        partitions: usize,
        brokers: usize,
        factor: usize,
    ) -> TopicRecord {
        let record = |number: usize| {
            let distance = |rank: usize| match rank {
                0 => 0,
                _ => 1 + (rank - 1 + number / brokers) % (brokers - 1),
            };
            let broker = |rank| BrokerId(((number + distance(rank)) % brokers) as i32);
            PartitionRecord {
                replicas: (0..factor).map(broker).collect(),
                in_sync: Vec::new(),
                leader: None,
                leader_epoch: LeaderEpoch(0),
                partition_epoch: PartitionEpoch(0),
            }
        };
        TopicRecord {
            id: TopicId([id; 16]),
            name: String::new(),
            partitions: (start..start + partitions).map(record).collect(),
            configs: BTreeMap::new(),
        }
    }

    fn shards(placement: &Placement, topic: &TopicRecord) -> Vec<Option<ShardId>> {
        let key = |partition| PartitionKey {
            topic: topic.id,
            partition,
        };
        let numbers = 0..topic.partitions.len() as i32;
        numbers.map(|number| placement.get(key(number))).collect()
    }

    /// How many more replicas in this role the fullest shard has than the emptiest.
    fn skew(placement: &Placement, topics: &[TopicRecord], role: Role) -> usize {
        let mut counts = vec![0; placement.shards];
        for topic in topics {
            for (shard, record) in shards(placement, topic).iter().zip(&topic.partitions) {
                if Role::of(BROKER, &record.replicas) == Some(role) {
                    counts[shard.unwrap().0] += 1;
                }
            }
        }
        counts.iter().max().unwrap() - counts.iter().min().unwrap()
    }

    fn assert_even(placement: &Placement, topics: &[TopicRecord], case: impl std::fmt::Debug) {
        for role in [Role::PreferredLeader, Role::Follower] {
            assert!(skew(placement, topics, role) <= 1, "{case:?}");
        }
    }

    #[test]
    fn each_topic_and_all_together_are_even_for_any_numbers() {
        for brokers in 1..=9 {
            for shards in [1, 2, 3, 4, 6, 8, 9, 16] {
                for factor in 1..=brokers.min(4) {
                    let case = (brokers, shards, factor);
                    let (placement, mut topics, mut start) = (Placement::new(shards), vec![], 0);
                    let sizes = [12, brokers * shards, 50, 7].into_iter().chain([1; 60]);
                    for (id, partitions) in (0..).zip(sizes) {
                        let topic = topic(id, start, partitions, brokers, factor);
                        placement.assign(&topic, BROKER);
                        assert_even(&placement, std::slice::from_ref(&topic), case);
                        topics.push(topic);
                        start += partitions;
                    }
                    assert_even(&placement, &topics, case);
                }
            }
        }
    }

    #[test]
    fn a_replica_keeps_its_shard_while_the_assignment_changes() {
        let placement = Placement::new(3);
        let old = topic(1, 0, 9, 3, 1);
        placement.assign(&old, BROKER);
        let before = shards(&placement, &old);
        assert!([0, 3, 6].iter().all(|it| before[*it].is_some()));
        placement.assign(&topic(1, 1, 9, 3, 1), BROKER);
        let grown = topic(1, 0, 27, 3, 1);
        placement.assign(&grown, BROKER);
        let after = shards(&placement, &grown);
        assert!([0, 3, 6].iter().all(|it| after[*it] == before[*it]));
        assert_even(&placement, &[grown], ());
    }

    #[test]
    fn a_deleted_topic_is_forgotten_only_after_every_shard_has_seen_that() {
        let placement = Placement::new(2);
        let topic = topic(1, 0, 4, 1, 1);
        placement.assign(&topic, BROKER);
        let before = shards(&placement, &topic);
        placement.forget(topic.id, ShardId(0));
        placement.assign(&topic, BROKER);
        assert_eq!(shards(&placement, &topic), before);
        placement.forget(topic.id, ShardId(1));
        let table = placement.read();
        assert!(table.topics.is_empty() && table.loads.iter().all(|load| load.0 == [0; 2]));
    }
}
