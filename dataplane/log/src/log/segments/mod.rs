//! Segment files: the set of a log, where new files come from, and how they are scanned.

pub(crate) mod active;
pub(crate) mod allocator;
pub(crate) mod cleaned;
pub(crate) mod disk_space;
pub mod reserve;
pub(crate) mod scan;
pub(crate) mod segment;
pub(crate) mod set;
pub mod spare;
pub(crate) mod split_headers;
