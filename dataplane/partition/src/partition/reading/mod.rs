//! Fetches and offset queries, from the local log and from the remote tier.

pub mod fetch;
pub mod fetch_watch;
pub(super) mod offsets;
pub(super) mod remote_offsets;
pub(super) mod remote_read;
pub mod response_memory;
