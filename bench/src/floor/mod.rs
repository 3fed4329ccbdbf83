//! `sink`, the floor: the least work that a durable Kafka produce path must do. It serves stock producers, writes no segments
//! and serves no reads, so its CPU time is a lower bound for the broker's. It waits for each write, so its peak rate is not an upper bound.
//!
//! One turn of the event loop reads from every ready connection, makes one durable write for all of them, and then sends the responses.

mod batch;
mod journal;
mod requests;

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, CreateFlags, EventData, EventFlags};
use rustix::fd::OwnedFd;
use rustix::io::Errno;
use wire::{FRAME_LENGTH_BYTES, frame_length};

use crate::{limits, units};
use journal::Journal;
use requests::Handler;

const CONNECTIONS_MAX: usize = 256;
/// Kafka's default for `socket.request.max.bytes`.
const REQUEST_BYTES_MAX: usize = 100 << 20;
const READ_BYTES: usize = 1 << 20;
/// A connection is closed if its client sends requests for this many bytes of responses at once.
const RESPONSES_BYTES_MAX: usize = 64 << 20;
/// Sends block the event loop, so a client that stops reading is disconnected.
const SEND_TIMEOUT: Duration = Duration::from_secs(5);
/// The epoll token of the listener. That of a connection is its index.
const LISTENER: u64 = u64::MAX;

#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Port on 127.0.0.1
    #[arg(long)]
    port: u16,
    /// File to write batches to, as a circular buffer; prewritten unless it already has the right size
    #[arg(long)]
    data: PathBuf,
    /// Size of the data file
    #[arg(long, default_value = "1g", value_parser = units::bytes)]
    file_bytes: u64,
    /// What the server does; there is only one mode
    #[arg(long, value_parser = ["kafka"])]
    mode: Option<String>,
}

/// Serves until a write fails.
pub fn run(arguments: Arguments) -> Result<()> {
    let port = arguments.port;
    let path = &arguments.data;
    let file_bytes = arguments.file_bytes - arguments.file_bytes % limits::PREWRITE_BYTES;
    ensure!(file_bytes > 0, "--file-bytes must be at least 2m");
    limits::prewrite(path, file_bytes)
        .with_context(|| format!("cannot write {}", path.display()))?;
    let journal = Journal::open(path, file_bytes)
        .with_context(|| format!("cannot open {}", path.display()))?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
        .with_context(|| format!("cannot listen on port {port}"))?;
    let address = listener.local_addr()?;
    let poller = epoll::create(CreateFlags::CLOEXEC)?;
    let token = EventData::new_u64(LISTENER);
    epoll::add(&poller, &listener, token, EventFlags::IN)?;
    // Whoever started the server learns the port from this line.
    writeln!(
        io::stdout(),
        "listening on {address}, pid {}",
        std::process::id()
    )?;

    let mut handler = Handler::new(address.port(), journal);
    let mut connections: Vec<Option<Connection>> = (0..CONNECTIONS_MAX).map(|_| None).collect();
    let mut events = Vec::with_capacity(CONNECTIONS_MAX + 1);
    loop {
        events.clear();
        match epoll::wait(&poller, spare_capacity(&mut events), None) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error).context("cannot wait for connections"),
        }
        let tokens = || events.iter().map(|event| event.data.u64());
        let ready = || tokens().filter(|token| *token != LISTENER);
        for token in ready() {
            let slot = &mut connections[token as usize];
            close_unless(slot, |connection| connection.receive(&mut handler));
        }
        handler.journal.commit().context("a write failed")?;
        for token in ready() {
            close_unless(&mut connections[token as usize], Connection::send);
        }
        if tokens().any(|token| token == LISTENER) {
            accept(&listener, &poller, &mut connections).context("cannot accept connections")?;
        }
    }
}

fn accept(
    listener: &TcpListener,
    poller: &OwnedFd,
    connections: &mut [Option<Connection>],
) -> io::Result<()> {
    let (socket, _) = listener.accept()?;
    let Some(index) = connections.iter().position(Option::is_none) else {
        eprintln!("millrace-bench: more than {CONNECTIONS_MAX} connections: one was closed");
        return Ok(());
    };
    socket.set_nodelay(true)?;
    socket.set_write_timeout(Some(SEND_TIMEOUT))?;
    let token = EventData::new_u64(index as u64);
    epoll::add(poller, &socket, token, EventFlags::IN)?;
    connections[index] = Some(Connection {
        socket,
        input: Vec::new(),
        received_bytes: 0,
        responses: Vec::new(),
    });
    Ok(())
}

/// Keeps the connection only if `step` returns `Ok(true)`. Closing a socket also removes it from the epoll set.
fn close_unless(slot: &mut Option<Connection>, step: impl FnOnce(&mut Connection) -> Result<bool>) {
    match slot.as_mut().map(step) {
        None | Some(Ok(true)) => {}
        Some(Ok(false)) => *slot = None,
        Some(Err(error)) => {
            eprintln!("millrace-bench: a connection was closed: {error:#}");
            *slot = None;
        }
    }
}

struct Connection {
    socket: TcpStream,
    /// Between turns, its first `received_bytes` are an incomplete request.
    input: Vec<u8>,
    received_bytes: usize,
    responses: Vec<u8>,
}

impl Connection {
    /// Reads once and handles every complete request. Returns false at the end of the stream.
    fn receive(&mut self, handler: &mut Handler) -> Result<bool> {
        let room = self.received_bytes..self.received_bytes + READ_BYTES;
        if self.input.len() < room.end {
            self.input.resize(room.end, 0);
        }
        let bytes = match self.socket.read(&mut self.input[room]) {
            // A client that exits with unread responses resets its connection.
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => 0,
            read => read?,
        };
        let end = self.received_bytes + bytes;
        let mut start = 0;
        while let Some((prefix, rest)) = self.input[start..end].split_first_chunk() {
            let Some(request) = rest.get(..frame_length(*prefix, REQUEST_BYTES_MAX)?) else {
                break;
            };
            handler.handle(request, &mut self.responses)?;
            anyhow::ensure!(
                self.responses.len() <= RESPONSES_BYTES_MAX,
                "more than {RESPONSES_BYTES_MAX} bytes of responses are waiting"
            );
            start += FRAME_LENGTH_BYTES + request.len();
        }
        if start > 0 {
            self.input.copy_within(start..end, 0);
        }
        self.received_bytes = end - start;
        Ok(bytes > 0)
    }

    fn send(&mut self) -> Result<bool> {
        self.socket.write_all(&self.responses)?;
        self.responses.clear();
        Ok(true)
    }
}
