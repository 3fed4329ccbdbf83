//! What ShareFetch and ShareAcknowledge have in common, on the shard of the client's connection.

pub(super) mod acks;
pub(super) mod caller;
pub(super) mod fetching;
pub(crate) mod sessions;
mod slots;
