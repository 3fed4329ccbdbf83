//! Work on a log beside appends and reads: compaction, deletion, tiering and backups.

pub(super) mod cleaned_offsets;
pub(super) mod compaction;
pub(super) mod cut_gate;
pub(super) mod deletion;
pub(super) mod producer_state;
pub mod scrub;
pub(crate) mod tiering;
pub(super) mod upkeep;
pub mod worklist;
