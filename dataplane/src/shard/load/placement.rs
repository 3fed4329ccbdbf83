//! Which shard holds each replica of this broker. All shards share the table, and only metadata changes and moves touch it.
//!
//! A replica goes to the shard of its lane, modulo the number of active shards, when this process
//! first sees it. It stays there unless `moves.rs` moves it. Nothing is stored: files do not depend
//! on the shard.

use super::move_state::MoveState;
use crate::io::Instant;
use crate::partition::placement::lanes::lanes;
use crate::partition::placement::routes::{PartitionKey, ShardId, shard_of};
use crate::partition::placement::shard_balance::PlannedMove;
use crate::shard::deletion::purge_progress::WipedShards;
use crate::shard::deletion::retained_replicas::RetainedReplicas;
use control_api::ids::{BrokerId, TopicId};
use control_api::image::TopicRecord;
use foldhash::HashMap;
use std::collections::{BTreeMap, BTreeSet};
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// Clones are handles to the same table.
#[derive(Clone)]
pub struct Placement {
    shards: usize,
    active: Arc<ActiveShards>,
    table: Arc<RwLock<Table>>,
    /// A panic ends the process, so nothing sees this state after one.
    pub(in crate::shard) moves: Arc<AssertUnwindSafe<MoveState>>,
    pub(crate) retained: Arc<RetainedReplicas>,
    pub(in crate::shard) wiped: Arc<WipedShards>,
}

/// The first shards, which get the partitions.
struct ActiveShards {
    count: AtomicUsize,
    min: usize,
    /// When the count last changed or was needed.
    last_demand: AtomicU64,
}

struct Table {
    topics: HashMap<TopicId, Topic>,
    /// The replicas in each lane, over all topics but the deleted ones.
    lane_counts: Vec<usize>,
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
    lane: usize,
    /// The number of active shards that `shard` was chosen for, by the lane or by the load.
    placed_for: usize,
    is_deleted: bool,
}

impl Placement {
    /// Without a minimum, all shards are always active.
    pub fn new(shards: usize, active_min: Option<usize>) -> Placement {
        let min = active_min.unwrap_or(shards).clamp(1, shards);
        Placement {
            shards,
            active: Arc::new(ActiveShards {
                count: AtomicUsize::new(min),
                min,
                last_demand: AtomicU64::new(0),
            }),
            table: Arc::new(RwLock::new(Table {
                topics: HashMap::default(),
                lane_counts: vec![0; shards],
            })),
            moves: Arc::new(AssertUnwindSafe(MoveState::new(shards))),
            retained: Arc::new(RetainedReplicas::new(shards)),
            wiped: Arc::default(),
        }
    }

    /// For a broker that has replicas already. Their load and memory are unknown until they are
    /// open, so it starts with all shards.
    pub(crate) fn activate_all(&self) {
        self.active.count.store(self.shards, Ordering::Relaxed);
    }

    pub(in crate::shard) fn active(&self) -> usize {
        self.active.count.load(Ordering::Relaxed)
    }

    pub(in crate::shard) fn active_min(&self) -> usize {
        self.active.min
    }

    /// Returns the new number, unless it is at its limit or is no longer `from`.
    pub(in crate::shard) fn change_active(
        &self,
        from: usize,
        wanted: usize,
        now: Instant,
    ) -> Option<usize> {
        let to = wanted.clamp(self.active.min, self.shards);
        self.note_demand(now);
        let count = &self.active.count;
        let changed = count.compare_exchange(from, to, Ordering::Relaxed, Ordering::Relaxed);
        (changed.is_ok() && to != from).then_some(to)
    }

    pub(in crate::shard) fn note_demand(&self, now: Instant) {
        self.active.last_demand.fetch_max(now.0, Ordering::Relaxed);
    }

    pub(in crate::shard) fn last_demand(&self) -> Instant {
        Instant(self.active.last_demand.load(Ordering::Relaxed))
    }

    /// The partition's shard, if it has been given one.
    pub(crate) fn get(&self, key: PartitionKey) -> Option<ShardId> {
        let table = self.read();
        let replica = table.topics.get(&key.topic)?.replicas.get(&key.partition)?;
        Some(replica.shard)
    }

    /// The shard that is responsible for the partition's files. It gives one to a partition that has none, so that no other shard opens
    /// files that are being set aside.
    pub(in crate::shard) fn claim(&self, key: PartitionKey) -> ShardId {
        self.get(key).unwrap_or_else(|| {
            let ShardId(lane) = shard_of(key.topic, key.partition as u32, self.shards);
            self.write().insert(key, self.replica_in(lane))
        })
    }

    /// Gives a shard to each of the broker's replicas of the topic that has none.
    pub(in crate::shard) fn assign(&self, topic: &TopicRecord, broker: BrokerId) {
        if unplaced(&self.read(), topic, broker).is_empty() {
            return;
        }
        // The other shards wait here, and then find the work done.
        let mut table = self.write();
        let numbers = unplaced(&table, topic, broker);
        if numbers.is_empty() {
            return;
        }
        let lanes = lanes(topic, self.shards);
        let replica_count = topic
            .partitions
            .iter()
            .filter(|it| it.replicas.contains(&broker));
        let is_small = replica_count.count() < self.shards;
        for partition in numbers {
            let mut lane = lanes[partition as usize];
            if is_small {
                lane = table.uncrowded(lane);
            }
            let topic = topic.id;
            table.insert(PartitionKey { topic, partition }, self.replica_in(lane));
        }
    }

    fn replica_in(&self, lane: usize) -> Replica {
        let active = self.active();
        Replica {
            shard: ShardId(lane % active),
            lane,
            placed_for: active,
            is_deleted: false,
        }
    }

    /// The moves that bring these replicas to their lanes, if they were placed for another number
    /// of shards than `active`.
    pub(in crate::shard) fn misplaced(
        &self,
        keys: Vec<PartitionKey>,
        active: usize,
    ) -> Vec<PlannedMove> {
        let table = self.read();
        let moves = keys.into_iter().filter_map(|key| {
            let replica = table.topics.get(&key.topic)?.replicas.get(&key.partition)?;
            let to = ShardId(replica.lane % active);
            (replica.placed_for != active && replica.shard != to).then_some(PlannedMove { key, to })
        });
        moves.collect()
    }

    /// Gives a replica that its shard has closed to another one, chosen among `active` shards.
    pub(in crate::shard) fn reassign(&self, key: PartitionKey, to: ShardId, active: usize) {
        let mut table = self.write();
        let topic = table.topics.get_mut(&key.topic);
        let replica = topic.and_then(|it| it.replicas.get_mut(&key.partition));
        let replica = replica.expect("a topic is placed while a shard holds a part of it");
        replica.shard = to;
        replica.placed_for = active;
    }

    /// The replica of a retained topic keeps its shard, but leaves its lane to others.
    pub(in crate::shard) fn set_deleted(&self, key: PartitionKey, is_deleted: bool) {
        let table = &mut *self.write();
        let topic = table.topics.get_mut(&key.topic);
        let replica = topic.and_then(|it| it.replicas.get_mut(&key.partition));
        if let Some(replica) = replica.filter(|it| it.is_deleted != is_deleted) {
            replica.is_deleted = is_deleted;
            let count = &mut table.lane_counts[replica.lane];
            *count = if is_deleted { *count - 1 } else { *count + 1 };
        }
    }

    /// Forgets a deleted topic once every shard has called this.
    pub(in crate::shard) fn forget(&self, id: TopicId, on: ShardId) {
        let mut table = self.write();
        let topic = table.topics.entry(id).or_default();
        topic.deleted_on.insert(on);
        if topic.deleted_on.len() == self.shards {
            let topic = table.topics.remove(&id).unwrap_or_default();
            for replica in topic.replicas.values().filter(|it| !it.is_deleted) {
                table.lane_counts[replica.lane] -= 1;
            }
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
    /// Returns the replica's shard, which stays if it has one.
    fn insert(&mut self, key: PartitionKey, replica: Replica) -> ShardId {
        let replicas = &mut self.topics.entry(key.topic).or_default().replicas;
        let replica = replicas.entry(key.partition).or_insert_with(|| {
            self.lane_counts[replica.lane] += 1;
            replica
        });
        replica.shard
    }

    /// This lane, unless it has over twice the replicas of the emptiest. A few small topics would
    /// otherwise leave cores idle, which costs more than their replication streams.
    fn uncrowded(&self, lane: usize) -> usize {
        let counts = &self.lane_counts;
        let emptiest = (0..counts.len()).min_by_key(|it| counts[*it]);
        (emptiest.filter(|it| counts[lane] > 2 * counts[*it])).unwrap_or(lane)
    }
}

/// The numbers of the broker's replicas that have no shard.
fn unplaced(table: &Table, topic: &TopicRecord, broker: BrokerId) -> Vec<i32> {
    let known = table.topics.get(&topic.id);
    let is_placed = |number: &i32| known.is_some_and(|it| it.replicas.contains_key(number));
    let own = ((0..).zip(&topic.partitions)).filter(|(_, it)| it.replicas.contains(&broker));
    (own.map(|(number, _)| number))
        .filter(|it| !is_placed(it))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::ids::{LeaderEpoch, PartitionEpoch};
    use control_api::image::PartitionRecord;

    const BROKER: BrokerId = BrokerId(0);
    const TOPIC: TopicId = TopicId([0; 16]);

    /// Sole replicas, placed round robin from `start` on.
    fn topic(start: i32, partitions: i32, brokers: i32) -> TopicRecord {
        let record = |number| PartitionRecord {
            replicas: vec![BrokerId(number % brokers)],
            in_sync: Vec::new(),
            leader: None,
            leader_epoch: LeaderEpoch(0),
            partition_epoch: PartitionEpoch(0),
        };
        TopicRecord {
            id: TOPIC,
            name: String::new(),
            partitions: (start..start + partitions).map(record).collect(),
            configs: BTreeMap::new(),
        }
    }

    fn key(partition: i32) -> PartitionKey {
        PartitionKey {
            topic: TOPIC,
            partition,
        }
    }

    fn shards<const N: usize>(placement: &Placement, numbers: [i32; N]) -> [usize; N] {
        numbers.map(|number| placement.get(key(number)).unwrap().0)
    }

    #[test]
    fn a_replica_keeps_its_shard_while_the_assignment_changes() {
        let placement = Placement::new(3, None);
        placement.assign(&topic(0, 9, 3), BROKER);
        assert_eq!(shards(&placement, [0, 3, 6]), [0, 1, 2]);
        placement.assign(&topic(0, 9, 1), BROKER);
        assert_eq!(shards(&placement, [0, 3, 6, 1, 2]), [0, 1, 2, 1, 2]);
    }

    #[test]
    fn small_topics_use_every_shard_before_one_gets_a_second() {
        let placement = Placement::new(8, None);
        let used = (0..8).map(|id| {
            let mut topic = topic(0, 1, 1);
            topic.id.0[0] = id;
            placement.assign(&topic, BROKER);
            placement.get(PartitionKey {
                topic: topic.id,
                partition: 0,
            })
        });
        assert_eq!(BTreeSet::from_iter(used).len(), 8);
    }

    #[test]
    fn a_move_by_load_lasts_until_the_active_shards_change() {
        let placement = Placement::new(4, Some(2));
        placement.assign(&topic(0, 4, 1), BROKER);
        assert_eq!(shards(&placement, [0, 1, 2, 3]), [0, 1, 0, 1]);
        placement.reassign(key(0), ShardId(1), 2);
        let misplaced = |active| {
            let moves = placement.misplaced((0..4).map(key).collect(), active);
            Vec::from_iter(moves.iter().map(|it| (it.key.partition, it.to.0)))
        };
        assert_eq!(misplaced(2), []);
        assert_eq!(misplaced(4), [(0, 0), (2, 2), (3, 3)]);
    }

    #[test]
    fn a_deleted_topic_is_forgotten_only_after_every_shard_has_seen_that() {
        let placement = Placement::new(2, None);
        placement.assign(&topic(0, 2, 1), BROKER);
        placement.forget(TOPIC, ShardId(0));
        assert_eq!(shards(&placement, [0, 1]), [0, 1]);
        placement.forget(TOPIC, ShardId(1));
        let table = placement.read();
        assert!(table.topics.is_empty() && table.lane_counts == [0, 0]);
    }
}
