//! Whether a batch may be appended. [`checks`] lists the checks; the other modules are their parts.

pub mod bad_records;
pub mod checks;
pub mod compressed_records;
pub(super) mod deferred;
pub mod deleted_topics;
pub mod interruption;
pub mod lease;
pub mod min_isr;
pub(crate) mod recompression;
pub mod slow_steps;
pub mod tickets;
pub(super) mod transactional;
pub mod validation;
pub mod verdict;
