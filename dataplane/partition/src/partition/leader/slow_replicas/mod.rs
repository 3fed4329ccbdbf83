//! Finds the brokers that store records much later than the other replicas of a shard's partitions.
//!
//! `sampler.rs` times a few active partitions, off the append path. `verdicts.rs` turns those times
//! into a state for each broker. The leader's review of the ISR acts on that state.

mod sampler;
mod verdicts;

pub use self::sampler::{Sampler, TICK_MS};
pub use self::verdicts::{Verdicts, Waits};
