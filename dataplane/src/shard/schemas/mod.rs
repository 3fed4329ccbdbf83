//! Validates the schema ids of produced records.

pub(super) mod schema_cache;
pub(crate) mod schema_ids;
pub(super) mod schema_index;
