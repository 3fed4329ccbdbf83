//! Applies the cluster's metadata to a shard, and reports how far that has come.

pub mod ready;
pub mod reconcile;
pub mod report;
pub(crate) mod slots;
pub(crate) mod view;
