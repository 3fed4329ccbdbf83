//! Deleted topics on a shard: keeping, undeleting, replacing and purging them.

pub(crate) mod expiry;
pub(crate) mod missed_markers;
pub(crate) mod purge;
pub(super) mod purge_progress;
pub(crate) mod retained_replicas;
pub(crate) mod succession;
