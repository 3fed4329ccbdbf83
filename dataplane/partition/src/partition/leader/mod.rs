//! What a replica does while it leads: appends, acknowledgements and the high watermark.

pub(super) mod acks;
pub mod append;
pub mod cross_shard_appends;
pub(super) mod flush_deadline;
pub(super) mod linger;
pub(super) mod marker_flush;
pub(super) mod role;
pub mod slow_replicas;
pub mod stream_updates;
pub mod successors;
pub mod transactions;
pub mod unflushed;
pub(super) mod verification;
pub mod watermark;
