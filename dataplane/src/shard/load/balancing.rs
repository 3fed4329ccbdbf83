//! Measures the load of a shard's partitions, and moves some away while it has more than its share.

use std::rc::Rc;

use config_tables::topic_config::{SHARD_BALANCING_ENABLE, broker_value};

use super::moves;
use crate::io::{Instant, Io};
use crate::partition::Partition;
use crate::partition::placement::routes::PartitionKey;
use crate::partition::placement::shard_balance::{PlannedMove, WINDOW_MS};
use crate::partition::placement::shard_move;
use crate::shard::Shard;
use crate::shard::metadata::reconcile::configs_of_broker;

const BETWEEN_MOVES_MS: u64 = 250;
/// A partition is chosen at most once in this time.
const STAY_MS: u64 = 300_000;
const BACKOFF_MS: u64 = 60_000;

/// Counts the partition's work since its last visit.
pub(crate) fn measure<I: Io>(shard: &Shard<I>, key: PartitionKey, partition: &Partition<I>) {
    if shard.peers.count() > 1 {
        let load = shard_move::take_load(partition);
        shard.load_history.borrow_mut().add(key, load);
    }
}

pub(crate) async fn run<I: Io>(shard: Rc<Shard<I>>) {
    if shard.peers.count() == 1 {
        return;
    }
    let io = &shard.io;
    let state = &shard.placement.moves;
    let mut window_start = io.now();
    let mut next_round = io.now();
    while !shard.stopping.get() {
        io.sleep_until(io.now().after_ms(WINDOW_MS)).await;
        let now = io.now();
        let length_ms = now.nanos_since(window_start) / 1_000_000;
        window_start = now;
        shard.load_history.borrow_mut().end_window(length_ms);
        state.publish_load(shard.id, shard.load_history.borrow().peak());
        let active = shard.placement.active();
        let moves = plan(&shard, active, now);
        if moves.is_empty() || now < next_round {
            continue;
        }
        let Some(lock) = state.try_lock() else {
            continue;
        };
        let is_current = |_: &PlannedMove| shard.placement.active() == active;
        for planned in moves.into_iter().take_while(is_current) {
            if let Some(partition) = shard.open_partition(planned.key) {
                (partition.mobility().stays_until).set(io.now().after_ms(STAY_MS));
            }
            if moves::move_group(&shard, &lock, &[planned], active).await == 0 {
                next_round = io.now().after_ms(BACKOFF_MS);
                break;
            }
            io.sleep_until(io.now().after_ms(BETWEEN_MOVES_MS)).await;
        }
        window_start = io.now();
    }
}

/// Plans among the first `active` shards.
fn plan<I: Io>(shard: &Shard<I>, active: usize, now: Instant) -> Vec<PlannedMove> {
    let configs = configs_of_broker(&shard.image(), shard.broker);
    let is_enabled = !broker_value(&configs, SHARD_BALANCING_ENABLE).eq_ignore_ascii_case("false");
    let loads = shard.placement.moves.loads(active);
    let Some(loads) = loads.filter(|_| is_enabled && shard.id.0 < active) else {
        return Vec::new();
    };
    let may_move = |key| {
        let is_due = |it: Rc<Partition<I>>| it.mobility().stays_until.get() <= now;
        moves::is_movable(shard, key) && shard.open_partition(key).is_some_and(is_due)
    };
    shard.load_history.borrow().plan(shard.id, loads, may_move)
}
