//! What happens after a crash: `replay` completes the segments, then `loader` finds where each log ends.

mod cleaned;
mod directory;
mod gaps;
mod journals;
pub(crate) mod loader;
pub(crate) mod loss;
pub(crate) mod patch;
pub(crate) mod recovered;
pub mod replay;
pub(crate) mod shared_memory;
pub(crate) mod witness;
