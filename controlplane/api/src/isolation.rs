//! The rule that keeps a broker without metadata from acknowledging writes to a topic that was
//! deleted and created again.
//!
//! A broker that reaches no controller cannot tell whether they are down or it is cut off. So it
//! asks its *peers*, the unfenced brokers in its metadata. It takes writes for [`SUPPORT_MS`] after
//! one of them has told it which topics were deleted, or after a majority of them, itself included,
//! did not know it as fenced.
//!
//! The controllers reuse a name that a fenced broker may still serve only if the brokers that have
//! left them are no such majority, and only after [`REUSE_WAIT_MS`].

/// Long enough for a controller failover, and for the first probe of a distant broker.
pub const SUPPORT_MS: u64 = 3_000;

/// The rest is for a peer to get the metadata, or to notice that it gets none.
pub const REUSE_WAIT_MS: u64 = SUPPORT_MS + 1_000;

pub fn is_majority(brokers: usize, peers: usize) -> bool {
    2 * brokers > peers
}
