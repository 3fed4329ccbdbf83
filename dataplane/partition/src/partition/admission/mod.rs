//! Whether a batch may be appended. [`checks`] has the whole rule; the other modules are its parts.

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
