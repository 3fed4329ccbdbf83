//! Keeps the partitions on as few shards as the load needs, if `--active-shards-min` allows it.
//!
//! Every active shard watches its own usage and may raise the number. Each shard then gives away
//! the partitions whose lanes belong to another one.

use std::rc::Rc;

use super::moves;
use crate::io::{Instant, Io};
use crate::partition::placement::shard_demand::{Demand, SAMPLE_MS, UsageHistory};
use crate::shard::Shard;

/// The number is halved when no shard has had more than a low demand for this long.
const QUIET_MS: u64 = 600_000;
/// The period of an inactive shard, and of attempts at partitions that could not move.
const RETRY_MS: u64 = 1_000;
/// Partitions that pause together.
const GROUP_MAX: usize = 128;

pub(crate) async fn run<I: Io>(shard: Rc<Shard<I>>) {
    let io = &shard.io;
    let placement = &shard.placement;
    let gauge = &shard.metrics.families.replicas.active_shards;
    if placement.active_min() == shard.peers.count() {
        gauge.set(placement.active() as i64);
        return;
    }
    let mut meter = Meter::start(io);
    let mut mover = Mover::default();
    placement.note_demand(io.now());
    while !shard.stopping.get() {
        let active = placement.active();
        let is_active = shard.id.0 < active;
        if shard.id.0 == 0 {
            gauge.set(active as i64);
        }
        let pause_ms = if is_active { SAMPLE_MS } else { RETRY_MS };
        io.sleep_until(io.now().after_ms(pause_ms)).await;
        let demand = meter.sample(&shard);
        if is_active {
            follow_demand(&shard, active, demand);
        }
        // Neither the moves nor the usage before them say what the new number of shards needs.
        if mover.run(&shard).await {
            meter = Meter::start(io);
        }
    }
}

/// Changes the number of active shards whatever the load.
pub fn set<I: Io>(shard: &Shard<I>, count: usize) {
    let placement = &shard.placement;
    placement.change_active(placement.active(), count, shard.io.now());
}

/// `active` is the number under which the demand was measured.
fn follow_demand<I: Io>(shard: &Shard<I>, active: usize, demand: Demand) {
    let placement = &shard.placement;
    let now = shard.io.now();
    if demand != Demand::Low {
        placement.note_demand(now);
    }
    let is_quiet = now >= placement.last_demand().after_ms(QUIET_MS);
    let wanted = match demand {
        Demand::Saturated => shard.peers.count(),
        Demand::High => 2 * active,
        Demand::Low if is_quiet => active.div_ceil(2),
        Demand::Low | Demand::Moderate => return,
    };
    if let Some(to) = placement.change_active(active, wanted, now) {
        tracing::info!(
            from = active,
            to,
            shard = shard.id.0,
            ?demand,
            "changed the number of active shards"
        );
    }
}

struct Meter {
    sampled_at: Instant,
    busy_nanos: u64,
    history: UsageHistory,
}

impl Meter {
    fn start<I: Io>(io: &I) -> Meter {
        Meter {
            sampled_at: io.now(),
            busy_nanos: io.busy_nanos(),
            history: UsageHistory::default(),
        }
    }

    /// A shard has only its own part of the broker's memory, so that counts like its core.
    fn sample<I: Io>(&mut self, shard: &Shard<I>) -> Demand {
        let now = shard.io.now();
        let busy_nanos = shard.io.busy_nanos();
        let percent = |used: u64, capacity: u64| used.saturating_mul(100) / capacity.max(1);
        let of_core = percent(
            busy_nanos.saturating_sub(self.busy_nanos),
            now.nanos_since(self.sampled_at),
        );
        let of_partitions = percent(shard.held_count() as u64, shard.budgets.partitions as u64);
        let budget = &shard.log_shared.producers;
        let of_producers = percent(budget.producers() as u64, budget.producers_max() as u64);
        self.sampled_at = now;
        self.busy_nanos = busy_nanos;
        (self.history).add(of_core.max(of_partitions).max(of_producers))
    }
}

/// Gives away the partitions that belong to other shards.
#[derive(Default)]
struct Mover {
    /// The number of active shards at the last attempt.
    active: usize,
    /// The routing generation at which no partition was misplaced.
    settled_at: Option<u64>,
    retry_at: Instant,
    /// A slow disk drains a smaller group in time. Each also doubles the time to the next attempt.
    group_halvings: u32,
}

impl Mover {
    /// Returns whether the number of active shards has changed, or any partition has moved.
    async fn run<I: Io>(&mut self, shard: &Rc<Shard<I>>) -> bool {
        let active = shard.placement.active();
        let generation = shard.routing_generation();
        let has_changed = std::mem::replace(&mut self.active, active) != active;
        if has_changed {
            self.settled_at = None;
        } else if self.settled_at == Some(generation) || shard.io.now() < self.retry_at {
            return false;
        }
        let mut misplaced = shard.placement.misplaced(shard.held_keys(), active);
        self.settled_at = misplaced.is_empty().then_some(generation);
        misplaced.retain(|it| moves::is_movable(shard, it.key));
        // Neither a partition that keeps failing nor those that other brokers pause come first.
        let first = shard.io.random_u64() as usize % misplaced.len().max(1);
        misplaced.rotate_left(first);
        let mut remaining = &misplaced[..];
        let mut moved = 0;
        while !remaining.is_empty() && shard.placement.active() == active {
            let Some(lock) = shard.placement.moves.try_lock() else {
                self.retry_at = shard.io.now();
                return has_changed || moved > 0;
            };
            let size = GROUP_MAX >> self.group_halvings;
            let (group, rest) = remaining.split_at(remaining.len().min(size));
            let count = moves::move_group(shard, &lock, group, active).await;
            moved += count;
            remaining = rest;
            if 2 * count < group.len() {
                self.group_halvings = (self.group_halvings + 1).min(GROUP_MAX.ilog2());
                break;
            }
            self.group_halvings = self.group_halvings.saturating_sub(1);
        }
        self.retry_at = shard.io.now().after_ms(RETRY_MS << self.group_halvings);
        has_changed || moved > 0
    }
}
