//! TLS for a [`Stream`](super::stream::Stream): the handshake, the session that follows it, and their memory.

pub(super) mod handshake;
pub(super) mod memory;
pub(super) mod records;
pub(super) mod session;
