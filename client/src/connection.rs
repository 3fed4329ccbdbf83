//! One connection to a broker on monoio, with or without TLS. Its halves can be taken apart to pipeline requests.
//!
//! Opening it and each single call have a time limit, so an unreachable or silent broker is an error and never a hang.

use crate::clock::now;
use crate::error::Rejected;
use crate::handshake::Handshake;
use crate::settings::Settings;
use crate::tls;
use crate::transport::{self, Network, Pending, Transport};
use crate::versions::Versions;
use anyhow::{Context, Result, anyhow, ensure};
use control_api::resolver::{CONNECT_DELAY, race};
use monoio::buf::{IoBufMut, SliceMut};
use monoio::io::{AsyncReadRent, AsyncWriteRentExt, OwnedReadHalf, OwnedWriteHalf, Splitable};
use monoio::net::TcpStream;
use monoio::time::{sleep, timeout};
use rustls::ClientConnection;
use rustls::pki_types::ServerName;
use std::cell::RefCell;
use std::io::{ErrorKind, Read, Write};
use std::net::ToSocketAddrs;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use wire::{ApiKey, EncodeError, FRAME_LENGTH_BYTES, Reader, Writer, frame_length};

/// For each of the TCP connection, the TLS handshake and ApiVersions.
const GREETING_TIME_MAX: Duration = Duration::from_secs(5);
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(30);
/// Far above what any request asks for.
const FRAME_BYTES_MAX: usize = 512 << 20;
const RECEIVE_BYTES: usize = 256 << 10;
/// The record type and the major version with which a TLS server rejects a plaintext request.
const TLS_ALERT: [u8; 2] = [21, 3];

pub struct Connection {
    pub frames: Frames,
    pub sender: Sender,
    pub versions: Versions,
    next_correlation_id: i32,
    session_end: Option<Instant>,
}

/// One direction of a TLS session, which both halves share.
struct Tls {
    session: Rc<RefCell<ClientConnection>>,
    ciphertext: Vec<u8>,
}

/// The sending half.
pub struct Sender {
    stream: OwnedWriteHalf<TcpStream>,
    tls: Option<Tls>,
}

/// The receiving half, cut into frames.
pub struct Frames {
    stream: OwnedReadHalf<TcpStream>,
    tls: Option<Tls>,
    buffer: Vec<u8>,
    /// Where in `buffer` the first frame starts that was not taken yet.
    start: usize,
}

impl Connection {
    /// With the settings of this process.
    pub async fn open(address: &str) -> Result<Self> {
        let opened = Self::open_with(address, &Settings::of_process()).await;
        opened.with_context(|| format!("cannot connect to {address}"))
    }

    pub async fn open_with(address: &str, settings: &Settings) -> Result<Self> {
        let (reader, writer) = connect_any(address).await?.into_split();
        let mut connection = Connection {
            frames: Frames {
                stream: reader,
                tls: None,
                buffer: Vec::new(),
                start: 0,
            },
            sender: Sender {
                stream: writer,
                tls: None,
            },
            versions: Versions::default(),
            next_correlation_id: 0,
            session_end: None,
        };
        if let Some(config) = &settings.tls {
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
            let host = host.trim_matches(['[', ']']);
            let name = ServerName::try_from(host.to_owned());
            let name =
                name.map_err(|_| Rejected(format!("{host} is not a valid TLS host name")))?;
            let session = ClientConnection::new(Arc::clone(config), name)?;
            let done = within(GREETING_TIME_MAX, connection.start_tls(session)).await;
            let advice =
                "no TLS handshake; if the listener does not use TLS, change security.protocol";
            advise(done.and_then(|done| done), advice)?;
        }
        connection.start_session(settings).await?;
        Ok(connection)
    }

    /// Under TLS 1.3, a rejected client certificate shows only in the next response.
    async fn start_tls(&mut self, mut session: ClientConnection) -> Result<()> {
        session.set_buffer_limit(None);
        let session = Rc::new(RefCell::new(session));
        for half in [&mut self.sender.tls, &mut self.frames.tls] {
            *half = Some(Tls {
                session: Rc::clone(&session),
                ciphertext: Vec::new(),
            });
        }
        while session.borrow().is_handshaking() {
            self.sender.send(Vec::new()).await?;
            self.frames.receive().await?;
        }
        Ok(())
    }

    async fn start_session(&mut self, settings: &Settings) -> Result<()> {
        let advice = match settings.tls {
            Some(_) => "no response to ApiVersions; the listener may require a client certificate",
            None => {
                "no response to ApiVersions; if the listener uses TLS, set security.protocol in --command-config"
            }
        };
        let mut handshake = Handshake::new(settings)?;
        loop {
            let (sent, is_negotiating) = (now(), handshake.is_negotiating());
            let exchange = async {
                self.sender.send(handshake.request()?).await?;
                handshake.receive(self.frames.wait().await?)
            };
            let session = match is_negotiating {
                true => advise(
                    within(GREETING_TIME_MAX, exchange).await.and_then(|it| it),
                    advice,
                )?,
                false => within(RESPONSE_TIME_MAX, exchange).await??,
            };
            if let Some(session) = session {
                self.session_end = session.usable_for.and_then(|it| sent.checked_add(it));
                self.versions = session.versions;
                self.next_correlation_id = session.next_correlation_id;
                return Ok(());
            }
        }
    }

    /// Whether the SASL session is about to expire (KIP-368). The caller then opens a new connection.
    pub fn is_expiring(&self) -> bool {
        self.session_end.is_some_and(|end| now() >= end)
    }

    /// The version of an API to call it with.
    pub fn version(&self, api: ApiKey) -> Result<i16> {
        self.versions.agreed(api)
    }

    /// One request of any version, and its response. `decode` sees the message after the response header.
    pub async fn call<R>(
        &mut self,
        api: ApiKey,
        version: i16,
        encode: impl FnOnce(&mut Writer<'_>) -> Result<(), EncodeError>,
        decode: impl FnOnce(&mut Reader<'_>) -> Result<R>,
    ) -> Result<R> {
        transport::call(self, api, version, encode, decode).await
    }
}

/// Opens [`Connection`]s.
pub(crate) struct Monoio;

impl Network for Monoio {
    fn open<'a>(
        &'a self,
        address: &'a str,
        settings: &'a Arc<Settings>,
    ) -> Pending<'a, Box<dyn Transport>> {
        Box::pin(async move { Ok(Box::new(Connection::open_with(address, settings).await?) as _) })
    }
}

impl Transport for Connection {
    fn versions(&self) -> &Versions {
        &self.versions
    }

    fn is_expiring(&self) -> bool {
        Connection::is_expiring(self)
    }

    fn next_correlation_id(&mut self) -> i32 {
        let id = self.next_correlation_id;
        self.next_correlation_id = id.wrapping_add(1);
        id
    }

    fn send(&mut self, request: Vec<u8>) -> Pending<'_, ()> {
        let sending = within(RESPONSE_TIME_MAX, self.sender.send(request));
        Box::pin(async move { sending.await?.map(drop) })
    }

    fn receive(&mut self) -> Pending<'_, &[u8]> {
        Box::pin(async move { within(RESPONSE_TIME_MAX, self.frames.wait()).await? })
    }
}

impl Sender {
    /// Sends everything and gives the buffer back.
    pub async fn send(&mut self, bytes: Vec<u8>) -> Result<Vec<u8>> {
        let Some(tls) = &mut self.tls else {
            return write(&mut self.stream, bytes).await;
        };
        tls.encrypt(&bytes)?;
        tls.ciphertext = write(&mut self.stream, std::mem::take(&mut tls.ciphertext)).await?;
        Ok(bytes)
    }
}

async fn write(stream: &mut OwnedWriteHalf<TcpStream>, bytes: Vec<u8>) -> Result<Vec<u8>> {
    let (sent, bytes) = stream.write_all(bytes).await;
    sent.context("the connection failed while sending")?;
    Ok(bytes)
}

impl Frames {
    /// The next frame without its length prefix, if it has arrived whole.
    pub fn arrived(&mut self) -> Result<Option<&[u8]>> {
        let frame = self.take_range()?;
        Ok(frame.map(|range| &self.buffer[range]))
    }

    /// Waits for the next frame.
    pub async fn wait(&mut self) -> Result<&[u8]> {
        loop {
            if let Some(range) = self.take_range()? {
                return Ok(&self.buffer[range]);
            }
            self.receive().await?;
        }
    }

    /// Waits until more bytes have arrived.
    pub async fn receive(&mut self) -> Result<()> {
        self.buffer.drain(..self.start);
        self.start = 0;
        let wanted = self.frame_end()?.unwrap_or(0).max(RECEIVE_BYTES);
        let Some(tls) = &mut self.tls else {
            return read(&mut self.stream, &mut self.buffer, wanted).await;
        };
        tls.ciphertext.clear();
        read(&mut self.stream, &mut tls.ciphertext, RECEIVE_BYTES).await?;
        tls.decrypt(&mut self.buffer)
    }

    fn take_range(&mut self) -> Result<Option<Range<usize>>> {
        let Some(end) = self.frame_end()?.filter(|end| *end <= self.buffer.len()) else {
            return Ok(None);
        };
        let range = self.start + FRAME_LENGTH_BYTES..end;
        self.start = end;
        Ok(Some(range))
    }

    /// Where the first frame ends or will end, once its length is here.
    fn frame_end(&self) -> Result<Option<usize>> {
        let Some(prefix) = self.buffer[self.start..].first_chunk::<FRAME_LENGTH_BYTES>() else {
            return Ok(None);
        };
        if self.tls.is_none() && prefix.starts_with(&TLS_ALERT) {
            let advice = "the listener uses TLS; set security.protocol to SSL or SASL_SSL in --command-config";
            return Err(Rejected(advice.to_owned()).into());
        }
        let length = frame_length(*prefix, FRAME_BYTES_MAX).ok();
        let length = length.context("the peer does not use the Kafka protocol")?;
        Ok(Some(self.start + FRAME_LENGTH_BYTES + length))
    }
}

/// Appends what has arrived to a buffer, which gets room for `wanted` bytes in all.
async fn read(
    stream: &mut OwnedReadHalf<TcpStream>,
    buffer: &mut Vec<u8>,
    wanted: usize,
) -> Result<()> {
    let filled = buffer.len();
    buffer.reserve(wanted.saturating_sub(filled));
    let free: SliceMut<Vec<u8>> = std::mem::take(buffer).slice_mut(filled..);
    let (received, free) = stream.read(free).await;
    *buffer = free.into_inner();
    let count = received.context("the connection failed while receiving")?;
    ensure!(count > 0, "the broker closed the connection");
    Ok(())
}

impl Tls {
    fn encrypt(&mut self, plaintext: &[u8]) -> Result<()> {
        let mut session = self.session.borrow_mut();
        session.writer().write_all(plaintext)?;
        self.ciphertext.clear();
        while session.wants_write() {
            session.write_tls(&mut self.ciphertext)?;
        }
        Ok(())
    }

    fn decrypt(&self, plaintext: &mut Vec<u8>) -> Result<()> {
        let (mut session, mut rest) = (self.session.borrow_mut(), self.ciphertext.as_slice());
        // After close_notify, rustls accepts no more bytes.
        while !rest.is_empty() && session.read_tls(&mut rest)? > 0 {
            let processed = session.process_new_packets();
            processed.map_err(|error| Rejected(tls::explain(&error)))?;
            match session.reader().read_to_end(plaintext) {
                Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error.into()),
                _ => {}
            }
        }
        Ok(())
    }
}

/// A TCP connection for any protocol.
pub async fn connect(address: &str) -> Result<TcpStream> {
    let connected = connect_any(address).await;
    connected.with_context(|| format!("cannot connect to {address}"))
}

/// Tries every address of the host: `localhost` often resolves to `::1` first.
async fn connect_any(address: &str) -> Result<TcpStream> {
    let addresses = Vec::from_iter(address.to_socket_addrs()?);
    let attempt =
        |it| async move { Ok(within(GREETING_TIME_MAX, TcpStream::connect_addr(it)).await??) };
    let raced = race(&addresses, attempt, || sleep(CONNECT_DELAY)).await;
    let stream = raced.map_err(|mut errors| {
        errors
            .pop()
            .unwrap_or_else(|| anyhow!("the host has no address"))
    })?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

pub async fn within<T>(wait: Duration, future: impl Future<Output = T>) -> Result<T> {
    timeout(wait, future)
        .await
        .map_err(|_| anyhow!("no response within {} s", wait.as_secs()))
}

/// A broker that closes a new connection may be stopping, or may expect another protocol.
fn advise<T>(result: Result<T>, advice: &str) -> Result<T> {
    result.map_err(|error| match error.is::<Rejected>() {
        true => error,
        false => anyhow!("{} ({advice})", error.root_cause()),
    })
}
