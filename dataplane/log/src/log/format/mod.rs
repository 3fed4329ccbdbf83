//! The stored forms of a log: checkpoints, indexes, markers and batch headers.

pub(crate) mod checkpoint;
pub(crate) mod cleaner_state;
pub(crate) mod codec;
pub(crate) mod filler;
pub(crate) mod index;
pub(crate) mod interim;
pub(crate) mod offset_marker;
pub(crate) mod stamp;
pub(crate) mod start_marker;
pub(crate) mod transactions;
