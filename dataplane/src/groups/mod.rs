//! The group coordinator. A group's name determines the broker and shard that coordinate it.
//!
//! The state machines that it drives are in `dataplane_groups`.

pub(crate) mod changes;
pub mod claims;
pub mod coordinator;
mod fair_queue;
pub(crate) mod log_ends;
pub(crate) mod offsets_topic;
pub(crate) mod rejoins;
mod removed_members;
mod request_size;

pub use dataplane_groups::groups::*;
