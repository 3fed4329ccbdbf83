//! Plans where replicas go. The planner is pure: it reads no clock and no cluster, and the same input gives the same plan.
//!
//! The goals have a strict order, and no step harms an earlier goal:
//! 1. Each partition has its replication factor, on brokers that may hold it.
//! 2. A partition's replicas are spread over the racks.
//! 3. No disk is above the limit.
//! 4. Preferred leaders are in the racks that the operator has named, if any (`leader_racks.rs`).
//! 5. Brokers have equal bytes and traffic for each shard, and equally many small idle replicas.
//! 6. The same for preferred leaders, within those racks. This only reorders replicas, so it copies nothing.
//!
//! `plan.rs` has the model and the first three goals, and `weighted.rs` and `even.rs` the others.
//! `topics reassign` runs them to the end for one topic.
//! The balancer runs them for the cluster a few moves at a time: `monitor.rs` keeps its reports and timers, and `round.rs` turns these
//! and the metadata into the next moves.

mod destinations;
mod even;
mod headroom;
mod leader_racks;
mod monitor;
mod plan;
mod round;
mod sizes;
mod standing;
mod traffic;
mod weighted;

pub(crate) use monitor::Monitor;
pub use plan::{Access, Broker, Plan};
pub(crate) use round::Round;

use control_api::ids::BrokerId;
use even::{Budget, Evener, Load, Tolerance};

const FULL_PLAN: Budget = Budget {
    steps: usize::MAX,
    visits: 100_000_000,
};

/// Meets all goals after the first, as closely as possible. It changes only partitions whose brokers are all open.
pub fn balance_fully(plan: &mut Plan<'_>) {
    plan.fix_partitions_on_closed_brokers();
    plan.spread_over_racks();
    let mut replicas = Evener::new(plan, Load::Replicas, FULL_PLAN);
    replicas.even_out_by_chains(Tolerance::NONE);
    replicas.even_out(None, Tolerance::NONE);
    let mut leaders = Evener::new(plan, Load::Leaders, FULL_PLAN);
    leaders.even_out(None, Tolerance::NONE);
    leaders.even_out_by_chains(Tolerance::NONE);
}

/// Whether a change only picks another preferred leader. Such changes go last, because each moved replica can alter them.
pub fn is_reordering(now: &[BrokerId], target: &[BrokerId]) -> bool {
    now.len() == target.len() && target.iter().all(|id| now.contains(id))
}

#[cfg(test)]
mod cluster_tests;
#[cfg(test)]
mod tests;
