//! Finds the addresses of a follower and races connection attempts to them, as RFC 8305 (Happy Eyeballs) does.
//!
//! An attempt includes the handshake, so an address that accepts and then hangs, or belongs to another server, does not hide the rest.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::task::Poll;

use super::handshake::HandshakeError;
use crate::io::Io;
use crate::task::select;

/// How long a lookup may take. The system's resolver asks its second name server only after five seconds.
const RESOLVE_MS_MAX: u64 = 15_000;

/// How long a lookup may take when the result of an earlier one can stand in for it.
const RESOLVE_AGAIN_MS_MAX: u64 = 1_000;

/// The next address is tried after this long, or as soon as an attempt fails.
const ATTEMPT_DELAY_MS: u64 = 250;

/// How long a connection and its handshake may take.
const ATTEMPT_MS_MAX: u64 = 3_000;

/// Looks up one follower, and remembers the last result for when the resolver is down.
#[derive(Default)]
pub struct AddressCache(RefCell<Option<(String, u16, Vec<SocketAddr>)>>);

impl AddressCache {
    /// Connects to the first address of `host` at which `attempt` succeeds.
    pub async fn dial<I: Io, T, F: Future<Output = Result<T, HandshakeError>>>(
        &self,
        io: &I,
        (host, port): (&str, u16),
        attempt: impl Fn(SocketAddr) -> F,
    ) -> Result<T, HandshakeError> {
        let last = self
            .0
            .take()
            .filter(|last| last.0 == host && last.1 == port);
        let wait_ms = last
            .as_ref()
            .map_or(RESOLVE_MS_MAX, |_| RESOLVE_AGAIN_MS_MAX);
        let found = select::until(io, io.now().after_ms(wait_ms), io.resolve(host, port)).await;
        let addresses = match (
            found.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into())),
            last,
        ) {
            (Ok(addresses), _) | (Err(_), Some((_, _, addresses))) => addresses,
            (Err(error), None) => return Err(HandshakeError::Resolve(host.to_owned(), error)),
        };
        let connected = race(io, &addresses, attempt).await?;
        // Only addresses that worked are kept, so after a failure the resolver gets its full time.
        self.0.replace(Some((host.to_owned(), port, addresses)));
        Ok(connected)
    }
}

/// The first attempt that succeeds. If none does, the error of the one that got furthest.
pub async fn race<I: Io, T, F: Future<Output = Result<T, HandshakeError>>>(
    io: &I,
    addresses: &[SocketAddr],
    attempt: impl Fn(SocketAddr) -> F,
) -> Result<T, HandshakeError> {
    let mut untried = addresses.iter().copied();
    let mut running = Vec::new();
    let mut failure: Option<HandshakeError> = None;
    loop {
        if let Some(address) = untried.next() {
            let limited = select::until(io, io.now().after_ms(ATTEMPT_MS_MAX), attempt(address));
            let timed_out =
                move || HandshakeError::Connect(address, io::ErrorKind::TimedOut.into());
            running.push(Box::pin(async move {
                limited.await.unwrap_or_else(|| Err(timed_out()))
            }));
        } else if running.is_empty() {
            return Err(failure.unwrap_or(HandshakeError::NoAddress));
        }
        let mut delay = pin!(io.sleep_until(io.now().after_ms(ATTEMPT_DELAY_MS)));
        let ended = poll_fn(|context| {
            for index in 0..running.len() {
                if let Poll::Ready(outcome) = running[index].as_mut().poll(context) {
                    drop(running.remove(index));
                    return Poll::Ready(Some(outcome));
                }
            }
            delay.as_mut().poll(context).map(|()| None)
        });
        match ended.await {
            Some(Ok(connected)) => return Ok(connected),
            Some(Err(error)) if failure.as_ref().is_none_or(|it| it.cause() < error.cause()) => {
                failure = Some(error)
            }
            Some(Err(_)) | None => {}
        }
    }
}
