//! Records in memory: unwritten and recent bytes of each log, and chunks of older ones.

pub(crate) mod backlog;
pub(crate) mod cache;
pub(crate) mod chunks;
pub mod notes;
mod pieces;
pub(crate) mod slice_lists;
pub(crate) mod staged;
pub(crate) mod tail;
