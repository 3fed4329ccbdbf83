//! Which shard holds each replica, and the moves that follow the load.

pub mod active_shards;
pub(crate) mod balancing;
pub(crate) mod load_report;
pub(super) mod move_state;
pub mod moves;
pub mod placement;
