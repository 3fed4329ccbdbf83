//! Opens an authenticated stream to another broker on the inter-broker listener, and detects when the metadata makes it obsolete.

use std::collections::BTreeMap;
use std::rc::Rc;

use control_api::ids::{BrokerId, Incarnation};
use control_api::secret::Revocation;
use control_api::secured::SecretSource;

use super::dial::{Dialer, Target};
use super::handshake::{self, Admission, HandshakeError, Hello, Purpose, Welcome};
use super::receiver::StreamError;
use crate::connection::stream::Stream;
use crate::io::Io;
use crate::shard::Shard;
use crate::task::select;

/// The pause before a name that did not resolve is looked up again.
const PREFETCH_RETRY_MS: u64 = 5_000;

/// What a stream was opened with.
pub(super) struct Dialed {
    host: String,
    port: u16,
    revocation: Option<Revocation>,
}

/// Call it before the handshake.
pub(super) fn watch_revocation(secret: &SecretSource) -> Option<Revocation> {
    match secret {
        SecretSource::File(secret) => Some(secret.watch_revocation()),
        SecretSource::None | SecretSource::Tls(_) => None,
    }
}

/// Both ends wait for this, because a peer that has only the removed secret would not close.
pub(super) async fn revoked(revocation: Option<Revocation>) -> StreamError {
    match revocation {
        Some(revocation) => revocation.wait().await,
        None => std::future::pending().await,
    }
    StreamError::Revoked
}

/// Connects to a shard of another broker and authenticates.
pub(super) async fn open<I: Io>(
    shard: &Shard<I>,
    broker: BrokerId,
    to_shard: usize,
    purpose: Purpose,
    dialer: &Dialer,
) -> Result<(Stream<I>, Welcome, Dialed), HandshakeError> {
    let image = shard.image();
    let peer = image.brokers.get(&broker);
    let ours = image.brokers.get(&shard.broker);
    let (Some(peer), Some(ours)) = (peer, ours) else {
        return Err(HandshakeError::NoAddress);
    };
    let security = &shard.security;
    let listener = &security.inter_broker.name;
    let (host, port) = (image.endpoint(broker, listener))
        .ok_or_else(|| HandshakeError::NoListener(listener.clone()))?;
    let io = &shard.io;
    let cluster_id = &image.cluster_id;
    let attempt = |socket, address| async move {
        let stream = match &security.replication_tls {
            None => Stream::plain(socket),
            Some(tls) => {
                let memory = &shard.replication.frame_memory;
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
        let dialed = Dialed {
            host: host.to_owned(),
            port,
            revocation: watch_revocation(&shard.secret),
        };
        let welcome = handshake::offer(io, &stream, &hello, &admission).await?;
        Ok((stream, welcome, dialed))
    };
    let target = Target {
        broker,
        incarnation: peer.incarnation,
        host: host.to_owned(),
        port,
    };
    dialer.dial(io, &target, attempt).await
}

/// Resolves each broker process's name once, before any stream needs it. A failover opens streams
/// to brokers that this one may never have dialed, and DNS may have failed with the same host.
pub(super) async fn prefetch_addresses<I: Io>(shard: Rc<Shard<I>>) {
    let io = &shard.io;
    let listener = &shard.security.inter_broker.name;
    let mut resolved = BTreeMap::new();
    loop {
        let seen = shard.metadata.changed.generation();
        let pending = shard.with_image(|image| {
            let peers = image.live_brokers().filter(|it| it.id != shard.broker);
            let pending = peers.filter(|it| resolved.get(&it.id) != Some(&it.incarnation));
            Vec::from_iter(pending.filter_map(|peer| {
                let (host, port) = image.endpoint(peer.id, listener)?;
                Some((peer.id, peer.incarnation, host.to_owned(), port))
            }))
        });
        let lookups = pending
            .iter()
            .map(|(_, _, host, port)| io.resolve(host, *port));
        let results = futures::future::join_all(lookups).await;
        for ((id, incarnation, ..), result) in pending.iter().zip(&results) {
            if result.is_ok() {
                resolved.insert(*id, *incarnation);
            }
        }
        // Streams report a name that does not resolve.
        if results.iter().any(Result::is_err) {
            io.sleep_until(io.now().after_ms(PREFETCH_RETRY_MS)).await;
        } else {
            shard.metadata.changed.changed_since(seen).await;
        }
    }
}

/// Resolves when the stream must no longer be used.
pub(super) async fn obsolete<I: Io>(
    shard: &Shard<I>,
    broker: BrokerId,
    served: Incarnation,
    dialed: Dialed,
) -> StreamError {
    let replaced = replaced(shard, broker, served, (&dialed.host, dialed.port));
    select::either(revoked(dialed.revocation), replaced).await
}

/// Until another process than this one registers under the broker's id. One that ends while it is cut off says nothing on its connections,
/// and a leader that has nothing to send would not find out. It also ends when the broker advertises another address than `dialed`.
async fn replaced<I: Io>(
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
