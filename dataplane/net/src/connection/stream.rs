//! A connection's byte stream, in plaintext or over TLS, for clients and for replication.
//!
//! A plaintext stream passes each call to its socket. One task may receive while another one sends. A send or a
//! [`Stream::receive_into`] that is dropped before it ends makes the stream unusable.

use super::frame_memory::FrameMemory;
use super::tls::handshake;
use super::tls::records::Records;
use super::tls::session::Session;
use crate::io::{Buffer, Gather, Io};
use crate::metrics::tls::TlsMetrics;
use crate::security::Principal;
use crate::security::tls::{ClientTls, ServerTls};
use std::io;
use std::rc::Rc;
use std::sync::Arc;

pub use crate::security::tls::TlsError;

/// Clones are handles to the same stream.
#[derive(Clone)]
pub struct Stream<I: Io> {
    socket: I::Socket,
    pub(super) tls: Option<Rc<Session>>,
}

/// A stream on its way to another shard, with its TLS state and everything that was received but not read.
pub struct StreamHandoff<I: Io> {
    socket: I::Handoff,
    tls: Option<Box<Records>>,
}

impl<I: Io> StreamHandoff<I> {
    pub fn plain(socket: I::Handoff) -> Self {
        StreamHandoff { socket, tls: None }
    }
}

impl<I: Io> Stream<I> {
    pub fn plain(socket: I::Socket) -> Self {
        Stream { socket, tls: None }
    }

    /// Runs the server's side of a TLS handshake. The principal is that of the client's certificate, if it has presented one. The
    /// caller sets the deadline: a dropped handshake is counted as a timeout.
    pub async fn accept(
        io: &I,
        socket: I::Socket,
        tls: &Arc<ServerTls>,
        memory: &Rc<FrameMemory>,
        metrics: &TlsMetrics,
    ) -> Result<(Self, Option<Principal>), TlsError> {
        let mut outcome = HandshakeOutcome {
            metrics,
            failure: Some("timeout"),
        };
        let accepted = handshake::accept(io, &socket, tls).await;
        outcome.failure = accepted.as_ref().err().map(TlsError::reason);
        let (records, principal) = accepted?;
        let tls = Some(Session::new(records, memory));
        Ok((Stream { socket, tls }, principal))
    }

    /// Runs the client's side of a TLS handshake with `host`. The caller sets the deadline.
    pub async fn connect(
        io: &I,
        socket: I::Socket,
        tls: &ClientTls,
        host: &str,
        memory: &Rc<FrameMemory>,
    ) -> Result<Self, TlsError> {
        Stream::connect_with(io, socket, tls.config(), host, memory).await
    }

    pub async fn connect_with(
        io: &I,
        socket: I::Socket,
        config: Arc<rustls::ClientConfig>,
        host: &str,
        memory: &Rc<FrameMemory>,
    ) -> Result<Self, TlsError> {
        let records = handshake::connect(io, &socket, config, host).await?;
        let tls = Some(Session::new(records, memory));
        Ok(Stream { socket, tls })
    }

    pub fn socket(&self) -> &I::Socket {
        &self.socket
    }

    /// Bytes of TLS records that this shard has passed to the socket; `None` without TLS.
    pub fn encrypted_bytes(&self) -> Option<u64> {
        self.tls.as_ref().map(|session| session.sent_bytes())
    }

    /// As [`Io::send`].
    pub async fn send(&self, io: &I, message: Gather) -> (io::Result<()>, Gather) {
        match &self.tls {
            None => io.send(&self.socket, message).await,
            // Boxed, so that the future of a plaintext connection stays small.
            Some(session) => Box::pin(session.send(io, &self.socket, message)).await,
        }
    }

    /// As [`Io::receive_into`].
    pub async fn receive_into(
        &self,
        io: &I,
        buffer: Buffer,
        bytes: usize,
    ) -> (io::Result<usize>, Buffer) {
        let Some(session) = &self.tls else {
            return io.receive_into(&self.socket, buffer, bytes).await;
        };
        // Boxed, so that the future of a plaintext connection stays small.
        Box::pin(session.read_into(io, &self.socket, buffer, bytes)).await
    }

    /// Ends both directions. A TLS peer is first sent `close_notify`, or the alert of the error that ended the session.
    pub async fn close(&self, io: &I) {
        if let Some(session) = &self.tls {
            Box::pin(session.close(io, &self.socket)).await;
        }
        io.shutdown(&self.socket);
    }

    /// As [`Io::hand_off_used`]. No send or receive may be under way, and no clone may be used afterwards.
    pub async fn hand_off(&self, io: &I) -> io::Result<StreamHandoff<I>> {
        let tls = self.tls.as_ref().map(|session| session.take());
        Ok(StreamHandoff {
            tls: tls.transpose()?,
            socket: io.hand_off_used(self.socket.clone()).await?,
        })
    }

    pub fn take_over(io: &I, handoff: StreamHandoff<I>, memory: &Rc<FrameMemory>) -> Self {
        Stream {
            socket: io.take_over(handoff.socket),
            tls: handoff.tls.map(|records| Session::new(records, memory)),
        }
    }
}

/// Counts a handshake when it ends or is dropped.
struct HandshakeOutcome<'a> {
    metrics: &'a TlsMetrics,
    failure: Option<&'static str>,
}

impl Drop for HandshakeOutcome<'_> {
    fn drop(&mut self) {
        let failures = &self.metrics.handshake_failures;
        match self.failure {
            None => self.metrics.handshakes.inc(),
            Some(reason) => failures.with_label_values(&[reason]).inc(),
        }
    }
}
