//! Both sides of a TLS handshake. The shard only moves bytes: all computation runs through [`Io::run_blocking`].
//!
//! A handshake holds no shared buffer while it waits. Its bytes and rounds are limited here, and its time by the caller.

use super::cipher::RECORD_BYTES;
use super::negotiation::Negotiation;
use super::position::Position;
use super::records::Records;
use crate::io::{Gather, Io};
use crate::security::Principal;
use crate::security::tls::{ServerTls, TlsError};
use crate::task::select;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::io;
use std::sync::Arc;

/// Room for a long certificate chain, and for the first request behind it.
const RECEIVED_BYTES_MAX: usize = 64 * 1024;

/// A handshake needs two or three rounds, and one more for each record that arrives separately.
const ROUNDS_MAX: usize = 32;

/// How long a rejected peer may take to read the alert. Closing a socket with unread bytes resets it, which may discard the alert.
const LINGER_MS_MAX: u64 = 200;

/// The content types with which a peer can begin: alert and handshake. A Kafka frame starts with a byte below 7.
const FIRST_BYTES: [u8; 2] = [21, 22];

pub(in crate::connection) async fn accept<I: Io>(
    io: &I,
    socket: &I::Socket,
    tls: &Arc<ServerTls>,
) -> Result<(Box<Records>, Option<Principal>), TlsError> {
    let negotiation = complete(io, socket, Negotiation::server(&tls.config())?).await?;
    let chain = negotiation.state().peer_certificates().unwrap_or_default();
    let certificate = chain.first().cloned();
    let records = negotiation.finish()?;
    let Some(certificate) = certificate else {
        return Ok((records, None));
    };
    let tls = tls.clone();
    let principal = compute(io, move || tls.principal(&certificate)).await??;
    Ok((records, Some(principal)))
}

pub(in crate::connection) async fn connect<I: Io>(
    io: &I,
    socket: &I::Socket,
    config: Arc<ClientConfig>,
    host: &str,
) -> Result<Box<Records>, TlsError> {
    let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
    let name = name.map_err(io::Error::other)?;
    let mut negotiation = compute(io, move || Negotiation::client(&config, name)).await??;
    send(io, socket, &mut negotiation).await?;
    Ok(complete(io, socket, negotiation).await?.finish()?)
}

async fn complete<I: Io>(
    io: &I,
    socket: &I::Socket,
    mut negotiation: Negotiation,
) -> Result<Negotiation, TlsError> {
    let mut received_bytes = 0;
    for _ in 0..ROUNDS_MAX {
        let input = receive(io, socket, negotiation.position, received_bytes == 0).await?;
        received_bytes += input.len();
        if received_bytes > RECEIVED_BYTES_MAX {
            break;
        }
        let work = move || {
            let processed = negotiation.process(&input);
            (negotiation, processed)
        };
        let processed;
        (negotiation, processed) = compute(io, work).await?;
        let sent = send(io, socket, &mut negotiation).await;
        if let Err(error) = processed {
            drop(negotiation);
            let discard =
                async { while io.receive(socket).await.is_ok_and(|it| !it.is_empty()) {} };
            select::until(io, io.now().after_ms(LINGER_MS_MAX), discard).await;
            return Err(error.into());
        }
        sent?;
        if !negotiation.state().is_handshaking() {
            return Ok(negotiation);
        }
    }
    Err(TlsError::TooLarge)
}

/// Receives until a record is complete. It takes at most [`RECORD_BYTES`], which bounds the plaintext behind the handshake.
async fn receive<I: Io>(
    io: &I,
    socket: &I::Socket,
    start: Position,
    is_first: bool,
) -> Result<Vec<u8>, TlsError> {
    let (mut input, mut position) = (Vec::new(), start);
    while position.records == start.records && input.len() < RECORD_BYTES {
        let mut slice = io.receive(socket).await?;
        let first = slice.first().ok_or(TlsError::Closed)?;
        if is_first && input.is_empty() && !FIRST_BYTES.contains(first) {
            return Err(TlsError::Plaintext);
        }
        let taken = slice.split_to(slice.len().min(RECORD_BYTES - input.len()));
        position.advance(&taken);
        input.extend_from_slice(&taken);
        if !slice.is_empty() {
            io.give_back(socket, std::iter::once(slice));
        }
    }
    Ok(input)
}

async fn send<I: Io>(io: &I, socket: &I::Socket, negotiation: &mut Negotiation) -> io::Result<()> {
    let output = std::mem::take(&mut negotiation.output);
    if output.is_empty() {
        return Ok(());
    }
    io.send(socket, Gather::of(output)).await.0
}

async fn compute<I: Io, T: Send + 'static>(
    io: &I,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, TlsError> {
    let computed = io.run_blocking(work).await;
    computed.map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => TlsError::Overloaded,
        _ => error.into(),
    })
}
