//! What a replica does while it follows, and how it protects its committed records.

pub(super) mod completeness;
pub(super) mod role;
pub(super) mod truncation_guard;
