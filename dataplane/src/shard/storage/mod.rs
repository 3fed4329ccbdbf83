//! The logs of a shard on its disk: opening, compacting, quarantining and removing them.

pub(crate) mod cleaner;
pub(super) mod closed_files;
pub(super) mod held;
pub(super) mod lifecycle;
pub mod log_sizes;
pub(super) mod moved_away;
pub(super) mod opening_turns;
pub mod strays;
pub mod unflushed;
