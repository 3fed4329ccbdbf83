//! Connections that arrive while clients are at the connection limit. Only a replication stream gets through.
//!
//! Brokers connect to the client port, so the first frame decides: a replication hello goes on to authenticate, and anything else is
//! closed without a response. A few connections wait for that frame at a time, and a new one evicts the oldest.

use std::cell::Cell;
use std::rc::Rc;

use control_api::failures::FailureKind;

use super::clients::Clients;
use super::connection;
use crate::connection::peer::Peer;
use crate::connection::stream::Stream;
use crate::io::{Instant, Io};
use crate::limits::OVERFLOW_CONNECTIONS_MAX;
use crate::replica::handshake;
use crate::task::bounded::BoundedTasks;
use crate::task::select;

/// A broker sends its hello as soon as it has connected.
const HELLO_MS_MAX: u64 = 500;
const TLS_HELLO_MS_MAX: u64 = 2_000;

/// Accepting pauses this long after each `OVERFLOW_CONNECTIONS_MAX / 2` connections, so none is evicted before it was read.
const BURST_PAUSE_MS: u64 = 2;

const WARN_INTERVAL_MS: u64 = 10_000;

/// A limit on all of a broker's connections. The lower one compares as less.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Limit {
    pub(super) connections: usize,
    pub(super) remedy: &'static str,
}

pub(super) struct Overflow<I: Io> {
    clients: Rc<Clients<I>>,
    waiting: BoundedTasks,
    accepted: Cell<usize>,
    warned: Cell<Option<Instant>>,
}

impl<I: Io> Overflow<I> {
    pub(super) fn new(clients: Rc<Clients<I>>) -> Rc<Self> {
        Rc::new(Overflow {
            clients,
            waiting: BoundedTasks::new(OVERFLOW_CONNECTIONS_MAX),
            accepted: Cell::new(0),
            warned: Cell::new(None),
        })
    }

    /// Takes a connection beyond the broker's `limit`, or beyond a narrower one. The caller accepts the next one when this returns.
    pub(super) async fn take(self: &Rc<Self>, socket: I::Socket, peer: Peer, limit: Option<Limit>) {
        let io = &self.clients.shard.io;
        io.spawn(self.clone().screen(socket, peer, limit));
        self.accepted.set(self.accepted.get() + 1);
        if self
            .accepted
            .get()
            .is_multiple_of(OVERFLOW_CONNECTIONS_MAX / 2)
        {
            io.sleep_until(io.now().after_ms(BURST_PAUSE_MS)).await;
        }
    }

    /// Only the replication listener spends a TLS handshake on a connection that it may close.
    async fn receive_hello(&self, socket: I::Socket, peer: &Peer) -> Option<(Stream<I>, Vec<u8>)> {
        let (shard, io) = (&self.clients.shard, &self.clients.shard.io);
        let stream = match &peer.listener.tls {
            None => Stream::plain(socket),
            Some(_) if peer.listener.name != shard.security.inter_broker.name => return None,
            Some(tls) => {
                let (memory, metrics) = (&shard.frame_memory, &shard.metrics.families.tls);
                let accepted = Stream::accept(io, socket, tls, memory, metrics).await;
                accepted.ok()?.0
            }
        };
        let first = handshake::receive(io, &stream, handshake::HELLO_BYTES_MAX).await;
        let hello = first.ok().filter(|first| handshake::is_hello(first))?;
        Some((stream, hello))
    }

    async fn screen(self: Rc<Self>, socket: I::Socket, peer: Peer, limit: Option<Limit>) {
        let io = &self.clients.shard.io;
        let first = self.receive_hello(socket, &peer);
        let ms_max = (peer.listener.tls.as_ref()).map_or(HELLO_MS_MAX, |_| TLS_HELLO_MS_MAX);
        let limited = select::until(io, io.now().after_ms(ms_max), first);
        if let Some(Some(Some((stream, hello)))) = self.waiting.run(limited).await {
            return connection::hand_stream_on(&self.clients.shard, stream, peer.address, hello)
                .await;
        }
        // The narrower limits report for themselves.
        let Some(Limit {
            connections,
            remedy,
        }) = limit
        else {
            return;
        };
        let refused = &self.clients.shard.metrics.families.quotas.refused;
        refused.broker_connections.inc();
        let text = format_args!("it is at its limit of {connections}; {remedy}");
        let kind = FailureKind::RefusedConnection;
        (self.clients.refusals).report(&self.clients.shard, kind, text);
        let now = io.now();
        if self
            .warned
            .get()
            .is_none_or(|at| now >= at.after_ms(WARN_INTERVAL_MS))
        {
            self.warned.set(Some(now));
            tracing::warn!(
                limit = connections,
                "rejecting connections: the connection limit is reached; {remedy}"
            );
        }
    }
}
