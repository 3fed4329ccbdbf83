//! What crosses the parts of Millrace in its tests: the simulated world that shards and logs run in, and whole clusters in it.

pub mod cluster;

pub use sim_io::{batches, sim, sweep};
