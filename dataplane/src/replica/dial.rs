//! Connects to other brokers for all shards of the process.
//!
//! The addresses of a name race. An attempt includes the handshake, so an address that accepts and
//! then hangs, or belongs to another server, does not hide the rest.
//!
//! Two brokers have up to one stream for each pair of their shards. While none of a peer's addresses
//! accepts a connection, one stream at a time probes it, and the others share the result.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use control_api::ids::{BrokerId, Incarnation};
use control_api::resolver;
use futures::channel::oneshot;
use futures::future::{FutureExt, Shared};

use super::handshake::HandshakeError;
use crate::io::{Instant, Io};
use crate::task::select;

/// How long a lookup may take. The system's resolver asks its second name server only after five seconds.
const RESOLVE_MS_MAX: u64 = 15_000;

/// The next address is tried after this long, or as soon as an attempt fails.
const ATTEMPT_DELAY_MS: u64 = 250;

/// How long a connection and its handshake may take.
const ATTEMPT_MS_MAX: u64 = 3_000;

/// The pause between probes is a quarter of the outage so far, and at most this.
const PROBE_PAUSE_MS_MAX: u64 = 250;

/// A broker as the metadata shows it. After any change, it is dialed at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub broker: BrokerId,
    pub incarnation: Incarnation,
    pub host: String,
    pub port: u16,
}

/// Clones share their state, which is locked only to open a connection.
#[derive(Clone, Default)]
pub struct Dialer(Arc<Mutex<BTreeMap<BrokerId, Peer>>>);

#[derive(Default)]
struct Peer {
    /// The address of the last successful handshake, which is tried first.
    preferred: Option<SocketAddr>,
    outage: Option<Outage>,
}

struct Outage {
    target: Target,
    since: Instant,
    error: Arc<HandshakeError>,
    next_probe: Instant,
    probe: Option<Probe>,
}

#[derive(Clone)]
struct Probe {
    /// Resolves when the probing stream drops the sender.
    ended: Shared<oneshot::Receiver<()>>,
    /// Another stream takes over then, in case the probing shard is stuck.
    deadline: Instant,
}

enum Permission {
    /// With a sender, this connection is the probe.
    Connect(Option<oneshot::Sender<()>>),
    Wait(Probe),
    Fail(Arc<HandshakeError>),
}

impl Dialer {
    /// Connects to the first address of the target at which `handshake` succeeds.
    pub async fn dial<I: Io, T, F: Future<Output = Result<T, HandshakeError>>>(
        &self,
        io: &I,
        target: &Target,
        handshake: impl Fn(I::Socket, SocketAddr) -> F,
    ) -> Result<T, HandshakeError> {
        let probe = loop {
            match self.ask(target, io.now()) {
                Permission::Connect(probe) => break Cell::new(probe),
                Permission::Wait(probe) => select::until(io, probe.deadline, probe.ended).await,
                Permission::Fail(error) => return Err(HandshakeError::Unreachable(error)),
            };
        };
        let is_reached = Cell::new(false);
        let attempt = async |address| {
            let socket = io.connect(address).await;
            let socket = socket.map_err(|error| HandshakeError::Connect(address, error))?;
            // A handshake concerns one shard of the peer, so its failure must not stop other streams.
            is_reached.set(true);
            self.update(target, |peer| peer.outage = None);
            drop(probe.take());
            let opened = handshake(socket, address).await?;
            self.update(target, |peer| peer.preferred = Some(address));
            Ok(opened)
        };
        let connected = match self.addresses(io, target).await {
            Ok(addresses) => race(io, &addresses, attempt).await,
            Err(error) => Err(HandshakeError::Resolve(target.host.clone(), error)),
        };
        match connected {
            Err(error) if !is_reached.get() => Err(self.record_outage(target, io.now(), error)),
            connected => connected,
        }
    }

    async fn addresses<I: Io>(&self, io: &I, target: &Target) -> io::Result<Vec<SocketAddr>> {
        let deadline = io.now().after_ms(RESOLVE_MS_MAX);
        let found = select::until(io, deadline, io.resolve(&target.host, target.port)).await;
        let mut addresses = found.ok_or(io::ErrorKind::TimedOut)??;
        let preferred = self.update(target, |peer| peer.preferred);
        addresses.sort_by_key(|address| Some(*address) != preferred);
        Ok(addresses)
    }

    fn ask(&self, target: &Target, now: Instant) -> Permission {
        let mut peers = self.lock();
        let outage = &mut peers.entry(target.broker).or_default().outage;
        let Some(outage) = outage.as_mut().filter(|it| it.target == *target) else {
            return Permission::Connect(None);
        };
        if let Some(probe) = &outage.probe
            && now < probe.deadline
            && probe.ended.clone().now_or_never().is_none()
        {
            return Permission::Wait(probe.clone());
        }
        if now < outage.next_probe {
            return Permission::Fail(outage.error.clone());
        }
        let (sender, ended) = oneshot::channel();
        outage.probe = Some(Probe {
            ended: ended.shared(),
            // Later than the attempt's own timeout.
            deadline: now.after_ms(2 * ATTEMPT_MS_MAX),
        });
        Permission::Connect(Some(sender))
    }

    fn record_outage(
        &self,
        target: &Target,
        now: Instant,
        error: HandshakeError,
    ) -> HandshakeError {
        let error = Arc::new(error);
        self.update(target, |peer| {
            let known = peer.outage.take().filter(|it| it.target == *target);
            let since = known.as_ref().map_or(now, |it| it.since);
            let outage_ms = now.nanos_since(since) / 1_000_000;
            peer.outage = Some(Outage {
                target: target.clone(),
                since,
                error: error.clone(),
                next_probe: now.after_ms(PROBE_PAUSE_MS_MAX.min(outage_ms / 4)),
                probe: known.and_then(|it| it.probe),
            });
        });
        HandshakeError::Unreachable(error)
    }

    fn update<T>(&self, target: &Target, change: impl FnOnce(&mut Peer) -> T) -> T {
        change(self.lock().entry(target.broker).or_default())
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<BrokerId, Peer>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The first attempt that succeeds. If none does, the error of the one that got furthest.
pub async fn race<I: Io, T, F: Future<Output = Result<T, HandshakeError>>>(
    io: &I,
    addresses: &[SocketAddr],
    attempt: impl Fn(SocketAddr) -> F,
) -> Result<T, HandshakeError> {
    let limited = |address| {
        let timed_out = move || HandshakeError::Connect(address, io::ErrorKind::TimedOut.into());
        select::until(io, io.now().after_ms(ATTEMPT_MS_MAX), attempt(address))
            .map(move |ended| ended.unwrap_or_else(|| Err(timed_out())))
    };
    let delay = || io.sleep_until(io.now().after_ms(ATTEMPT_DELAY_MS));
    let raced = resolver::race(addresses, limited, delay).await;
    raced.map_err(|errors| {
        let furthest = errors.into_iter().rev().max_by_key(HandshakeError::cause);
        furthest.unwrap_or(HandshakeError::NoAddress)
    })
}
