//! The seam between a shard and the world: files, sockets, time, randomness and spawning.
//!
//! Shards, connections and logs are written against [`Io`] and nothing else. `RingIo` is the implementation that the
//! broker runs on; the simulator in `tests/` is another, which runs the same code in one thread under a virtual clock.
//!
//! Buffers move into an operation and come back with its result (io_uring keeps using a buffer after a future is dropped, so a
//! borrowed one could be freed under the kernel's hands). Received bytes and log bytes are [`Slice`]s: reference-counted views of
//! memory that no one changes any more.

pub mod budget;
mod in_place;
pub mod objects;
mod open_files;
pub mod pressure;
pub mod ring;
pub mod workers;

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::path::Path;

pub use budget::{Charge, MemoryBudget};
pub use control_api::clock::{ClockReading, ClusterClock};
pub use in_place::{BufferLoan, InPlaceBuffers};

pub use ::ring::directory::VolumeBytes;
pub use ::ring::memory::{Buffer, Pool, Slice, WriteLease};
pub use ::ring::prefetch;
pub use ::ring::{SendCounters, WriteLeases};

/// Nanoseconds since an arbitrary start; never goes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Instant(pub u64);

impl Instant {
    pub fn after_ms(self, ms: u64) -> Instant {
        self.after_nanos(ms.saturating_mul(1_000_000))
    }

    pub fn after_nanos(self, nanos: u64) -> Instant {
        Instant(self.0.saturating_add(nanos))
    }

    pub fn as_ms(self) -> i64 {
        (self.0 / 1_000_000) as i64
    }

    /// Nanoseconds from `earlier` to `self`, 0 if `earlier` is later.
    pub fn nanos_since(self, earlier: Instant) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// A byte's place in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct FilePosition(pub u64);

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Unbuffered reads and writes (O_DIRECT) of an existing file: positions, lengths and addresses are multiples of `BLOCK_BYTES`.
    Direct,
    /// As `Direct`, of a file that is made if absent.
    DirectCreate,
    /// Unbuffered reads of an existing file; never writes. Arguments as for `Direct`.
    ReadDirect,
    /// Reads through the page cache with the kernel's readahead; never writes.
    ReadCached,
}

/// What a write's completion means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteDurability {
    /// The kernel has it: it survives this process.
    Written,
    /// Stable storage has it, and all metadata needed to read it back (O_DSYNC).
    Synced,
}

/// Bytes of an outgoing message: pieces encoded here and pieces of memory shared with the log, in order.
#[derive(Debug, Default)]
pub struct Gather {
    pub inline: Vec<u8>,
    pub parts: Vec<GatherPart>,
    /// For the memory that the parts keep from being used again.
    pub charges: Vec<Charge>,
    /// It is long and others must not wait for it: so much of it is sent at a time.
    pub bytes_per_turn: Option<usize>,
    /// Where in `inline` the last response has its `throttle_time_ms`.
    pub throttle_at: Option<usize>,
    pub errors: ResponseErrors,
}

/// The responses of a [`Gather`] that have an error code.
#[derive(Clone, Copy, Debug, Default)]
pub struct ResponseErrors {
    pub responses: u32,
    pub last_code: i16,
}

impl ResponseErrors {
    /// Counts a response, unless its last error code is 0.
    #[inline]
    pub fn note(&mut self, code: i16) {
        if code != 0 {
            self.responses += 1;
            self.last_code = code;
        }
    }
}

#[derive(Debug, Clone)]
pub enum GatherPart {
    /// A range of `Gather::inline`.
    Inline(std::ops::Range<usize>),
    Shared(Slice),
}

impl Gather {
    /// A message of just these bytes.
    pub fn of(inline: Vec<u8>) -> Gather {
        Gather {
            parts: vec![GatherPart::Inline(0..inline.len())],
            inline,
            ..Gather::default()
        }
    }

    pub fn clear(&mut self) {
        self.inline.clear();
        self.parts.clear();
        self.charges.clear();
        self.bytes_per_turn = None;
        self.throttle_at = None;
        self.errors = ResponseErrors::default();
    }

    pub fn bytes(&self) -> usize {
        self.parts
            .iter()
            .map(|part| match part {
                GatherPart::Inline(range) => range.len(),
                GatherPart::Shared(slice) => slice.len(),
            })
            .sum()
    }
}

/// Alignment of direct file positions, lengths and memory.
pub const BLOCK_BYTES: usize = 4096;

/// Everything a shard needs of the world. Handles are cheap to clone; a file or socket closes when its last handle is dropped and
/// no operation uses it.
pub trait Io: Clone + 'static {
    type File: Clone + 'static;
    type Socket: Clone + 'static;
    type Listener: 'static;
    /// A socket on its way to another shard.
    type Handoff: Send + 'static;

    // Time, randomness, tasks.

    fn now(&self) -> Instant;
    /// A cheaper [`Io::now`] that may stand still until the shard next waits for events.
    fn coarse_now(&self) -> Instant {
        self.now()
    }
    /// The cluster's time. Stamps and expiry use its bounds.
    fn clock(&self) -> ClockReading;
    /// The cluster's time as clients see it, in milliseconds since 1970.
    fn wall_clock_ms(&self) -> i64 {
        self.clock().wall_ms
    }
    /// The host's clock, in nanoseconds since 1970.
    fn wall_clock_nanos(&self) -> u64;
    /// Predictable; not for secrets.
    fn random_u64(&self) -> u64;
    /// Fills `bytes` for use as a nonce. The default is reproducible and suits a simulation only; a real world asks the operating system.
    fn fill_nonce(&self, bytes: &mut [u8]) -> io::Result<()> {
        for chunk in bytes.chunks_mut(8) {
            chunk.copy_from_slice(&self.random_u64().to_be_bytes()[..chunk.len()]);
        }
        Ok(())
    }
    /// Runs a task on this shard until it ends. Tasks are never moved to another thread.
    fn spawn(&self, task: impl Future<Output = ()> + 'static);
    /// Runs a computation that would hold up the shard on another thread; `WouldBlock` while too many wait. It is skipped if the future
    /// is dropped first. The default runs it in place, and suits a simulation only.
    fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = io::Result<T>> {
        async { Ok(work()) }
    }

    /// The CPU time that this shard has used.
    fn busy_nanos(&self) -> u64;
    /// Computations of all shards that wait in [`Io::run_blocking`].
    fn blocking_backlog(&self) -> usize {
        0
    }

    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()>;

    // Memory.

    /// An empty pooled, registered buffer of [`Io::buffer_bytes`], or `None` while all are in use.
    fn take_buffer(&self) -> Option<Buffer>;
    /// The pool that [`Io::take_buffer`] takes from.
    fn buffer_pool(&self) -> &Pool;
    /// Waits until a pooled buffer is free.
    fn wait_buffer(&self) -> impl Future<Output = Buffer>;
    /// Capacity of a pooled buffer; a multiple of `BLOCK_BYTES`.
    fn buffer_bytes(&self) -> usize;

    /// This shard's share of the open-file limit, for the files of its logs.
    fn files_max(&self) -> usize {
        usize::MAX
    }

    // Sockets.

    fn accept(
        &self,
        listener: &Self::Listener,
    ) -> impl Future<Output = io::Result<(Self::Socket, SocketAddr)>>;
    /// All addresses of a host, which is given by name or by address. While DNS fails, they are the last good ones.
    fn resolve(&self, host: &str, port: u16) -> impl Future<Output = io::Result<Vec<SocketAddr>>>;
    /// Connects to a peer. Whoever does not want to wait for the system to give up drops the future.
    fn connect(&self, address: SocketAddr) -> impl Future<Output = io::Result<Self::Socket>>;
    /// The next bytes that arrived, in a receive buffer of the ring; empty at the end of the stream.
    fn receive(&self, socket: &Self::Socket) -> impl Future<Output = io::Result<Slice>>;
    /// Puts back, in front of what comes next, what was received and nobody needs now: it may be moved out of the receive buffers.
    fn give_back(&self, socket: &Self::Socket, slices: impl DoubleEndedIterator<Item = Slice>);
    /// Fills `buffer` with exactly `bytes` more bytes of the stream (fewer only at its end); returns how many came.
    fn receive_into(
        &self,
        socket: &Self::Socket,
        buffer: Buffer,
        bytes: usize,
    ) -> impl Future<Output = (io::Result<usize>, Buffer)>;
    /// Sends everything, in order. The message may be reused at once, but after a zero-copy send the buffers of its large slices stay
    /// pinned until the peer has acknowledged them: pass their charges to [`Io::release_after_sends`].
    fn send(
        &self,
        socket: &Self::Socket,
        message: Gather,
    ) -> impl Future<Output = (io::Result<()>, Gather)>;
    /// Empties `charges`, and releases them once nothing that was sent on the socket so far is pinned.
    fn release_after_sends(&self, socket: &Self::Socket, charges: &mut Vec<Charge>);
    /// Lets go of an accepted socket on which nothing was received or sent yet, so that another shard can take it.
    fn hand_off(&self, socket: Self::Socket) -> Self::Handoff;
    /// Lets go of a socket that was in use, with what has come and nobody has read, or was given back: another shard reads on from there.
    /// Nothing else may be under way on it. It may wait until the peer has acknowledged earlier zero-copy sends.
    fn hand_off_used(
        &self,
        socket: Self::Socket,
    ) -> impl Future<Output = io::Result<Self::Handoff>>;
    /// Takes a socket that another shard let go of.
    fn take_over(&self, socket: Self::Handoff) -> Self::Socket;
    /// Bytes that the other end has taken and bytes that have come from it, together: the same number as before says that nothing has moved.
    /// `None` if the world does not say.
    fn moved_bytes(&self, socket: &Self::Socket) -> Option<u64>;
    /// Ends both directions; pending operations complete with an error or the end of the stream.
    fn shutdown(&self, socket: &Self::Socket);

    // Files.

    /// Counts in `counter` each operation that is retried because the system cannot start a thread for it, if that can happen.
    fn count_thread_shortages(&self, _counter: prometheus::IntCounter) {}

    fn open(&self, path: &Path, mode: OpenMode) -> impl Future<Output = io::Result<Self::File>>;
    /// As [`Io::open`], for a file that keeps its path while it is used. It may be closed while idle and opened again, so each operation
    /// can fail as an open does.
    fn open_closable(
        &self,
        path: &Path,
        mode: OpenMode,
    ) -> impl Future<Output = io::Result<Self::File>> {
        self.open(path, mode)
    }
    /// Writes a lease, or several one behind the other, whole at `at`: one write, which is flushed once if it is durable. One that ends
    /// short is an error.
    fn write(
        &self,
        file: &Self::File,
        at: FilePosition,
        leases: impl Into<WriteLeases>,
        durability: WriteDurability,
    ) -> impl Future<Output = io::Result<()>>;
    /// Appends up to `bytes` bytes of the file to `buffer`; fewer at the end of the file. Direct files want aligned arguments.
    fn read(
        &self,
        file: &Self::File,
        at: FilePosition,
        buffer: Buffer,
        bytes: usize,
    ) -> impl Future<Output = (io::Result<usize>, Buffer)>;
    /// fdatasync.
    fn sync(&self, file: &Self::File) -> impl Future<Output = io::Result<()>>;
    /// Reserves blocks for a range, which then reads as zeros; the file's length grows to cover it.
    fn allocate(
        &self,
        file: &Self::File,
        at: FilePosition,
        bytes: u64,
    ) -> impl Future<Output = io::Result<()>>;
    fn truncate(&self, file: &Self::File, bytes: u64) -> impl Future<Output = io::Result<()>>;
    fn file_bytes(&self, file: &Self::File) -> impl Future<Output = io::Result<u64>>;
    /// When the file's content was changed last, in milliseconds since 1970.
    fn changed_ms(&self, file: &Self::File) -> impl Future<Output = io::Result<i64>>;
    /// How many names it has.
    fn links(&self, file: &Self::File) -> impl Future<Output = io::Result<u32>>;

    // Names. None of these are on the path of a record.

    /// The size of what a path is on; `None` if the world does not say.
    fn volume_bytes(&self, path: &Path) -> impl Future<Output = Option<VolumeBytes>>;
    fn create_directories(&self, path: &Path) -> impl Future<Output = io::Result<()>>;
    /// File and directory names in `path`, sorted.
    fn list(&self, path: &Path) -> impl Future<Output = io::Result<Vec<String>>>;
    fn rename(&self, from: &Path, to: &Path) -> impl Future<Output = io::Result<()>>;
    fn remove_file(&self, path: &Path) -> impl Future<Output = io::Result<()>>;
    fn remove_directory(&self, path: &Path) -> impl Future<Output = io::Result<()>>;
    /// A whole small file, at most `bytes_max` bytes; longer is an error.
    fn read_file(&self, path: &Path, bytes_max: usize)
    -> impl Future<Output = io::Result<Vec<u8>>>;
    /// Replaces a small file as one step: temporary file, fsync, rename, fsync of the directory.
    fn replace_file(&self, path: &Path, bytes: Vec<u8>) -> impl Future<Output = io::Result<()>>;
    /// fsync of a directory, so that names in it last.
    fn sync_directory(&self, path: &Path) -> impl Future<Output = io::Result<()>>;
}
