//! Storage: a partition's [`log::Log`], and the journal and memory that a shard's logs share.
//!
//! This crate is internal. Only what `millrace-dataplane` re-exports is stable.

pub mod log;
#[cfg(test)]
mod test_codecs;

use dataplane_base::{io, limits, metrics, task};
