//! A connection between two processes of a cluster, from the first packet until each knows who the other is: TCP, TLS where this
//! process has a certificate, and the handshake over it.
//!
//! Everything that talks to a controller's port or serves it comes through [`connect`] and [`accept`], and sees only a
//! [`Stream`] afterwards.

use crate::handshake::{self, Client, HandshakeError, Party, Role, Server, TLS_HANDSHAKE};
use crate::latency::Latency;
use crate::resolver;
use crate::secret::{Replacement, Revocation, Secret};
use crate::server_security::ServerSecurity;
use crate::tls::{self, Tls, TlsFiles};
use socket2::{SockRef, TcpKeepalive};
use std::fmt::Display;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf, ReadHalf, WriteHalf};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use tracing::{debug, warn};

const LOOKUP_TIME_MAX: Duration = Duration::from_millis(500);
/// Refusals are not worth more than a line in so long.
const REFUSAL_LOG_PAUSE: Duration = Duration::from_secs(1);
/// For so long whoever was refused may take up why, and so many bytes of what it had to say are thrown away meanwhile.
const PARTING_TIME_MAX: Duration = Duration::from_millis(200);
const PARTING_BYTES_MAX: u64 = 16 << 10;

/// Firewalls drop connections that are idle, some after less than a minute.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new()
    .with_time(Duration::from_secs(10))
    .with_interval(Duration::from_secs(5))
    .with_retries(4);

/// What a process shows to be let in, and demands of those it talks to: a secret, a certificate, both, or neither. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    pub(crate) secret: Secret,
    tls: Option<Tls>,
    /// Peers without TLS are accepted, and connected to.
    is_tls_optional: bool,
    replication: SecretSource,
    refusals: Arc<Refusals>,
}

/// Where the secret comes from with which two brokers authenticate a replication stream.
#[derive(Clone, Debug, Default)]
pub enum SecretSource {
    /// The cluster has no credentials.
    #[default]
    None,
    /// The cluster's secret file.
    File(Secret),
    /// A TLS handshake for each stream, in a cluster that has certificates and no secret file.
    Tls(Tls),
}

impl From<Secret> for Credentials {
    fn from(secret: Secret) -> Self {
        Credentials::new(secret, None)
    }
}

impl Credentials {
    /// The error is one line that names the file.
    pub fn load(secret_file: Option<&Path>, tls: Option<TlsFiles>) -> Result<Self, String> {
        let secret = Secret::load(secret_file)?;
        Ok(Credentials::new(secret, tls.map(Tls::load).transpose()?))
    }

    fn new(secret: Secret, tls: Option<Tls>) -> Self {
        let replication = match &tls {
            _ if secret.is_some() => SecretSource::File(secret.clone()),
            Some(tls) => SecretSource::Tls(tls.clone()),
            None => SecretSource::None,
        };
        Credentials {
            secret,
            tls,
            is_tls_optional: false,
            replication,
            refusals: Arc::default(),
        }
    }

    /// For the time in which a cluster turns mutual TLS on or off. The error is one line.
    pub fn with_optional_tls(mut self, is_optional: bool) -> Result<Self, String> {
        if is_optional && !(self.secret.is_some() && self.tls.is_some()) {
            let text =
                "--tls-optional needs --tls-cert, and --secret-file for the peers without TLS";
            return Err(text.to_owned());
        }
        self.is_tls_optional = is_optional;
        Ok(self)
    }

    /// For a server, once.
    pub fn reload_secret_in_background(&self) -> io::Result<()> {
        self.secret.reload_in_background(Replacement::InSteps)
    }

    /// As [`Secret::watch_revocation`].
    pub fn watch_revocation(&self) -> Revocation {
        self.secret.watch_revocation()
    }

    pub fn tls(&self) -> Option<&Tls> {
        self.tls.as_ref()
    }

    pub fn describe(&self) -> ServerSecurity {
        ServerSecurity {
            secret_ids: self.secret.ids(),
            secret_rejection: self.secret.rejection(),
            has_tls: self.tls.is_some(),
            is_tls_optional: self.is_tls_optional,
            only_audits: false,
        }
    }

    /// For replication streams, which are not opened here.
    pub fn secret(&self) -> &SecretSource {
        &self.replication
    }

    /// A process that can demand nothing talks to its own machine only.
    fn admits(&self, address: IpAddr) -> bool {
        self.secret.is_some() || self.tls.is_some() || address.to_canonical().is_loopback()
    }

    /// Whether all of these `host:port` may be served or joined; the error is one line for the operator.
    pub fn check_addresses<'a>(
        &self,
        addresses: impl IntoIterator<Item = &'a str>,
    ) -> Result<(), String> {
        if self.secret.is_some() || self.tls.is_some() {
            return Ok(());
        }
        let addresses = Vec::from_iter(addresses);
        // A name that does not resolve in time is checked when it is connected to.
        let resolved = resolver::resolve_within(&addresses, LOOKUP_TIME_MAX);
        for (address, resolved) in addresses.iter().zip(resolved) {
            if resolved.iter().any(|one| !self.admits(one.ip())) {
                return Err(format!(
                    "{address} is not a loopback address, so authentication is required; set --secret-file or --tls-cert"
                ));
            }
        }
        Ok(())
    }

    /// Whether others can connect to this process at `address`, as far as its certificate goes.
    pub fn check_serves(&self, address: &str) -> Result<(), String> {
        self.tls
            .as_ref()
            .map_or(Ok(()), |tls| tls.check_serves(address))
    }

    async fn open(&self, tcp: TcpStream, address: &str) -> Result<Transport, HandshakeError> {
        let Some(tls) = &self.tls else {
            return Ok(Transport::Plain(tcp));
        };
        let name = tls::server_name(address)?;
        let connector = TlsConnector::from(tls.configs().await.client);
        match connector.connect(name, tcp).await {
            Err(error) if self.is_tls_optional && tls::is_declined(&error) => {
                let tcp = resolver::connect(address).await?;
                set_options(&tcp)?;
                Ok(Transport::Plain(tcp))
            }
            stream => Ok(Transport::Tls(Box::new(stream?.into()))),
        }
    }

    async fn take(&self, tcp: TcpStream) -> Result<Transport, HandshakeError> {
        let Some(tls) = &self.tls else {
            return Ok(Transport::Plain(tcp));
        };
        let mut first = [0];
        if self.is_tls_optional && tcp.peek(&mut first).await? == 1 && first[0] != TLS_HANDSHAKE[0]
        {
            return Ok(Transport::Plain(tcp));
        }
        let acceptor = TlsAcceptor::from(tls.configs().await.server);
        match acceptor.accept(tcp).into_fallible().await {
            Ok(stream) => Ok(Transport::Tls(Box::new(stream.into()))),
            Err((error, mut tcp)) => {
                part(&mut tcp).await;
                Err(error.into())
            }
        }
    }
}

/// Closes in such a way that the other side can still read why: bytes of its that nobody read would have the kernel cut it off.
async fn part<S: AsyncRead + AsyncWrite + Unpin>(stream: &mut S) {
    let parting = async {
        stream.shutdown().await?;
        let mut rest = stream.take(PARTING_BYTES_MAX);
        tokio::io::copy(&mut rest, &mut tokio::io::sink()).await
    };
    let _ = timeout(PARTING_TIME_MAX, parting).await;
}

/// TLS and the proof of the secret together.
const HANDSHAKE_ROUND_TRIPS: u32 = 5;

/// Connects to a controller at `host:port`. `wanted`: the member that must answer, 0 for any. `time`: for the connection, and
/// again for everything until both know each other. On a slow link, the handshake gets more.
pub async fn connect(
    address: &str,
    party: &Party,
    role: Role,
    wanted: u64,
    time: Duration,
) -> Result<(Stream, Server), HandshakeError> {
    connect_measured(address, party, role, wanted, time, &Latency::default()).await
}

/// As [`connect`]. It records the round trip as soon as TCP has connected.
pub(crate) async fn connect_measured(
    address: &str,
    party: &Party,
    role: Role,
    wanted: u64,
    time: Duration,
    latency: &Latency,
) -> Result<(Stream, Server), HandshakeError> {
    let late = |_| io::Error::from(io::ErrorKind::TimedOut);
    let began = tokio::time::Instant::now();
    let tcp = timeout(time, resolver::connect(address))
        .await
        .map_err(late)??;
    set_options(&tcp)?;
    let round_trip = began.elapsed();
    latency.record(round_trip);
    let introducing = async {
        let peer = tcp.peer_addr()?;
        if !party.credentials.admits(peer.ip()) {
            return Err(HandshakeError::Unprotected(peer));
        }
        let mut stream = Stream::new(party.credentials.open(tcp, address).await?, party);
        let server = handshake::offer(&mut stream, party, role, wanted).await?;
        Ok((stream, server))
    };
    let connected = timeout(time + round_trip * HANDSHAKE_ROUND_TRIPS, introducing).await;
    let connected = connected.unwrap_or_else(|elapsed| Err(late(elapsed).into()));
    // An operator's command says it itself.
    if let (Err(error), Role::Controller | Role::Broker) = (&connected, role) {
        let refusals = &party.credentials.refusals;
        refusals.add("handshake with a controller failed", &address, error);
    }
    connected
}

/// The server's side; the caller bounds the time.
pub async fn accept(tcp: TcpStream, party: &Party) -> Result<(Stream, Client), HandshakeError> {
    set_options(&tcp)?;
    let peer = tcp.peer_addr()?;
    if !party.credentials.admits(peer.ip()) {
        return Err(HandshakeError::Unprotected(peer));
    }
    let mut stream = Stream::new(party.credentials.take(tcp).await?, party);
    let accepted = handshake::accept(&mut stream, party).await;
    if matches!(accepted, Err(HandshakeError::SpeaksTls)) {
        part(&mut stream).await;
    }
    Ok((stream, accepted?))
}

fn set_options(tcp: &TcpStream) -> io::Result<()> {
    tcp.set_nodelay(true)?;
    SockRef::from(tcp).set_tcp_keepalive(&KEEPALIVE)
}

/// Says why connections come to nothing, but not as often as somebody tries.
#[derive(Debug, Default)]
pub struct Refusals {
    silent_until: Mutex<Option<Instant>>,
}

impl Refusals {
    /// `peer`: who is at the other end.
    pub fn add(&self, what: &str, peer: &dyn Display, error: &HandshakeError) {
        // A connection that says nothing, or ends, is nobody's mistake: a port scan, a health check.
        if matches!(error, HandshakeError::Io(_)) {
            debug!(%peer, %error, "connection closed before the handshake completed");
            return;
        }
        let now = Instant::now();
        let silent_until = self.silent_until.lock();
        let mut silent_until = silent_until.unwrap_or_else(PoisonError::into_inner);
        if silent_until.is_none_or(|until| until <= now) {
            *silent_until = Some(now + REFUSAL_LOG_PAUSE);
            warn!(%peer, %error, "{what}");
        }
    }
}

/// Bytes to and from a process that has proved who it is. What was written is on its way once it was flushed.
pub struct Stream {
    transport: Transport,
    revocation: Revocation,
}

enum Transport {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

pub type Reader = ReadHalf<Stream>;
pub type Writer = WriteHalf<Stream>;

impl Stream {
    fn new(transport: Transport, party: &Party) -> Stream {
        Stream {
            transport,
            revocation: party.credentials.watch_revocation(),
        }
    }

    /// The peer may have only the secret that was removed, whichever side has connected.
    fn admitted(&mut self) -> io::Result<&mut Transport> {
        if self.revocation.has_happened() {
            let text = "a cluster secret was removed, so the peer must authenticate again";
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, text));
        }
        Ok(&mut self.transport)
    }

    /// The subject of the other side's certificate.
    pub fn peer_subject(&self) -> Option<String> {
        let Transport::Tls(stream) = &self.transport else {
            return None;
        };
        let certificate = stream.get_ref().1.peer_certificates()?.first()?;
        let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
        Some(certificate.subject().to_string())
    }

    /// Makes the connection fail once sent data has gone unacknowledged for this long. That also
    /// happens if the other side stops reading, so it suits only small messages.
    pub fn limit_unacknowledged_time(&self, time: Duration) -> io::Result<()> {
        let tcp = match &self.transport {
            Transport::Plain(tcp) => tcp,
            Transport::Tls(stream) => stream.get_ref().0,
        };
        SockRef::from(tcp).set_tcp_user_timeout(Some(time))
    }

    /// For a task that reads and one that writes.
    pub fn split(self) -> (Reader, Writer) {
        tokio::io::split(self)
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut().admitted()? {
            Transport::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Transport::Tls(stream) => Pin::new(stream).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut().admitted()? {
            Transport::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Transport::Tls(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut().admitted()? {
            Transport::Plain(stream) => Pin::new(stream).poll_flush(context),
            Transport::Tls(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().transport {
            Transport::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Transport::Tls(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_secret_only_this_machine_is_served_and_joined() {
        let none = Credentials::load(None, None).unwrap();
        for own in [
            "127.0.0.1:1",
            "[::1]:1",
            "localhost:1",
            "[::ffff:127.0.0.1]:1",
        ] {
            assert_eq!(none.check_addresses([own]), Ok(()), "{own}");
        }
        for other in ["10.0.0.1:1", "0.0.0.0:1", "[::]:1", "[2001:db8::1]:1"] {
            let error = none.check_addresses(["127.0.0.1:1", other]).unwrap_err();
            assert!(
                error.contains(other) && error.contains("--secret-file"),
                "{error}"
            );
        }
    }
}
