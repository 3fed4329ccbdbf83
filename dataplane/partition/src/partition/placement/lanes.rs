//! Gives each partition of a topic a lane, which selects its shard on every broker that has it.
//!
//! Lanes depend only on the topic's assignment and the number of shards. Equal brokers therefore
//! agree, and a shard replicates to one shard of each other broker. No function of the partition
//! number would do, because one broker's partitions are an arithmetic progression of any stride.

use control_api::ids::BrokerId;
use control_api::image::TopicRecord;
use foldhash::HashMap;

use crate::partition::placement::routes::{ShardId, shard_of};

/// What a lane should have no more of than the others. Roles follow the assignment and not the
/// current leader, so that a failover does not change the lanes.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Counted {
    PreferredLeaders(BrokerId),
    Replicas(BrokerId),
    Followers(BrokerId),
    Failovers { from: BrokerId, to: BrokerId },
}

impl Counted {
    /// The place in the comparison of two lanes. The first difference decides.
    fn rank(self) -> usize {
        match self {
            Counted::PreferredLeaders(_) => 0,
            Counted::Replicas(_) | Counted::Followers(_) => 1,
            Counted::Failovers { .. } => 2,
        }
    }

    fn of(replicas: &[BrokerId]) -> impl Iterator<Item = Counted> {
        let leader = replicas.first().copied();
        let failover = leader.zip(replicas.get(1).copied());
        (leader.map(Counted::PreferredLeaders).into_iter())
            .chain(replicas.iter().copied().map(Counted::Replicas))
            .chain(replicas.iter().skip(1).copied().map(Counted::Followers))
            .chain(failover.map(|(from, to)| Counted::Failovers { from, to }))
    }
}

/// The lane of each partition, below `shards`. Partitions that are added change no earlier lane.
pub fn lanes(topic: &TopicRecord, shards: usize) -> Vec<usize> {
    let ShardId(first) = shard_of(topic.id, 0, shards);
    let mut counts: HashMap<Counted, Vec<u32>> = HashMap::default();
    let mut costs = vec![[0; 3]; shards];
    let mut lanes = Vec::with_capacity(topic.partitions.len());
    for record in &topic.partitions {
        costs.fill([0; 3]);
        for counted in Counted::of(&record.replicas) {
            let by_lane = counts.entry(counted).or_insert_with(|| vec![0; shards]);
            for (cost, count) in costs.iter_mut().zip(by_lane) {
                cost[counted.rank()] += *count;
            }
        }
        let candidates = (first..shards).chain(0..first);
        let lane = candidates.min_by_key(|lane| costs[*lane]);
        let lane = lane.expect("a broker has a shard");
        for counted in Counted::of(&record.replicas) {
            counts.entry(counted).and_modify(|it| it[lane] += 1);
        }
        lanes.push(lane);
    }
    lanes
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::ids::{LeaderEpoch, PartitionEpoch, TopicId};
    use control_api::image::PartitionRecord;

    /// Placed round robin, with followers that rotate after each round as the controllers' do.
    fn topic(partitions: usize, brokers: usize, factor: usize) -> TopicRecord {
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
            id: TopicId([7; 16]),
            name: String::new(),
            partitions: (0..partitions).map(record).collect(),
            configs: Default::default(),
        }
    }

    /// How many more of the matching partitions the fullest lane has than it must.
    fn excess(topic: &TopicRecord, shards: usize, matches: impl Fn(&[BrokerId]) -> bool) -> usize {
        let mut counts = vec![0; shards];
        for (lane, record) in lanes(topic, shards).into_iter().zip(&topic.partitions) {
            counts[lane] += usize::from(matches(&record.replicas));
        }
        counts.iter().max().unwrap() - counts.iter().sum::<usize>().div_ceil(shards)
    }

    #[test]
    fn the_leaders_and_replicas_of_each_broker_are_even_for_any_numbers() {
        for brokers in 1..=9 {
            for shards in [1, 2, 3, 4, 6, 8, 9, 16] {
                for factor in 1..=brokers.min(4) {
                    for partitions in [7, 12, brokers * shards, 200] {
                        let case = (brokers, shards, factor, partitions);
                        let topic = topic(partitions, brokers, factor);
                        // Where brokers have different partitions, their needs may conflict.
                        let excess_max = if factor == brokers {
                            0
                        } else {
                            2 + partitions / 200
                        };
                        for id in (0..brokers as i32).map(BrokerId) {
                            assert_eq!(excess(&topic, shards, |it| it[0] == id), 0, "{case:?}");
                            let of_replicas = excess(&topic, shards, |it| it.contains(&id));
                            assert!(of_replicas <= excess_max, "{case:?}: {of_replicas}");
                        }
                    }
                }
            }
        }
    }

    #[test]
    fn the_partitions_that_fail_over_to_one_broker_are_spread() {
        for shards in [2, 4, 16] {
            let topic = topic(24 * shards, 3, 3);
            let excess = excess(&topic, shards, |it| it[..2] == [BrokerId(0), BrokerId(1)]);
            assert!(excess <= 1, "{shards}: {excess}");
        }
    }

    #[test]
    fn added_partitions_change_no_lane() {
        assert_eq!(lanes(&topic(50, 3, 2), 8)[..12], lanes(&topic(12, 3, 2), 8));
    }
}
