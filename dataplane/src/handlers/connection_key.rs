//! Identifies a connection in the tables that handlers keep.

use std::net::SocketAddr;

use crate::request::context::Peer;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct ConnectionKey {
    number: u64,
    address: SocketAddr,
}

impl ConnectionKey {
    pub(super) fn of(peer: &Peer) -> Self {
        ConnectionKey {
            number: peer.number,
            address: peer.address,
        }
    }
}
