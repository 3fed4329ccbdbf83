//! What crosses the parts of Millrace in its tests: the simulated world that shards and logs run in, and whole clusters in it.

pub mod batches;
pub mod cluster;
pub mod sim;
pub mod sweep;
