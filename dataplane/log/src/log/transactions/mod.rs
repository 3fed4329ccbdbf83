//! Transactions in a log: which are open, each producer's last marker, and which were aborted. All of it is derived from the batches.

pub(crate) mod abort_index;
pub(crate) mod api;
pub(crate) mod state;
