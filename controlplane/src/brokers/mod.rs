//! What the active controller knows about brokers beside the replicated state, and sends to them.

pub(crate) mod clock_tracker;
pub mod history;
pub(crate) mod lags;
pub(crate) mod relay;
pub mod sessions;
