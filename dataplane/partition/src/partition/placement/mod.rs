//! Which shard holds a partition, and how it moves to another.

pub mod move_gate;
pub mod routes;
pub mod shard_balance;
pub mod shard_move;
