//! What a shard records and reports so that a replica with all committed records is elected.

pub(crate) mod final_logs;
pub(crate) mod gauges;
pub(crate) mod health;
pub(super) mod health_state;
pub(super) mod log_starts;
pub(crate) mod new_epochs;
pub(crate) mod rewinds;
pub(crate) mod watermarks;
