//! TLS for a [`Stream`](super::stream::Stream): the handshake, the session that follows it, and their memory.

mod cipher;
pub(super) mod handshake;
pub(super) mod memory;
mod negotiation;
mod position;
pub(super) mod records;
pub(super) mod session;
#[cfg(test)]
mod tests;
