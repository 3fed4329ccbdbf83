//! Decides which partitions a shard gives to other shards. It does no I/O.
//!
//! Loads are estimated costs in bytes per second. Only a lasting difference counts: a shard compares
//! its quietest recent window with the busiest one of each other shard.

use std::collections::{BTreeMap, VecDeque};

use crate::partition::placement::routes::{PartitionKey, ShardId};

pub const WINDOW_MS: u64 = 5_000;
const WINDOWS: usize = 3;
/// Moves begin above the first of these percentages of the mean load, and end below the second.
const BEGIN_PERCENT: u64 = 115;
const END_PERCENT: u64 = 105;
/// Smaller differences and partitions are not worth the pause of a move.
const DIFFERENCE_MIN: u64 = 512 * 1024;
const PARTITION_LOAD_MIN: u64 = 16 * 1024;
const MOVES_PER_ROUND_MAX: usize = 32;

type Loads = BTreeMap<PartitionKey, u64>;

/// The recent load of one shard's active partitions.
#[derive(Default)]
pub struct LoadHistory {
    current: Loads,
    windows: VecDeque<Loads>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlannedMove {
    pub key: PartitionKey,
    pub to: ShardId,
}

impl LoadHistory {
    pub fn add(&mut self, key: PartitionKey, cost: u64) {
        if cost > 0 {
            *self.current.entry(key).or_default() += cost;
        }
    }

    pub fn end_window(&mut self, length_ms: u64) {
        let mut window = std::mem::take(&mut self.current);
        for cost in window.values_mut() {
            *cost = cost.saturating_mul(1000) / length_ms.max(1);
        }
        self.windows.push_front(window);
        self.windows.truncate(WINDOWS);
    }

    /// The shard's load in its busiest window. `None` until the history is complete.
    pub fn peak(&self) -> Option<u64> {
        let totals = self.totals();
        totals.max().filter(|_| self.windows.len() == WINDOWS)
    }

    fn totals(&self) -> impl Iterator<Item = u64> {
        self.windows.iter().map(|window| window.values().sum())
    }

    /// The moves away from shard `own`. `loads` has the [`LoadHistory::peak`] of each shard.
    pub fn plan(
        &self,
        own: ShardId,
        mut loads: Vec<u64>,
        is_movable: impl Fn(PartitionKey) -> bool,
    ) -> Vec<PlannedMove> {
        let mut moves = Vec::new();
        loads[own.0] = self.totals().min().unwrap_or(0);
        let mean = loads.iter().sum::<u64>() / loads.len() as u64;
        if 100 * loads[own.0] <= BEGIN_PERCENT * mean {
            return moves;
        }
        let mut candidates = self.steady_loads();
        candidates.retain(|key, load| *load >= PARTITION_LOAD_MIN && is_movable(*key));
        while moves.len() < MOVES_PER_ROUND_MAX && 100 * loads[own.0] > END_PERCENT * mean {
            let shards = (0..loads.len()).map(ShardId);
            let to = shards.min_by_key(|it| loads[it.0]).unwrap_or(own);
            let difference = loads[own.0] - loads[to.0];
            // A larger partition would mostly just make the other shard the busy one.
            let fitting = (candidates.iter()).filter(|(_, load)| 4 * **load <= 3 * difference);
            let best = fitting.min_by_key(|(_, load)| load.abs_diff(difference / 2));
            let Some((&key, &load)) = best.filter(|_| difference >= DIFFERENCE_MIN) else {
                break;
            };
            candidates.remove(&key);
            loads[own.0] -= load;
            loads[to.0] += load;
            moves.push(PlannedMove { key, to });
        }
        moves
    }

    /// The mean load of each partition that was active in every window.
    fn steady_loads(&self) -> Loads {
        let keys = self.windows.front().into_iter().flat_map(Loads::keys);
        let means = keys.filter_map(|key| {
            let total: Option<u64> = self.windows.iter().map(|it| it.get(key)).sum();
            Some((*key, total? / WINDOWS as u64))
        });
        means.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::ids::TopicId;

    const MB: u64 = 1_000_000;

    /// The partitions that shard 0 moves, with their targets. Partition 9 cannot move.
    fn plan(windows: [&[u64]; WINDOWS], others: &[u64]) -> Vec<(i32, usize)> {
        let mut history = LoadHistory::default();
        for window in windows {
            assert_eq!(history.peak(), None);
            for (partition, load) in (0..).zip(window) {
                let topic = TopicId([1; 16]);
                history.add(PartitionKey { topic, partition }, *load);
            }
            history.end_window(1000);
        }
        let loads = [&[history.peak().unwrap()], others].concat();
        let moves = history.plan(ShardId(0), loads, |key| key.partition != 9);
        moves.iter().map(|it| (it.key.partition, it.to.0)).collect()
    }

    #[test]
    fn busy_partitions_spread_over_the_quietest_shards() {
        assert_eq!(plan([&[MB; 4]; 3], &[0]), [(0, 1), (1, 1)]);
        assert_eq!(plan([&[MB; 3]; 3], &[0, MB, 0]), [(0, 1), (1, 3)]);
        assert_eq!(plan([&[9 * MB, MB]; 3], &[0]), [(1, 1)]);
    }

    #[test]
    fn nothing_moves_without_a_gain() {
        assert_eq!(plan([&[9 * MB]; 3], &[0]), []);
        assert_eq!(plan([&[MB; 2]; 3], &[MB]), []);
        assert_eq!(plan([&[MB; 22]; 3], &[18 * MB]), []);
        assert_eq!(plan([&[MB / 10; 4]; 3], &[0]), []);
    }

    #[test]
    fn a_burst_moves_nothing() {
        assert_eq!(plan([&[1; 4], &[MB; 4], &[MB; 4]], &[0]), []);
        assert_eq!(plan([&[MB, MB, 0], &[0, MB, MB], &[MB, 0, MB]], &[0]), []);
    }

    #[test]
    fn other_partitions_move_in_place_of_one_that_cannot() {
        let loads = [MB, MB, 0, 0, 0, 0, 0, 0, 0, 2 * MB];
        assert_eq!(plan([&loads; 3], &[0]), [(0, 1), (1, 1)]);
    }
}
