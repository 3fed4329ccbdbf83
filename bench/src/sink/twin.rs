//! The `store` server on a third-party runtime. `monoio.rs` and `glommio.rs` supply the runtime's sockets, files and memory.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::path::Path;
use std::pin::pin;
use std::rc::Rc;

use anyhow::{Context, Result};
use futures::future::{Either, select};

use super::ANSWER_BYTES;
use super::answers::Answers;
use super::batches::{Batches, Blocks, Region};
use super::frames::Frames;
use super::server::{Failure, Plan, Seat, Seats, announce};

pub(super) const RING_ENTRIES: u32 = 1024;

pub(super) type Log<R> = Batches<<R as AsyncRuntime>::Blocks>;

/// The operations that differ between runtimes.
pub(super) trait AsyncRuntime: Sized + 'static {
    type Blocks: Blocks;
    type File;
    type Listener;
    type Stream;
    type Reader;
    type Writer;

    fn spawn(task: impl Future<Output = ()> + 'static);
    fn allocate() -> Self::Blocks;
    /// Opens the file for direct I/O, with these additional flags.
    async fn open(path: &Path, flags: i32) -> io::Result<Self::File>;
    /// Writes the log's batches until a write fails.
    async fn write(log: &Log<Self>, file: &Self::File) -> io::Error;
    /// Returns the listener and the address that it got.
    fn bind(address: SocketAddr) -> io::Result<(Self::Listener, SocketAddr)>;
    async fn accept(listener: &Self::Listener) -> io::Result<Self::Stream>;
    /// Sets `TCP_NODELAY` and splits the stream.
    fn split(stream: Self::Stream) -> io::Result<(Self::Reader, Self::Writer)>;
    /// Reads into `room` of the buffer, and returns the buffer and the number of bytes.
    async fn read(
        reader: &mut Self::Reader,
        buffer: Box<[u8]>,
        room: Range<usize>,
    ) -> io::Result<(Box<[u8]>, usize)>;
    async fn send(writer: &mut Self::Writer, bytes: [u8; ANSWER_BYTES]) -> io::Result<()>;
}

/// Serves until a write fails.
pub(super) async fn serve<R: AsyncRuntime>(plan: Plan) -> Result<()> {
    let mut logs = Vec::new();
    let failure = Rc::new(Failure::default());
    for number in 0..plan.logs {
        let region = Region {
            start: number * plan.region_bytes,
            bytes: plan.region_bytes,
        };
        let region = plan.file.is_some().then_some(region);
        let log = Rc::new(Batches::new(R::allocate(), region));
        logs.push(Rc::clone(&log));
        let Some(path) = &plan.file else {
            continue;
        };
        // A write that flushes costs half the CPU of a write and an fdatasync.
        let flags = if plan.synced { libc::O_DSYNC } else { 0 };
        let file = R::open(path, flags).await;
        let file = file.with_context(|| format!("cannot open {} with O_DIRECT", path.display()))?;
        let failure = Rc::clone(&failure);
        R::spawn(async move { failure.set(R::write(&log, &file).await) });
    }
    let (listener, address) = R::bind((Ipv4Addr::LOCALHOST, plan.port).into())?;
    announce(address)?;
    let accepting = pin!(accept::<R>(&listener, &logs));
    let failing = pin!(failure.wait());
    match select(accepting, failing).await {
        Either::Left((error, _)) => Err(error).context("cannot accept connections"),
        Either::Right((error, _)) => Err(error).context("a write failed"),
    }
}

/// Assigns connections to the logs round-robin.
async fn accept<R: AsyncRuntime>(listener: &R::Listener, logs: &[Rc<Log<R>>]) -> io::Error {
    let seats = Seats::default();
    for log in logs.iter().cycle() {
        let halves = match R::accept(listener).await {
            Ok(stream) => R::split(stream),
            Err(error) => return error,
        };
        if let (Ok((reader, writer)), Some(seat)) = (halves, seats.take()) {
            R::spawn(connection::<R>(reader, writer, Rc::clone(log), seat));
        }
    }
    unreachable!("there is at least one log");
}

async fn connection<R: AsyncRuntime>(
    reader: R::Reader,
    writer: R::Writer,
    log: Rc<Log<R>>,
    _seat: Seat,
) {
    let answers = Rc::new(Answers::default());
    R::spawn(acknowledge::<R>(
        writer,
        Rc::clone(&log),
        Rc::clone(&answers),
    ));
    if let Err(error) = receive::<R>(reader, &log, &answers).await {
        eprintln!("millrace-bench: a connection was closed: {error:#}");
    }
    answers.finish();
    log.progressed.wake();
}

async fn receive<R: AsyncRuntime>(
    mut reader: R::Reader,
    log: &Log<R>,
    answers: &Answers,
) -> Result<()> {
    let mut frames = Frames::new();
    loop {
        while let Some(frame) = frames.next()? {
            answers.expect(log.append(frame).await)?;
        }
        let (buffer, room) = frames.lend()?;
        let (buffer, received) = R::read(&mut reader, buffer, room).await?;
        if !frames.received(buffer, received)? {
            return Ok(());
        }
    }
}

async fn acknowledge<R: AsyncRuntime>(
    mut writer: R::Writer,
    log: Rc<Log<R>>,
    answers: Rc<Answers>,
) {
    let due = || answers.due(log.stored(), u64::MAX);
    while let Some(count) = log.progressed.until(due).await {
        // The receiving task notices a closed connection too.
        if R::send(&mut writer, count.to_le_bytes()).await.is_err() {
            return;
        }
    }
}
