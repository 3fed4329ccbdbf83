//! What the tasks of a shard wait with.

pub mod abandon;
pub mod backoff;
pub mod bounded;
pub mod boxed;
pub mod calls;
pub mod event;
pub mod lasting;
pub mod line;
pub mod lock;
pub mod log_limit;
pub mod owner;
pub mod pace;
pub mod rate;
pub mod select;
pub mod token_bucket;
