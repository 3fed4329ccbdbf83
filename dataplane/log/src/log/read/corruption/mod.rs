//! The corrupt ranges of one log: how they are recorded, reported and cleared.
//!
//! ```text
//! batches.rs, walk.rs: a batch from disk fails its checks --+
//!                                                           +--> verifier.rs reads the file again --> a range is recorded
//! scrub.rs: walks all flushed data -------------------------+
//! repair.rs: overwrites a range with another replica's batches --> the range shrinks
//! ```
//! A range lies in one segment, and starts and ends at batch boundaries. Ranges are kept in memory only: after a restart, a read or the
//! scrub finds them again. Reads never consult them before a batch has failed, so an intact copy in memory is still served.

pub(crate) mod ranges;
pub(crate) mod repair;
mod report;
pub(crate) mod scrub;
pub(crate) mod verifier;
