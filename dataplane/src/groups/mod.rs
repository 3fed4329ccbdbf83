//! Consumer groups, of which each broker coordinates some (DESIGN: a group's name says which shard of which broker it is).
//!
//! `classic.rs` and `consumer.rs` are what a group does in either protocol, without a clock, a shard or a message of Kafka's; `coordinator.rs` has the groups of one shard, gives
//! them what clients ask and lets time pass.

pub(crate) mod changes;
pub mod claims;
pub mod classic;
pub mod consumer;
pub mod coordinator;
pub mod group;
pub(crate) mod log_ends;
pub mod members;
pub(crate) mod offsets_topic;
pub mod roster;
mod share;
pub mod stored;
mod streams;
pub(crate) mod subscription;
