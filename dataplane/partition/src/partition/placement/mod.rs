//! Which shard holds a partition, and how it moves to another.

pub mod lanes;
pub mod move_gate;
pub mod routes;
pub mod shard_balance;
pub mod shard_demand;
pub mod shard_move;
