//! [`Io`] on the real system: a thin, safe layer over the `ring` crate, one per shard thread.

use std::cell::Cell;
use std::future::Future;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ::ring::{Listener, Reservation, Ring, Socket};
use control_api::resolver;

use super::open_files::{OpenFiles, RingFile};
use super::workers;
use super::{
    Buffer, Charge, ClockReading, ClusterClock, FilePosition, Gather, GatherPart, Instant, Io,
    OpenMode, Slice, VolumeBytes, WriteDurability, WriteLeases,
};

/// The time on the clock of every ring, for threads that have none.
pub fn now() -> Instant {
    Instant(::ring::now_nanos())
}

/// The world as a shard's ring gives it. Clones are handles to the same ring.
#[derive(Clone)]
pub struct RingIo {
    ring: Ring,
    files: Rc<OpenFiles>,
    random_state: Rc<Cell<u64>>,
    clocks: Rc<CachedClocks>,
}

/// For each clock, the ring's turn in which it was last read, and its value.
struct CachedClocks {
    cluster: ClusterClock,
    reading: Cell<(u64, ClockReading)>,
    monotonic: Cell<(u64, Instant)>,
}

impl RingIo {
    /// On the thread that made the ring.
    pub fn new(ring: Ring) -> RingIo {
        RingIo::of_shard(ring, usize::MAX, ClusterClock::default())
    }

    /// A turn is over in less than a millisecond, unless there is very much to do.
    #[inline]
    fn once_per_turn<T: Copy>(&self, cached: &Cell<(u64, T)>, read: impl FnOnce() -> T) -> T {
        let turn = self.ring.turn();
        if cached.get().0 != turn {
            cached.set((turn, read()));
        }
        cached.get().1
    }

    /// How many idle files were closed to free their descriptors, since the last call.
    pub fn take_file_evictions(&self) -> u64 {
        self.files.evictions.take()
    }

    /// Keeps at most `files_max` closable files open.
    pub fn of_shard(ring: Ring, files_max: usize, cluster: ClusterClock) -> RingIo {
        // The standard library's hasher takes its keys from the operating system's randomness.
        let seed = RandomState::new().hash_one(std::process::id());
        RingIo {
            files: OpenFiles::new(ring.clone(), files_max),
            ring,
            random_state: Rc::new(Cell::new(seed)),
            clocks: Rc::new(CachedClocks {
                reading: Cell::new((0, cluster.read(host_clock_ms(), now().as_ms()))),
                cluster,
                monotonic: Cell::new((0, now())),
            }),
        }
    }
}

/// A socket between two rings, and what comes before the next bytes that it receives.
pub struct RingHandoff {
    descriptor: OwnedFd,
    unread: Slice,
}

/// Charges that wait for zero-copy notifications.
struct PinnedCharges {
    charges: Vec<Charge>,
    shortages_seen: Cell<usize>,
}

impl PinnedCharges {
    fn new(charges: Vec<Charge>) -> PinnedCharges {
        PinnedCharges {
            shortages_seen: Cell::new(charges.iter().map(Charge::shortages).sum()),
            charges,
        }
    }
}

impl Reservation for PinnedCharges {
    fn is_contended(&self) -> bool {
        let shortages: usize = self.charges.iter().map(Charge::shortages).sum();
        self.shortages_seen.replace(shortages) != shortages
    }
}

impl Io for RingIo {
    type File = RingFile;
    type Socket = Socket;
    type Listener = Listener;
    type Handoff = RingHandoff;

    fn now(&self) -> Instant {
        Instant(self.ring.now())
    }

    fn coarse_now(&self) -> Instant {
        self.once_per_turn(&self.clocks.monotonic, now)
    }

    #[inline]
    fn clock(&self) -> ClockReading {
        let read = || (self.clocks.cluster).read(host_clock_ms(), self.coarse_now().as_ms());
        self.once_per_turn(&self.clocks.reading, read)
    }

    fn wall_clock_nanos(&self) -> u64 {
        read_wall_clock().as_nanos() as u64
    }

    /// SplitMix64 (Steele, Lea, Flood 2014): well spread, and not for secrets.
    fn random_u64(&self) -> u64 {
        let state = self.random_state.get().wrapping_add(0x9E37_79B9_7F4A_7C15);
        self.random_state.set(state);
        let mixed = (state ^ (state >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }

    fn fill_nonce(&self, bytes: &mut [u8]) -> io::Result<()> {
        ::ring::host::fill_random(bytes)
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.ring.spawn(task);
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<T> {
        workers::run(work).await
    }

    fn busy_nanos(&self) -> u64 {
        let counters = self.ring.counters();
        counters.total_nanos - counters.parked_nanos
    }

    fn blocking_backlog(&self) -> usize {
        workers::backlog()
    }

    async fn sleep_until(&self, deadline: Instant) {
        self.ring.sleep_until(deadline.0).await;
    }

    fn buffer_pool(&self) -> &super::Pool {
        self.ring.pool()
    }

    fn take_buffer(&self) -> Option<Buffer> {
        self.ring.pool().take()
    }

    async fn wait_buffer(&self) -> Buffer {
        self.ring.wait_buffer().await
    }

    fn buffer_bytes(&self) -> usize {
        self.ring.pool().buffer_bytes()
    }

    fn files_max(&self) -> usize {
        self.files.descriptors_max()
    }

    async fn accept(&self, listener: &Listener) -> io::Result<(Socket, SocketAddr)> {
        self.ring.accept(listener).await
    }

    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        let sleep = |wait: Duration| self.sleep_until(now().after_ms(wait.as_millis() as u64));
        resolver::resolve_host(host, port, sleep).await
    }

    async fn connect(&self, address: SocketAddr) -> io::Result<Socket> {
        self.ring.connect(address).await
    }

    async fn receive(&self, socket: &Socket) -> io::Result<Slice> {
        self.ring.receive(socket).await
    }

    fn give_back(&self, socket: &Socket, slices: impl DoubleEndedIterator<Item = Slice>) {
        self.ring.give_back(socket, slices);
    }

    async fn receive_into(
        &self,
        socket: &Socket,
        buffer: Buffer,
        bytes: usize,
    ) -> (io::Result<usize>, Buffer) {
        self.ring.receive_into(socket, buffer, bytes).await
    }

    async fn send(&self, socket: &Socket, mut message: Gather) -> (io::Result<()>, Gather) {
        let mut outgoing = self.ring.message(std::mem::take(&mut message.inline));
        outgoing.allow_zero_copy();
        for part in &message.parts {
            match part {
                GatherPart::Inline(range) => outgoing.push_inline(range.clone()),
                GatherPart::Shared(slice) => outgoing.push_shared(slice.clone()),
            }
        }
        if let Some(bytes) = message.bytes_per_turn {
            outgoing.in_turns_of(bytes);
        }
        let (result, inline) = self.ring.send(socket, outgoing).await;
        message.inline = inline;
        (result, message)
    }

    fn release_after_sends(&self, socket: &Socket, charges: &mut Vec<Charge>) {
        if !charges.is_empty() {
            let reserve = || PinnedCharges::new(std::mem::take(charges));
            self.ring.hold_while_pinned(socket, reserve);
            charges.clear();
        }
    }

    fn hand_off(&self, socket: Socket) -> RingHandoff {
        let descriptor = socket.into_descriptor().ok();
        RingHandoff {
            descriptor: descriptor
                .expect("a socket must be unshared and unused when it is handed off"),
            unread: Slice::default(),
        }
    }

    async fn hand_off_used(&self, socket: Socket) -> io::Result<RingHandoff> {
        let (descriptor, unread) = self.ring.release(socket).await?;
        Ok(RingHandoff { descriptor, unread })
    }

    fn take_over(&self, handoff: RingHandoff) -> Socket {
        let socket = self.ring.adopt(handoff.descriptor);
        if !handoff.unread.is_empty() {
            self.give_back(&socket, std::iter::once(handoff.unread));
        }
        socket
    }

    fn moved_bytes(&self, socket: &Socket) -> Option<u64> {
        self.ring.moved_bytes(socket)
    }

    fn shutdown(&self, socket: &Socket) {
        self.ring.shutdown(socket);
    }

    fn count_thread_shortages(&self, counter: prometheus::IntCounter) {
        const WARN_INTERVAL_MS: u64 = 10_000;
        let next_warning = Cell::new(Instant(0));
        self.ring.on_no_worker(move || {
            counter.inc();
            if now() >= next_warning.get() {
                next_warning.set(now().after_ms(WARN_INTERVAL_MS));
                tracing::warn!("cannot start a worker thread; file operations are delayed, raise `ulimit -u` or the cgroup's pids.max");
            }
        });
    }

    async fn open(&self, path: &Path, mode: OpenMode) -> io::Result<RingFile> {
        let _permit = self.files.permit().await;
        self.files.open(path, mode).await.map(RingFile::Open)
    }

    async fn open_closable(&self, path: &Path, mode: OpenMode) -> io::Result<RingFile> {
        self.files.open_closable(path, mode).await
    }

    async fn write(
        &self,
        file: &RingFile,
        at: FilePosition,
        leases: impl Into<WriteLeases>,
        durability: WriteDurability,
    ) -> io::Result<()> {
        let synced = durability == WriteDurability::Synced;
        self.files.write(file, at.0, leases.into(), synced).await
    }

    async fn read(
        &self,
        file: &RingFile,
        at: FilePosition,
        buffer: Buffer,
        bytes: usize,
    ) -> (io::Result<usize>, Buffer) {
        match self.files.acquire(file).await {
            Ok(in_use) => self.ring.read(&in_use.file, at.0, buffer, bytes).await,
            Err(error) => (Err(error), buffer),
        }
    }

    async fn sync(&self, file: &RingFile) -> io::Result<()> {
        self.files.sync(file).await
    }

    async fn allocate(&self, file: &RingFile, at: FilePosition, bytes: u64) -> io::Result<()> {
        let in_use = self.files.acquire(file).await?;
        self.ring.allocate(&in_use.file, at.0, bytes).await
    }

    async fn truncate(&self, file: &RingFile, bytes: u64) -> io::Result<()> {
        let in_use = self.files.acquire(file).await?;
        self.ring.truncate(&in_use.file, bytes).await
    }

    async fn file_bytes(&self, file: &RingFile) -> io::Result<u64> {
        let in_use = self.files.acquire(file).await?;
        self.ring.file_bytes(&in_use.file).await
    }

    async fn changed_ms(&self, file: &RingFile) -> io::Result<i64> {
        let in_use = self.files.acquire(file).await?;
        self.ring.changed_ms(&in_use.file).await
    }

    async fn links(&self, file: &RingFile) -> io::Result<u32> {
        let in_use = self.files.acquire(file).await?;
        self.ring.links(&in_use.file).await
    }

    async fn volume_bytes(&self, path: &Path) -> Option<VolumeBytes> {
        self.ring.volume_bytes(path).await.ok()
    }

    async fn create_directories(&self, path: &Path) -> io::Result<()> {
        self.ring.create_directories(path).await
    }

    async fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        self.ring.list(path).await
    }

    async fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.ring.rename(from, to).await
    }

    async fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.ring.remove_file(path).await
    }

    async fn remove_directory(&self, path: &Path) -> io::Result<()> {
        self.ring.remove_directory(path).await
    }

    async fn read_file(&self, path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
        let _permit = self.files.permit().await;
        self.ring.read_file(path, bytes_max).await
    }

    async fn replace_file(&self, path: &Path, bytes: Vec<u8>) -> io::Result<()> {
        let _permit = self.files.permit().await;
        self.ring.replace_file(path, bytes).await
    }

    async fn sync_directory(&self, path: &Path) -> io::Result<()> {
        let _permit = self.files.permit().await;
        self.ring.sync_directory(path).await
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "this is the place where time comes from"
)]
fn read_wall_clock() -> Duration {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH);
    since_1970.unwrap_or_default()
}

/// Milliseconds since 1970. Shards use [`Io::clock`].
pub fn host_clock_ms() -> i64 {
    i64::try_from(read_wall_clock().as_millis()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ::ring::RingConfig;
    use std::io::Read;
    use std::net::TcpStream;

    fn io() -> RingIo {
        RingIo::new(Ring::new(RingConfig::default()).unwrap())
    }

    #[test]
    fn a_gathered_message_is_sent_in_the_order_of_its_parts_and_comes_back() {
        let io = io();
        let listener = io.ring.listen("127.0.0.1:0".parse().unwrap(), 1).unwrap();
        let mut client = TcpStream::connect(listener.local_address().unwrap()).unwrap();
        let mut buffer = io.take_buffer().unwrap();
        buffer.extend_from_slice(b"records");
        let message = Gather {
            inline: b"headtrailer".to_vec(),
            parts: vec![
                GatherPart::Inline(0..4),
                GatherPart::Shared(buffer.slice(0..7)),
                GatherPart::Inline(4..11),
            ],
            ..Gather::default()
        };
        let bytes = message.bytes();
        io.ring.clone().block_on(async {
            let (socket, _) = io.accept(&listener).await.unwrap();
            let socket = io.take_over(io.hand_off(socket));
            let (result, message) = io.send(&socket, message).await;
            result.unwrap();
            assert_eq!(message.inline, b"headtrailer");
            assert_eq!(message.bytes(), bytes);
        });
        let mut received = vec![0; bytes];
        client.read_exact(&mut received).unwrap();
        assert_eq!(received, b"headrecordstrailer");
    }

    #[test]
    fn a_socket_in_use_moves_to_another_ring_with_what_came_and_was_not_read() {
        let (one, other) = (io(), io());
        let listener = one.ring.listen("127.0.0.1:0".parse().unwrap(), 1).unwrap();
        let address = listener.local_address().unwrap();
        let (client, handoff) = one.ring.clone().block_on(async {
            let client = one.connect(address).await.unwrap();
            let (socket, _) = one.accept(&listener).await.unwrap();
            let send = async |text: &[u8]| {
                let message = Gather {
                    inline: text.to_vec(),
                    parts: vec![GatherPart::Inline(0..text.len())],
                    ..Gather::default()
                };
                one.send(&client, message).await.0.unwrap();
            };
            send(b"first and second").await;
            let mut came = one.receive(&socket).await.unwrap();
            assert_eq!(&came.split_to(6)[..], b"first ");
            // The ring goes on receiving, and has this without anybody asking.
            send(b" and third").await;
            one.sleep_until(one.now().after_ms(20)).await;
            one.give_back(&socket, std::iter::once(came));
            (client, one.hand_off_used(socket).await.unwrap())
        });
        let socket = other.take_over(handoff);
        let expected = b"and second and third";
        let buffer = Buffer::allocate(64).unwrap();
        let receiving = other.receive_into(&socket, buffer, expected.len());
        let (received, buffer) = other.ring.block_on(receiving);
        assert_eq!(received.unwrap(), expected.len());
        assert_eq!(buffer.as_slice(), expected);
        drop(client);
        let end = other.ring.block_on(other.receive(&socket)).unwrap();
        assert!(end.is_empty());
    }

    #[test]
    fn nonces_do_not_follow_from_the_state_of_the_generator() {
        let io = io();
        let nonces = [(); 2].map(|()| {
            let mut nonce = [0; 32];
            io.random_state.set(1);
            io.fill_nonce(&mut nonce).unwrap();
            nonce
        });
        assert_ne!(nonces[0], nonces[1]);
    }

    #[test]
    fn randomness_differs_from_call_to_call_and_from_ring_to_ring() {
        let (first, second) = (io(), io());
        let drawn: std::collections::HashSet<u64> = (0..100)
            .flat_map(|_| [first.random_u64(), second.random_u64()])
            .collect();
        assert_eq!(drawn.len(), 200);
        assert!(first.wall_clock_ms() > 1_700_000_000_000);
    }
}
