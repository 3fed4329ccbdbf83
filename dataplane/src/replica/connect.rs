//! Opens an authenticated stream to another broker on the inter-broker listener, and detects when the metadata makes it obsolete.

use control_api::ids::{BrokerId, Incarnation};

use super::dial::AddressCache;
use super::handshake::{self, Admission, HandshakeError, Hello, Purpose, Welcome};
use super::receiver::StreamError;
use crate::connection::stream::Stream;
use crate::io::Io;
use crate::shard::Shard;

/// Connects to a shard of another broker and authenticates. Also returns the host and port that were dialed.
pub(super) async fn open<I: Io>(
    shard: &Shard<I>,
    broker: BrokerId,
    to_shard: usize,
    purpose: Purpose,
    addresses: &AddressCache,
) -> Result<(Stream<I>, Welcome, (String, u16)), HandshakeError> {
    let image = shard.image();
    let peer = image.brokers.get(&broker);
    let ours = image.brokers.get(&shard.broker);
    let (Some(_), Some(ours)) = (peer, ours) else {
        return Err(HandshakeError::NoAddress);
    };
    let security = &shard.security;
    let listener = &security.inter_broker.name;
    let (host, port) = (image.endpoint(broker, listener))
        .ok_or_else(|| HandshakeError::NoListener(listener.clone()))?;
    let io = &shard.io;
    let cluster_id = &image.cluster_id;
    let attempt = |address| async move {
        let socket = io.connect(address).await;
        let socket = socket.map_err(|error| HandshakeError::Connect(address, error))?;
        let stream = match &security.replication_tls {
            None => Stream::plain(socket),
            Some(tls) => {
                let memory = &shard.replica_frame_memory;
                let connected = Stream::connect(io, socket, tls, host, memory).await;
                connected.map_err(|error| HandshakeError::Transport(address, error))?
            }
        };
        let admission = Admission::new(shard.secret.clone(), address);
        let hello = Hello {
            purpose,
            uses_tls: admission.uses_tls(),
            from: shard.broker,
            from_epoch: ours.epoch,
            to: broker,
            to_shard: to_shard as u32,
            cluster_id: cluster_id.clone(),
            nonce: handshake::draw_nonce(io)?,
        };
        let welcome = handshake::offer(io, &stream, &hello, &admission).await?;
        Ok((stream, welcome, (host.to_owned(), port)))
    };
    addresses.dial(io, (host, port), attempt).await
}

/// Until another process than this one registers under the broker's id. One that ends while it is cut off says nothing on its connections,
/// and a leader that has nothing to send would not find out. It also ends when the broker advertises another address than `dialed`.
pub(super) async fn replaced<I: Io>(
    shard: &Shard<I>,
    broker: BrokerId,
    served: Incarnation,
    dialed: (&str, u16),
) -> StreamError {
    let registered = || {
        let image = shard.image();
        let record = image.brokers.get(&broker);
        record.map(|record| record.incarnation)
    };
    // The process may be newer than what is known here of it.
    let known = registered();
    loop {
        let seen = shard.metadata.changed.generation();
        let now = registered();
        if now != known && now != Some(served) {
            return StreamError::Replaced;
        }
        let listener = &shard.security.inter_broker.name;
        if (shard.image().endpoint(broker, listener)).is_some_and(|now| now != dialed) {
            return StreamError::Moved;
        }
        shard.metadata.changed.changed_since(seen).await;
    }
}
