//! The transaction coordinator (KIP-98, KIP-360, KIP-890).
//!
//! `rules.rs` decides what a request does to a transactional id, and `marker_progress.rs` which markers may be sent; both are pure.
//! `coordinator.rs` runs them for the ids of one shard. `resolver.rs` runs on partition leaders and ends transactions that would
//! otherwise stay open.

mod confirmation;
mod coordinator;
mod idle_ids;
mod lookup;
mod marker_progress;
pub(crate) mod producer_ids;
mod reservation;
pub(crate) mod resolver;
mod rules;
mod slot;

pub(crate) use self::coordinator::{Coordinator, CoordinatorParts};
