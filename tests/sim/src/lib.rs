//! Simulated disks, networks and time, and the test support that needs no broker.

pub mod batches;
pub mod journal;
pub mod segment_files;
pub mod sim;
pub mod sweep;
