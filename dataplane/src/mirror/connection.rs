//! A connection to a source broker through [`Io`], and the memory of its responses.

use crate::connection::frame_memory::FrameMemory;
use crate::connection::stream::Stream;
use crate::io::{Buffer, Charge, Gather, Instant, Io, MemoryBudget, Pool};
use crate::task::line::Line;
use crate::task::select;
use anyhow::{Context, Result, anyhow, bail, ensure};
use config_tables::topic_config::BATCH_BYTES_MAX;
use control_api::resolver::{CONNECT_DELAY, race};
use kafka_client::handshake::Handshake;
use kafka_client::settings::Settings;
use kafka_client::transport::{Pending, Transport};
use kafka_client::versions::Versions;
use std::cell::OnceCell;
use std::rc::Rc;
use wire::{FRAME_LENGTH_BYTES, frame_length};

/// The records that one fetch asks for.
pub(super) const FETCH_BYTES_MAX: usize = 4 << 20;
/// The largest batch, and the fields of many partitions.
const RESPONSE_BYTES_MAX: usize = BATCH_BYTES_MAX + (2 << 20);
const POOLED_BYTES: usize = FETCH_BYTES_MAX + (1 << 20);
/// A response of up to this size fits the connection's own buffer, and needs no budget.
const OWN_BYTES: usize = 32 << 10;
/// For each of the lookup, the TCP connection and the TLS handshake.
const CONNECT_MS_MAX: u64 = 5_000;
/// A transfer may take any time, as long as bytes move.
const SILENCE_MS_MAX: u64 = 20_000;
/// SCRAM takes five.
const HANDSHAKE_REQUESTS_MAX: usize = 10;

/// One shard's budget. A connection takes from it only once a response has begun, so a fetch that waits costs nothing.
pub(super) struct ResponseMemory {
    budget: MemoryBudget,
    line: Line,
    pooled_count: usize,
    pool: OnceCell<Option<Pool>>,
}

impl ResponseMemory {
    pub(super) fn new(bytes: usize) -> Self {
        let budget = MemoryBudget::elastic(bytes);
        ResponseMemory {
            line: Line::new([budget.released()]),
            budget,
            pooled_count: bytes / 2 / POOLED_BYTES,
            pool: OnceCell::new(),
        }
    }

    async fn take<I: Io>(&self, io: &I, bytes: usize) -> Result<(Buffer, Charge)> {
        let charge = self.line.until(io, || self.budget.try_charge(bytes)).await;
        let pool = self
            .pool
            .get_or_init(|| Pool::new(POOLED_BYTES, self.pooled_count).ok());
        let pooled = pool
            .as_ref()
            .filter(|_| bytes <= POOLED_BYTES)
            .and_then(Pool::take);
        Ok((
            pooled
                .or_else(|| Buffer::allocate(bytes))
                .context(NO_MEMORY)?,
            charge,
        ))
    }
}

const NO_MEMORY: &str = "cannot allocate memory for a response";

/// After any error it is unusable.
pub(super) struct Connection<I: Io> {
    io: I,
    stream: Stream<I>,
    memory: Rc<ResponseMemory>,
    own: Option<Buffer>,
    large: Option<(Buffer, Charge)>,
    versions: Versions,
    next_correlation_id: i32,
    session_end: Option<Instant>,
}

impl<I: Io> Connection<I> {
    pub(super) async fn open(
        io: &I,
        frame_memory: &Rc<FrameMemory>,
        memory: &Rc<ResponseMemory>,
        address: &str,
        settings: &std::sync::Arc<Settings>,
    ) -> Result<Self> {
        let (host, port) = address
            .rsplit_once(':')
            .context("the address has no port")?;
        let host = host.trim_matches(['[', ']']);
        let socket = dial(
            io,
            host,
            port.parse().context("the address has an invalid port")?,
        )
        .await?;
        let stream = match settings.tls_config() {
            None => Stream::plain(socket),
            Some(config) => {
                let connecting = Stream::connect_with(io, socket, config, host, frame_memory);
                within(io, CONNECT_MS_MAX, connecting)
                    .await?
                    .context("the TLS handshake failed")?
            }
        };
        let mut connection = Connection {
            io: io.clone(),
            stream,
            memory: memory.clone(),
            own: None,
            large: None,
            versions: Versions::default(),
            next_correlation_id: 0,
            session_end: None,
        };
        let settings = settings.clone();
        let handshake = io.run_blocking(move || Handshake::new(&settings)).await??;
        connection.log_in(handshake).await?;
        Ok(connection)
    }

    /// SCRAM takes milliseconds, so each step runs off the shard.
    async fn log_in(&mut self, mut handshake: Handshake) -> Result<()> {
        for _ in 0..HANDSHAKE_REQUESTS_MAX {
            let sent = self.io.now();
            let frame = self.send_and_receive(handshake.request()?, OWN_BYTES).await;
            let frame = frame
                .context("no Kafka handshake; check security.protocol")?
                .to_vec();
            let step = move || (handshake.receive(&frame), handshake);
            let session;
            (session, handshake) = self.io.run_blocking(step).await?;
            if let Some(session) = session? {
                self.session_end = session
                    .usable_for
                    .map(|it| sent.after_ms(it.as_millis() as u64));
                (self.versions, self.next_correlation_id) =
                    (session.versions, session.next_correlation_id);
                return Ok(());
            }
        }
        bail!("the login does not end")
    }

    async fn send_and_receive(&mut self, request: Vec<u8>, bytes_max: usize) -> Result<&[u8]> {
        self.send(request).await?;
        self.receive_frame(bytes_max).await
    }

    async fn receive_frame(&mut self, bytes_max: usize) -> Result<&[u8]> {
        let own = self.own.take().or_else(|| Buffer::allocate(OWN_BYTES));
        let own = self
            .receive_into(own.context(NO_MEMORY)?, FRAME_LENGTH_BYTES)
            .await?;
        let bytes = frame_length(own.as_slice().try_into()?, bytes_max)?;
        if bytes <= OWN_BYTES {
            let own = self.receive_into(own, bytes).await?;
            return Ok(self.own.insert(own).as_slice());
        }
        self.own = Some(own);
        let (buffer, charge) = self.memory.take(&self.io, bytes).await?;
        let buffer = self.receive_into(buffer, bytes).await?;
        Ok(self.large.insert((buffer, charge)).0.as_slice())
    }

    async fn receive_into(&self, mut buffer: Buffer, bytes: usize) -> Result<Buffer> {
        ensure!(buffer.clear(), NO_MEMORY);
        let receiving = self.stream.receive_into(&self.io, buffer, bytes);
        let (received, buffer) = self.while_moving(receiving).await?;
        ensure!(received? == bytes, "the broker closed the connection");
        Ok(buffer)
    }

    async fn while_moving<T>(&self, transfer: impl Future<Output = T>) -> Result<T> {
        let mut transfer = std::pin::pin!(transfer);
        let mut moved_bytes = None;
        let mut deadline = self.io.now().after_ms(SILENCE_MS_MAX);
        while self.io.now() < deadline {
            let next_check = self.io.now().after_ms(SILENCE_MS_MAX / 4);
            if let Some(done) = select::until(&self.io, next_check, transfer.as_mut()).await {
                return Ok(done);
            }
            let moved_now = self.io.moved_bytes(self.stream.socket());
            if moved_bytes.is_some() && moved_bytes != moved_now {
                deadline = self.io.now().after_ms(SILENCE_MS_MAX);
            }
            moved_bytes = moved_now;
        }
        bail!("no response within {} s", SILENCE_MS_MAX / 1000)
    }
}

impl<I: Io> Transport for Connection<I> {
    fn versions(&self) -> &Versions {
        &self.versions
    }

    fn is_expiring(&self) -> bool {
        self.session_end.is_some_and(|end| self.io.now() >= end)
    }

    fn next_correlation_id(&mut self) -> i32 {
        let id = self.next_correlation_id;
        self.next_correlation_id = id.wrapping_add(1);
        id
    }

    fn send(&mut self, request: Vec<u8>) -> Pending<'_, ()> {
        self.large = None;
        Box::pin(async move {
            let sending = self.stream.send(&self.io, Gather::of(request));
            self.while_moving(sending).await?.0?;
            Ok(())
        })
    }

    fn receive(&mut self) -> Pending<'_, &[u8]> {
        Box::pin(self.receive_frame(RESPONSE_BYTES_MAX))
    }

    fn release(&mut self) {
        self.large = None;
    }
}

impl<I: Io> Drop for Connection<I> {
    fn drop(&mut self) {
        self.io.shutdown(self.stream.socket());
    }
}

async fn dial<I: Io>(io: &I, host: &str, port: u16) -> Result<I::Socket> {
    let addresses = within(io, CONNECT_MS_MAX, io.resolve(host, port)).await??;
    let attempt =
        |address| async move { Ok(within(io, CONNECT_MS_MAX, io.connect(address)).await??) };
    let delay = || io.sleep_until(io.now().after_ms(CONNECT_DELAY.as_millis() as u64));
    let raced = race(&addresses, attempt, delay).await;
    raced.map_err(|mut errors| {
        errors
            .pop()
            .unwrap_or_else(|| anyhow!("the host has no address"))
    })
}

async fn within<I: Io, T>(io: &I, ms: u64, work: impl Future<Output = T>) -> Result<T> {
    let done = select::until(io, io.now().after_ms(ms), work).await;
    done.with_context(|| format!("no response within {} s", ms / 1000))
}
