//! `sink`: what both servers have in common. The file is prepared, the address announced, the first failed write ends the server.

use std::cell::{Cell, RefCell};
use std::fs::{self, OpenOptions};
use std::io::{self, Write, stdout};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use anyhow::{Context, Result, bail, ensure};
use rustix::fs::{FallocateFlags, fallocate};

use super::followers::FOLLOWERS_MAX;
use super::signal::Signal;
use super::{HEADER_BYTES, PAYLOAD_BYTES_MAX, floor, glommio, monoio, send, store};
use crate::units;

pub(super) const BUFFER_BYTES: usize = 2 << 20;
const _: () = assert!(
    HEADER_BYTES + PAYLOAD_BYTES_MAX <= BUFFER_BYTES,
    "a frame spans two buffers at most"
);

pub(super) const CONNECTIONS_MAX: usize = 32;
pub(super) const LISTEN_BACKLOG: u32 = 128;

/// When a frame counts as stored, or what is done instead of storing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Mode {
    /// Acknowledge a frame when its write completes
    Plain,
    /// Acknowledge a frame when it is flushed to disk
    Dsync,
    /// Acknowledge a frame when it is copied to memory; no file is used
    Memory,
    /// Store nothing; respond to each request with the requested number of bytes from memory
    Send,
    /// Serve Kafka producers; acknowledge a batch when it is validated and flushed to disk
    Kafka,
}

/// The async runtime of the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Runtime {
    /// The broker's io_uring runtime
    Ring,
    Monoio,
    Glommio,
}

#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Port on 127.0.0.1
    #[arg(long)]
    port: u16,
    /// File to write frames to, as a circular buffer; prewritten unless it already has the right size
    #[arg(long)]
    data: Option<PathBuf>,
    /// When a frame is acknowledged
    #[arg(long, value_enum, default_value = "plain")]
    mode: Mode,
    /// Async runtime to use
    #[arg(long, value_enum, default_value = "ring")]
    runtime: Runtime,
    /// Number of file regions that are written concurrently
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u64).range(1..=64))]
    logs: u64,
    /// Size of the data file
    #[arg(long, default_value = "1g", value_parser = units::bytes)]
    file_bytes: u64,
    /// Recreate the file and allocate it without prewriting, like a new broker segment
    #[arg(long)]
    fresh: bool,
    /// Ports of follower sinks on 127.0.0.1; a frame is acknowledged after all of them have stored it too
    #[arg(long, value_name = "PORT", value_delimiter = ',')]
    followers: Vec<u16>,
}

/// What a server that stores is to do.
pub(super) struct Plan {
    pub(super) port: u16,
    pub(super) logs: u64,
    /// `None` to copy only.
    pub(super) file: Option<PathBuf>,
    /// Each log's part of the file, a multiple of `BUFFER_BYTES`.
    pub(super) region_bytes: u64,
    pub(super) synced: bool,
    pub(super) followers: Vec<u16>,
}

pub fn run(arguments: Arguments) -> Result<()> {
    let needs_ring = arguments.mode == Mode::Send || !arguments.followers.is_empty();
    ensure!(
        !needs_ring || arguments.runtime == Runtime::Ring,
        "--mode send and --followers need --runtime ring"
    );
    if arguments.mode == Mode::Send {
        return send::run(arguments.port);
    }
    ensure!(
        arguments.mode != Mode::Kafka || (arguments.runtime == Runtime::Ring && !needs_ring),
        "--mode kafka supports neither --runtime nor --followers"
    );
    let plan = plan(&arguments)?;
    if let (Mode::Kafka, Some(path)) = (arguments.mode, &plan.file) {
        return floor::run(plan.port, path, plan.region_bytes * plan.logs);
    }
    match arguments.runtime {
        Runtime::Ring => store::run(&plan),
        Runtime::Monoio => monoio::run(plan),
        Runtime::Glommio => glommio::run(plan),
    }
}

fn plan(arguments: &Arguments) -> Result<Plan> {
    ensure!(
        arguments.followers.len() <= FOLLOWERS_MAX,
        "--followers accepts at most {FOLLOWERS_MAX} ports"
    );
    let mut plan = Plan {
        port: arguments.port,
        logs: arguments.logs,
        file: None,
        region_bytes: arguments.file_bytes / arguments.logs / BUFFER_BYTES as u64
            * BUFFER_BYTES as u64,
        synced: arguments.mode == Mode::Dsync,
        followers: arguments.followers.clone(),
    };
    if arguments.mode != Mode::Memory {
        let Some(path) = &arguments.data else {
            bail!("this mode needs --data FILE");
        };
        ensure!(
            plan.region_bytes > 0,
            "--file-bytes is too small for {} logs",
            plan.logs
        );
        let make = if arguments.fresh { reserve } else { prewrite };
        make(path, plan.region_bytes * plan.logs)
            .with_context(|| format!("cannot write {}", path.display()))?;
        plan.file = Some(path.clone());
    }
    Ok(plan)
}

fn reserve(path: &Path, bytes: u64) -> io::Result<()> {
    let file = fs::File::create(path)?;
    fallocate(&file, FallocateFlags::empty(), 0, bytes)?;
    file.sync_all()
}

/// Makes the file's blocks written ones: a write into blocks that are only reserved costs a change of metadata.
pub(crate) fn prewrite(path: &Path, bytes: u64) -> io::Result<()> {
    if fs::metadata(path).is_ok_and(|metadata| metadata.len() == bytes) {
        return Ok(());
    }
    let mut file = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .open(path)?;
    let zeros = vec![0; BUFFER_BYTES];
    for _ in 0..bytes / BUFFER_BYTES as u64 {
        file.write_all(&zeros)?;
    }
    file.sync_all()
}

/// Whoever started the server learns the port from this line.
pub(super) fn announce(address: SocketAddr) -> io::Result<()> {
    writeln!(
        stdout(),
        "listening on {address}, pid {}",
        std::process::id()
    )
}

/// The connections that are open.
#[derive(Clone, Default)]
pub(super) struct Seats(Rc<Cell<usize>>);

/// Free again when dropped.
pub(super) struct Seat(Rc<Cell<usize>>);

impl Seats {
    /// `None`, and a line that says so, when there are as many connections as there may be.
    pub(super) fn take(&self) -> Option<Seat> {
        if self.0.get() == CONNECTIONS_MAX {
            eprintln!("millrace-bench: more than {CONNECTIONS_MAX} connections: one was closed");
            return None;
        }
        self.0.set(self.0.get() + 1);
        Some(Seat(Rc::clone(&self.0)))
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}

/// The first error of any log, which ends the server.
#[derive(Default)]
pub(super) struct Failure {
    error: RefCell<Option<io::Error>>,
    signal: Signal,
}

impl Failure {
    pub(super) fn set(&self, error: io::Error) {
        self.error.replace(Some(error));
        self.signal.wake();
    }

    pub(super) async fn wait(&self) -> io::Error {
        self.signal.until(|| self.error.take()).await
    }
}
