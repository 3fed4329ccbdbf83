//! Storage: a partition's [`log::Log`], and the journal and memory that a shard's logs share.

pub mod log;
#[cfg(test)]
mod test_codecs;

use dataplane_base::{io, limits, metrics, task};
