//! A connection until its client is known: the TLS handshake, the wait for current metadata, and the first SASL login.
//!
//! Each has a deadline, which starts when the connection has left the login queue. Afterwards [`admits`] enforces the session's expiry.

use std::fmt::Display;
use std::sync::Arc;

use process_support::printable::Printable;
use wire::ApiKey;

use crate::connection::frame::{Frame, FrameError, FrameReader};
use crate::connection::peer::Peer;
use crate::connection::stream::Stream;
use crate::handlers::sasl_authenticate;
use crate::io::{Gather, Instant, Io};
use crate::limits::{LOGIN_FRAME_BYTES_MAX, LOGIN_MS_MAX};
use crate::replica::handshake::STREAM_API;
use crate::request::errors::RequestError;
use crate::security::DEFAULT_LISTENER;
use crate::security::sasl::SaslState;
use crate::security::tls::ServerTls;
use crate::server::clients::{Client, Clients};
use crate::server::dispatch;
use crate::server::login_queue::LoginPermit;
use crate::server::pending::{Pending, PendingRequest, Started};
use crate::task::{pace, select};

/// `None` if the handshake failed, which is then logged and counted.
pub(super) async fn accept_tls<I: Io>(
    clients: &Clients<I>,
    socket: I::Socket,
    peer: &Peer,
    tls: &Arc<ServerTls>,
    permit: &LoginPermit,
) -> Option<Stream<I>> {
    let shard = &clients.shard;
    let metrics = &shard.metrics.families.tls;
    let accepting = Stream::accept(&shard.io, socket, tls, &shard.frame_memory, metrics);
    match bounded(clients, peer, permit, accepting).await.ok()? {
        Ok((stream, principal)) => {
            permit.advance(shard.io.now());
            // With SASL, a certificate only admits the connection.
            if let (Some(principal), None) = (principal, &peer.listener.sasl) {
                peer.set_principal(principal);
            }
            Some(stream)
        }
        Err(error) => {
            match error.is_routine() {
                true => tracing::debug!(client = %peer, %error, "connection closed"),
                false => log(clients, peer, &error),
            }
            None
        }
    }
}

/// Whether the connection needs nothing of [`run`].
pub(super) fn is_open<I: Io>(client: &Client<I>) -> bool {
    !client.peer.needs_login() && has_metadata(client)
}

/// Stored metadata may have users and ACLs that were revoked since, and lacks a listener that is new.
fn has_metadata<I: Io>(client: &Client<I>) -> bool {
    let (shard, listener) = (&client.clients.shard, &client.peer.listener);
    let checks_access = listener.sasl.is_some() || shard.security.authorizer.is_some();
    let is_advertised =
        || shard.with_image(|image| image.endpoint(shard.broker, &listener.name).is_some());
    (shard.metadata.is_complete() || !checks_access)
        && (listener.name == DEFAULT_LISTENER || is_advertised())
}

/// Returns once the client's requests may be served. `permit` is that of its TLS handshake.
pub(super) async fn run<I: Io>(
    client: &Client<I>,
    frames: &mut FrameReader<I>,
    permit: Option<LoginPermit>,
) -> Result<(), RequestError> {
    let (clients, peer, shard) = (&client.clients, &client.peer, &client.clients.shard);
    let deadline = shard.io.now().after_ms(LOGIN_MS_MAX);
    if !shard
        .metadata
        .wait_until(deadline, || has_metadata(client))
        .await
    {
        let why =
            "this broker has not received current users, ACLs and listeners from the controllers";
        return Err(refuse(clients, peer, "stale_metadata", why));
    }
    if !peer.needs_login() {
        return Ok(());
    }
    let permit = match permit {
        Some(permit) => permit,
        None => {
            let queue = clients.login_queue(peer);
            queue.enter(&shard.io, client.stream.socket()).await
        }
    };
    frames.limit_frames(Some(LOGIN_FRAME_BYTES_MAX));
    let outcome = bounded(clients, peer, &permit, read_login(client, frames, &permit)).await;
    frames.limit_frames(None);
    // The writer may be waiting for a peer that reads nothing.
    outcome.inspect_err(|_| shard.io.shutdown(client.stream.socket()))?
}

async fn read_login<I: Io>(
    client: &Client<I>,
    frames: &mut FrameReader<I>,
    permit: &LoginPermit,
) -> Result<(), RequestError> {
    let io = &client.clients.shard.io;
    let failure = loop {
        if !client.peer.needs_login() {
            return Ok(());
        }
        permit.wait_for_peer(io.now());
        if let Err(error) = read_request(client, frames, permit).await {
            break error;
        }
        // A peer without a login gets one request in each turn of the shard.
        frames.release_buffers();
        pace::give_way().await;
    };
    // The deadline also covers the last response.
    frames.release_buffers();
    permit.wait_for_peer(io.now());
    client.outbox.drained().await;
    Err(failure)
}

async fn read_request<I: Io>(
    client: &Client<I>,
    frames: &mut FrameReader<I>,
    permit: &LoginPermit,
) -> Result<(), RequestError> {
    client.outbox.drained().await;
    let ended = RequestError::Unauthenticated("the client left before it had logged in");
    let frame = match frames.next().await {
        Err(FrameError::BadLength(_)) => {
            let why = "a request before the login is too large or has an invalid length";
            return Err(refuse(
                &client.clients,
                &client.peer,
                "refused_request",
                why,
            ));
        }
        frame => frame?.ok_or(ended)?,
    };
    let started = Started {
        received: frames.received(),
        at: client.clients.shard.io.now(),
    };
    permit.advance(started.at);
    match admits(client, &frame, started)? {
        true => dispatch::begin(client, frames, frame, started).await?,
        false => begin_raw(client, frames, frame, started).await?,
    };
    Ok(())
}

/// For each frame on a SASL listener: true if it is a request that may be served, and false if it is for [`begin_raw`].
pub(super) fn admits<I: Io>(
    client: &Client<I>,
    frame: &Frame,
    started: Started,
) -> Result<bool, RequestError> {
    let state = client.peer.sasl.borrow();
    if state.expects_raw_token() {
        return Ok(false);
    }
    let mut bytes = frame.parts().flatten().copied();
    let key = i16::from_be_bytes([(); 2].map(|()| bytes.next().unwrap_or(0)));
    let admitted = match ApiKey::from_i16(key) {
        Some(api) => state.admits(api, started.at),
        // A replication stream authenticates by itself.
        None if key == STREAM_API => Ok(()),
        None => Err("the request is for an unknown API"),
    };
    let refused = |why| {
        if why == SaslState::SESSION_EXPIRED {
            let metrics = &client.clients.shard.metrics.families.sasl;
            metrics.count_expired_session(&client.peer.listener.name);
        }
        refuse(&client.clients, &client.peer, "refused_request", why)
    };
    admitted.map(|()| true).map_err(refused)
}

/// Handles a token that follows SaslHandshake version 0, and has no request header.
pub(super) async fn begin_raw<I: Io>(
    client: &Client<I>,
    frames: &mut FrameReader<I>,
    frame: Frame,
    started: Started,
) -> Result<Instant, RequestError> {
    if frame.bytes() > LOGIN_FRAME_BYTES_MAX {
        return Err(RequestError::TooLarge(frame.bytes()));
    }
    let (shard, mut token, mut answer) = (&client.clients.shard, Vec::new(), Gather::default());
    frame.copy_to(&mut token);
    frames.recycle(frame);
    frames.release_buffers();
    sasl_authenticate::handle_raw(shard, &client.peer, &token, &mut answer).await?;
    let (api, begun) = (ApiKey::SaslAuthenticate, shard.io.now());
    PendingRequest::new(api, started, begun, Pending::Answered(answer)).wait_in(&client.outbox);
    dispatch::check_closing(client).map(|()| begun)
}

async fn bounded<I: Io, T>(
    clients: &Clients<I>,
    peer: &Peer,
    permit: &LoginPermit,
    step: impl Future<Output = T>,
) -> Result<T, RequestError> {
    let timed_out = async {
        permit.timed_out(&clients.shard.io).await;
        Err(("timeout", "the handshake or login took too long"))
    };
    let evicted = async {
        permit.evicted().await;
        Err((
            "evicted",
            "the login stalled while other connections waited",
        ))
    };
    let outcome = select::either(async { Ok(step.await) }, select::either(timed_out, evicted));
    (outcome.await).map_err(|(cause, why)| refuse(clients, peer, cause, why))
}

fn refuse<I: Io>(
    clients: &Clients<I>,
    peer: &Peer,
    cause: &str,
    why: &'static str,
) -> RequestError {
    let closes = &clients.shard.metrics.families.unauthenticated_closes;
    closes.with_label_values(&[cause]).inc();
    log(clients, peer, &why);
    RequestError::Unauthenticated(why)
}

pub(super) fn log<I: Io>(clients: &Clients<I>, peer: &Peer, reason: &dyn Display) {
    if let Some(suppressed) = clients.failed_logins.allow(clients.shard.io.now()) {
        let reason = reason.to_string();
        tracing::warn!(client = %peer, reason = %Printable(&reason), suppressed, "closed a connection that is not authenticated");
    }
}
