//! What happens after a crash: `replay` completes the segments, then `loader` finds where each log ends.

pub(crate) mod checkpoints;
mod cleaned;
mod directory;
mod gaps;
mod journals;
mod loader;
pub(crate) mod loss;
pub(crate) mod open;
pub(crate) mod patch;
pub(crate) mod recovered;
pub mod replay;
pub(crate) mod shared_memory;
mod skipped;
pub(crate) mod synced;
pub(crate) mod witness;
