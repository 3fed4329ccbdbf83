//! How a stream between two brokers begins, on the inter-broker listener. If that has TLS, all of this runs inside the TLS session.
//!
//! ```text
//!  leader's shard                                       any shard of the follower's broker
//!    | hello: API 32000, who, to whom, which shard, nonce   |      looks like a request, so that any broker can refuse it
//!    |----------------------------------------------------->|      the socket goes to the shard that is asked for
//!    |<-- answer: verdict, process, shards, nonce, HMAC ----|
//!    |--- HMAC over both ---------------------------------->|      the stream is open
//! ```
//! Both prove that they know a secret, over nonces that are new each time. It is the cluster's secret file if there is one. With
//! certificates alone the hello has version 2, a mutual TLS handshake follows it, one frame per flight, and yields the secret. A broker
//! without credentials admits only its own machine.

use control_api::ids::{BrokerEpoch, BrokerId, Incarnation};
use control_api::secret::{PROOF_BYTES, Secret};
use control_api::secured::SecretSource;
use control_api::tls::KeyExchange;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use wire::Reader;

use super::cause::Cause;
use super::protocol::{ProtocolError, VERSION};
use crate::connection::stream::{Stream, TlsError};
use crate::io::{Buffer, Gather, Io};
use crate::task::pace;

/// No Kafka API has this key, and it is never advertised.
pub const STREAM_API: i16 = 32_000;

/// The version of a hello that a TLS handshake follows.
const VERSION_TLS: i16 = 2;

/// The versions of a hello that opens a call stream, without and with a TLS handshake. Earlier releases refuse them.
const VERSION_CALLS: i16 = 3;
const VERSION_CALLS_TLS: i16 = 4;

pub const HELLO_BYTES_MAX: usize = 256;

/// A flight holds a certificate chain. A side receives at most two flights.
const TLS_FLIGHT_BYTES_MAX: usize = 64 * 1024;
const TLS_FLIGHTS_MAX: usize = 2;

const NONCE_BYTES: usize = 32;
const CLUSTER_ID_BYTES_MAX: usize = 64;

const FOLLOWER: &[u8] = b"millrace follower";
const LEADER: &[u8] = b"millrace leader";

/// What a broker demands of another one at some address.
#[derive(Clone, Debug)]
pub struct Admission {
    secret: SecretSource,
    is_local: bool,
}

impl Admission {
    pub fn new(secret: SecretSource, peer: SocketAddr) -> Admission {
        Admission {
            secret,
            is_local: peer.ip().to_canonical().is_loopback(),
        }
    }

    fn admits(&self) -> bool {
        !matches!(self.secret, SecretSource::None) || self.is_local
    }

    pub fn uses_tls(&self) -> bool {
        matches!(self.secret, SecretSource::Tls(_))
    }
}

/// What a stream carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Replication,
    /// Transaction requests. The caller has the leader's part in the handshake.
    Calls,
}

/// What a leader's shard wants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    pub purpose: Purpose,
    pub uses_tls: bool,
    pub from: BrokerId,
    pub from_epoch: BrokerEpoch,
    pub to: BrokerId,
    pub to_shard: u32,
    pub cluster_id: String,
    pub nonce: [u8; NONCE_BYTES],
}

/// What the other broker says of itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Welcome {
    pub incarnation: Incarnation,
    /// How many there are: the follower of each partition is on one of them.
    pub shards: u32,
}

#[derive(Debug, thiserror::Error)]
pub enum HandshakeError {
    #[error("cannot resolve {0}: {1}")]
    Resolve(String, io::Error),
    #[error("the peer has no known address")]
    NoAddress,
    #[error(
        "the follower does not advertise the inter-broker listener {0}: add it to the follower's --listeners, or change --inter-broker-listener-name"
    )]
    NoListener(String),
    #[error("cannot open a TLS connection to {0}: {1}")]
    Transport(SocketAddr, TlsError),
    #[error("cannot connect to {0}: {1}")]
    Connect(SocketAddr, io::Error),
    /// A failure to resolve or connect, which all streams to the peer share.
    #[error(transparent)]
    Unreachable(Arc<HandshakeError>),
    #[error("the handshake failed: {0}")]
    Io(#[from] io::Error),
    #[error("invalid handshake: {0}")]
    Protocol(#[from] ProtocolError),
    #[error("the peer closed the connection during the handshake; see its log")]
    Ended,
    #[error("the handshake timed out")]
    TimedOut,
    #[error("authentication failed: the peer has a different cluster secret")]
    Secret,
    #[error("TLS authentication failed: {0}")]
    Tls(String),
    #[error(
        "only one of the two brokers authenticates with a TLS certificate: use the same kind of credentials and the same release on all \
         brokers"
    )]
    Method,
    #[error(
        "handshake rejected: the follower has a different broker id or cluster id or is not registered yet, or the leader was superseded"
    )]
    Other,
    #[error(
        "the peer is on another host, and this broker has no credentials: set --secret-file or --tls-cert"
    )]
    Unprotected,
}

impl HandshakeError {
    pub fn cause(&self) -> Cause {
        match self {
            Self::Resolve(..) | Self::NoAddress | Self::NoListener(_) => Cause::Resolve,
            Self::Transport(_, TlsError::Protocol(_)) => Cause::Authentication,
            Self::Transport(..) => Cause::Handshake,
            Self::Connect(..) => Cause::Connect,
            Self::Unreachable(error) => error.cause(),
            Self::Io(_) | Self::Ended | Self::TimedOut => Cause::Handshake,
            Self::Protocol(_) => Cause::Protocol,
            Self::Secret | Self::Tls(_) | Self::Method | Self::Unprotected => Cause::Authentication,
            Self::Other => Cause::Refused,
        }
    }
}

/// Whether what looks like a request begins a stream.
pub fn is_hello(request: &[u8]) -> bool {
    request.starts_with(&STREAM_API.to_be_bytes())
}

impl Hello {
    fn write(&self, bytes: &mut Vec<u8>) {
        bytes.extend(STREAM_API.to_be_bytes());
        let version = match (self.purpose, self.uses_tls) {
            (Purpose::Replication, false) => VERSION.into(),
            (Purpose::Replication, true) => VERSION_TLS,
            (Purpose::Calls, false) => VERSION_CALLS,
            (Purpose::Calls, true) => VERSION_CALLS_TLS,
        };
        bytes.extend(version.to_be_bytes());
        bytes.extend(self.from.0.to_be_bytes());
        bytes.extend(self.from_epoch.0.to_be_bytes());
        bytes.extend(self.to.0.to_be_bytes());
        bytes.extend(self.to_shard.to_be_bytes());
        bytes.extend(self.nonce);
        bytes.extend(self.cluster_id.bytes());
    }

    pub fn read(bytes: &[u8]) -> Result<Hello, ProtocolError> {
        let mut reader = Reader::new(bytes);
        let (api, version) = (reader.read_i16()?, reader.read_i16()?);
        let is_calls = [VERSION_CALLS, VERSION_CALLS_TLS].contains(&version);
        let is_replication = [VERSION.into(), VERSION_TLS].contains(&version);
        let known = api == STREAM_API && (is_replication || is_calls);
        let hello = Hello {
            purpose: match is_calls {
                true => Purpose::Calls,
                false => Purpose::Replication,
            },
            uses_tls: [VERSION_TLS, VERSION_CALLS_TLS].contains(&version),
            from: BrokerId(reader.read_i32()?),
            from_epoch: BrokerEpoch(reader.read_i64()? as u64),
            to: BrokerId(reader.read_i32()?),
            to_shard: reader.read_i32()? as u32,
            nonce: reader.read_array()?,
            cluster_id: cluster_id(&mut reader)?,
        };
        known.then_some(hello).ok_or(ProtocolError::Value)
    }
}

fn cluster_id(reader: &mut Reader<'_>) -> Result<String, ProtocolError> {
    let length = reader.remaining();
    if length > CLUSTER_ID_BYTES_MAX {
        return Err(ProtocolError::Value);
    }
    let text = std::str::from_utf8(reader.read_bytes(length)?);
    text.map(str::to_owned).map_err(|_| ProtocolError::Value)
}

/// 1 and a [`Welcome`], or 0 for who is not welcome, and a nonce.
const ANSWER_BYTES: usize = 1 + 16 + 4 + NONCE_BYTES;

fn answer_bytes(welcome: Option<Welcome>, nonce: [u8; NONCE_BYTES]) -> [u8; ANSWER_BYTES] {
    let mut bytes = [0; ANSWER_BYTES];
    if let Some(welcome) = welcome {
        bytes[0] = 1;
        bytes[1..17].copy_from_slice(&welcome.incarnation.0);
        bytes[17..21].copy_from_slice(&welcome.shards.to_be_bytes());
    }
    bytes[21..].copy_from_slice(&nonce);
    bytes
}

fn read_answer(bytes: &[u8; ANSWER_BYTES]) -> Option<Welcome> {
    let mut reader = Reader::new(bytes);
    let is_welcome = reader.read_u8().ok()? == 1;
    let welcome = Welcome {
        incarnation: Incarnation(reader.read_array().ok()?),
        shards: reader.read_i32().ok()? as u32,
    };
    (is_welcome && welcome.shards > 0).then_some(welcome)
}

pub fn draw_nonce<I: Io>(io: &I) -> io::Result<[u8; NONCE_BYTES]> {
    let mut nonce = [0; NONCE_BYTES];
    io.fill_nonce(&mut nonce)?;
    Ok(nonce)
}

/// The leader's side.
pub async fn offer<I: Io>(
    io: &I,
    stream: &Stream<I>,
    hello: &Hello,
    admission: &Admission,
) -> Result<Welcome, HandshakeError> {
    if !admission.admits() {
        return Err(HandshakeError::Unprotected);
    }
    let mut said = Vec::new();
    hello.write(&mut said);
    send(io, stream, &[&said]).await?;
    let mut session = None;
    let secret = match &admission.secret {
        SecretSource::None => Secret::none(),
        SecretSource::File(secret) => secret.clone(),
        SecretSource::Tls(tls) => {
            pace::give_way().await;
            let client = KeyExchange::client(tls).map_err(HandshakeError::Tls)?;
            exchange_keys(io, stream, session.insert(client)).await?
        }
    };
    let frame = receive(io, stream, ANSWER_BYTES + PROOF_BYTES).await?;
    let parts = frame.split_first_chunk();
    let parts = parts.and_then(|(answer, proof)| Some((answer, proof.try_into().ok()?)));
    let Some((answer, proof)) = parts else {
        // In TLS 1.3 the alert that rejects a client's certificate arrives after the client's handshake is complete.
        let alert = session.and_then(|mut session| session.incoming(&frame).err());
        return Err(alert.map_or(ProtocolError::Value.into(), HandshakeError::Tls));
    };
    if !secret.accepts(&[FOLLOWER, &said, answer], proof) {
        // An invalid proof lets the follower log the cause too.
        let _ = send(io, stream, &[&[0; PROOF_BYTES]]).await;
        return Err(HandshakeError::Secret);
    }
    let welcome = read_answer(answer).ok_or(HandshakeError::Other)?;
    send(io, stream, &[&secret.sign(&[LEADER, &said, answer])]).await?;
    Ok(welcome)
}

/// The follower's side, on the shard that was asked for. `welcome`: unless whoever says hello is not to be let in.
pub async fn accept<I: Io>(
    io: &I,
    stream: &Stream<I>,
    said: &[u8],
    welcome: Option<Welcome>,
    admission: &Admission,
) -> Result<(), HandshakeError> {
    if !admission.admits() {
        return Err(HandshakeError::Unprotected);
    }
    if Hello::read(said)?.uses_tls != admission.uses_tls() {
        return Err(HandshakeError::Method);
    }
    let secret = match &admission.secret {
        SecretSource::None => Secret::none(),
        SecretSource::File(secret) => secret.clone(),
        SecretSource::Tls(tls) => {
            let mut server = KeyExchange::server(tls).map_err(HandshakeError::Tls)?;
            exchange_keys(io, stream, &mut server).await?
        }
    };
    let answer = answer_bytes(welcome, draw_nonce(io)?);
    let proof = secret.sign(&[FOLLOWER, said, &answer]);
    send(io, stream, &[&answer, &proof]).await?;
    if welcome.is_none() {
        return Err(HandshakeError::Other);
    }
    let proof = receive(io, stream, PROOF_BYTES).await?;
    let proof = proof.try_into().map_err(|_| ProtocolError::Value)?;
    match secret.accepts(&[LEADER, said, &answer], proof) {
        true => Ok(()),
        false => Err(HandshakeError::Secret),
    }
}

/// Runs either side of the TLS handshake and returns its secret.
async fn exchange_keys<I: Io>(
    io: &I,
    stream: &Stream<I>,
    session: &mut KeyExchange,
) -> Result<Secret, HandshakeError> {
    for _ in 0..=TLS_FLIGHTS_MAX {
        let flight = session.outgoing();
        if !flight.is_empty() {
            send(io, stream, &[&flight]).await?;
        }
        if let Some(secret) = session.secret() {
            return Ok(secret);
        }
        let flight = receive(io, stream, TLS_FLIGHT_BYTES_MAX).await?;
        // A flight costs public-key operations. However many handshakes run, a turn of the shard processes one flight.
        pace::give_way().await;
        if let Err(reason) = session.incoming(&flight) {
            let _ = send(io, stream, &[&session.outgoing()]).await;
            return Err(HandshakeError::Tls(reason));
        }
    }
    Err(ProtocolError::Value.into())
}

async fn send<I: Io>(io: &I, stream: &Stream<I>, parts: &[&[u8]]) -> io::Result<()> {
    let content = parts.concat();
    let mut frame = (content.len() as u32).to_be_bytes().to_vec();
    frame.extend(content);
    stream.send(io, Gather::of(frame)).await.0
}

/// Receives one frame and no byte behind it. It uses no frame memory, so an unauthenticated peer can hold none.
pub async fn receive<I: Io>(
    io: &I,
    stream: &Stream<I>,
    bytes_max: usize,
) -> Result<Vec<u8>, HandshakeError> {
    let prefix = receive_exactly(io, stream, 4).await?;
    let prefix = prefix.try_into().map_err(|_| HandshakeError::Ended)?;
    let bytes = wire::frame_length(prefix, bytes_max).map_err(|_| ProtocolError::Value)?;
    receive_exactly(io, stream, bytes).await
}

async fn receive_exactly<I: Io>(
    io: &I,
    stream: &Stream<I>,
    bytes: usize,
) -> Result<Vec<u8>, HandshakeError> {
    let buffer = Buffer::allocate(bytes).ok_or(io::Error::from(io::ErrorKind::OutOfMemory))?;
    let (received, buffer) = stream.receive_into(io, buffer, bytes).await;
    match received? == bytes {
        true => Ok(buffer.as_slice().to_vec()),
        false => Err(HandshakeError::Ended),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hello_comes_back_as_it_went_and_nothing_else_is_one() {
        let hello = Hello {
            purpose: Purpose::Replication,
            uses_tls: true,
            from: BrokerId(3),
            from_epoch: BrokerEpoch(u64::MAX),
            to: BrokerId(1),
            to_shard: 7,
            cluster_id: "TheClusterOfThisTest01".to_owned(),
            nonce: [9; NONCE_BYTES],
        };
        let mut bytes = Vec::new();
        hello.write(&mut bytes);
        assert_eq!(Hello::read(&bytes), Ok(hello.clone()));
        for (uses_tls, version) in [(false, 3), (true, 4)] {
            let calls = Hello {
                purpose: Purpose::Calls,
                uses_tls,
                ..hello.clone()
            };
            let mut written = Vec::new();
            calls.write(&mut written);
            assert_eq!(written, [&bytes[..3], &[version], &bytes[4..]].concat());
            assert_eq!(Hello::read(&written), Ok(calls));
        }
        for end in 0..60 {
            // A cluster id may have any length.
            assert!(Hello::read(&bytes[..end]).is_err() || end >= 56);
        }
        bytes[3] = 5;
        assert_eq!(Hello::read(&bytes), Err(ProtocolError::Value));
    }

    #[test]
    fn who_is_not_welcome_is_told_nothing_else() {
        let welcome = Welcome {
            incarnation: Incarnation([12; 16]),
            shards: 2,
        };
        let nonce = [1; NONCE_BYTES];
        assert_eq!(
            read_answer(&answer_bytes(Some(welcome), nonce)),
            Some(welcome)
        );
        assert_eq!(read_answer(&answer_bytes(None, nonce)), None);
    }
}
