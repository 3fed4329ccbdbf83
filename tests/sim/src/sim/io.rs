//! `SimIo`: the data plane's `Io` on a simulated world, for one incarnation of one host.
//!
//! Operations begin when their future is first polled, as with the ring. A future that is dropped takes nothing back: its operation
//! still happens. After the incarnation has crashed nothing it asks for ever completes.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use dataplane_base::io::{
    Buffer, Charge, ClockReading, ClusterClock, FilePosition, Gather, Instant, Io, OpenMode, Slice,
    VolumeBytes, WriteDurability, WriteLease, WriteLeases,
};
use dataplane_log::log::notes::words_of;
use dataplane_log::log::replay::replay_recording;
use dataplane_log::log::{KeptMemory, Remains, SyncedSegments};
use ring::memory::Pool;

use super::executor::Threads;
use super::network::End;
use super::operation::{OpenFile, Operation, Outcome};
use super::sleep::Sleep;
use super::socket::{SimHandoff, SimListener, SimSocket, SocketHandle};
use super::world::{Incarnation, RESEND_NANOS, Shared};
use super::zero_copy::flatten;
use super::{CrashKind, Stopped, trace};

const RECEIVE_BUFFER_BYTES: usize = 32 * 1024;

/// One life of a host. Clones are the same life.
#[derive(Clone)]
pub struct SimIo(Rc<SimIoInner>);

#[derive(Clone)]
struct SimIoInner {
    shared: Rc<Shared>,
    incarnation: Incarnation,
    /// On which its tasks run; 0 is the main thread.
    thread: usize,
    /// Where its connections come from.
    address: IpAddr,
    buffers: Pool,
    receive_buffers: Pool,
    synced_segments: SyncedSegments,
    clock: ClusterClock,
    busy_nanos: Rc<std::cell::Cell<u64>>,
}

#[derive(Clone)]
pub struct SimFile(OpenFile);

impl SimIo {
    pub(super) fn new(shared: Rc<Shared>, incarnation: Incarnation) -> SimIo {
        let options = shared.options;
        let pool = |bytes, count, notes| {
            Pool::with_notes(bytes, count, 0, notes, None)
                .expect("a simulation's pools are small and have a right shape")
        };
        let notes = match options.keeps_memory {
            true => words_of(options.buffer_bytes),
            false => 0,
        };
        let buffers = pool(options.buffer_bytes, options.buffers, notes);
        if options.keeps_memory {
            let mut world = shared.world.borrow_mut();
            let memory = &mut world.hosts[incarnation.host].memory;
            memory.push((incarnation.life, buffers.clone()));
        }
        SimIo(Rc::new(SimIoInner {
            incarnation,
            thread: 0,
            address: Ipv4Addr::LOCALHOST.into(),
            buffers,
            receive_buffers: pool(RECEIVE_BUFFER_BYTES, options.receive_buffers, 0),
            synced_segments: SyncedSegments::default(),
            clock: ClusterClock::default(),
            busy_nanos: Rc::default(),
            shared,
        }))
    }

    /// Writes to the logs what earlier processes left in memory and journals; returns where logs are whose memory survives too.
    pub async fn replay(&self, data: &Path) -> Option<KeptMemory> {
        self.replay_without(data, None).await
    }

    /// As [`SimIo::replay`], with the notes of one buffer of each pool erased.
    pub async fn replay_without(&self, data: &Path, lost: Option<usize>) -> Option<KeptMemory> {
        let Incarnation { host, life } = self.0.incarnation;
        let memory = self.0.shared.world.borrow().hosts[host].memory.clone();
        let earlier = memory.iter().filter(|(of, _)| *of != life);
        let memories = Vec::from_iter(earlier.map(|(_, pool)| Remains {
            buffer_bytes: pool.buffer_bytes(),
            buffers: pool.count(),
            read: move |position: u64, target: &mut [u8]| {
                pool.read_at(position as usize, target);
                let notes_of = |buffer| pool.count() * pool.buffer_bytes() + buffer * target.len();
                if lost.map(notes_of) == Some(position as usize) {
                    target.fill(0);
                }
                Ok(())
            },
        }));
        // A file system that is full, or fails, is asked again, as whoever starts a broker would.
        let synced = &self.0.synced_segments;
        while replay_recording(self, data, &memories, synced)
            .await
            .is_err()
        {
            self.sleep_until(self.now().after_ms(100)).await;
        }
        let mut world = self.0.shared.world.borrow_mut();
        world.hosts[host].memory.retain(|(of, _)| *of == life);
        drop(world);
        let keeps = self.0.shared.options.keeps_memory;
        let answered_max = self.0.buffers.count() / 2 * self.buffer_bytes();
        keeps.then(|| KeptMemory::new(data, answered_max as u64))
    }

    /// What [`SimIo::replay`] has synced.
    pub fn synced_segments(&self) -> SyncedSegments {
        self.0.synced_segments.clone()
    }

    /// The `Io` of another shard of the same process: the same life, memory of its own.
    pub fn another_shard(&self) -> SimIo {
        SimIo::new(Rc::clone(&self.0.shared), self.0.incarnation)
    }

    /// The same life and memory, reading the cluster's time from `clock`.
    pub fn with_clock(&self, clock: ClusterClock) -> SimIo {
        SimIo(Rc::new(SimIoInner {
            clock,
            ..SimIoInner::clone(&self.0)
        }))
    }

    /// Simulated work takes no CPU time, unless a test charges some.
    pub fn charge_cpu_nanos(&self, nanos: u64) {
        self.0.busy_nanos.update(|it| it + nanos);
    }

    pub fn host_clock_ms(&self) -> i64 {
        let host = self.0.incarnation.host;
        self.0.shared.world.borrow().wall_clock_ms(host)
    }

    /// The same life and memory, for tasks of another thread, which can be stopped alone.
    pub fn on_thread(&self, thread: usize) -> SimIo {
        SimIo(Rc::new(SimIoInner {
            thread,
            ..SimIoInner::clone(&self.0)
        }))
    }

    /// The same process, whose connections come from this address.
    pub fn with_address(&self, address: IpAddr) -> SimIo {
        SimIo(Rc::new(SimIoInner {
            address,
            ..SimIoInner::clone(&self.0)
        }))
    }

    /// Runs the world until this future ends; it belongs to this incarnation and ends with it.
    pub fn run<F: Future>(&self, future: F) -> Result<F::Output, Stopped> {
        self.0.shared.run(Some(self.0.incarnation), future)
    }

    /// Ends this incarnation: all its tasks are dropped.
    pub fn crash(&self, kind: CrashKind) {
        if self.0.shared.is_running(self.0.incarnation) {
            self.0.shared.crash(self.0.incarnation.host, kind);
        }
    }

    /// SIGSTOP: nothing of this process runs until [`SimIo::go_on`]; time goes on, and so does what it has asked the kernel for. On
    /// another thread than the main one, that alone is stuck.
    pub fn stop(&self) {
        let mut world = self.0.shared.world.borrow_mut();
        world.executor.stop(self.threads());
    }

    /// SIGCONT.
    pub fn go_on(&self) {
        let mut world = self.0.shared.world.borrow_mut();
        world.executor.go_on(self.threads());
    }

    /// What the host's kernel calls this boot.
    pub fn boot(&self) -> String {
        let world = self.0.shared.world.borrow();
        let power_losses = world.hosts[self.0.incarnation.host].power_losses;
        format!("boot-{power_losses}")
    }

    pub fn trace_hash(&self) -> u64 {
        self.0.shared.world.borrow().trace.hash()
    }

    /// Pooled buffers that are free, to see that none is kept.
    pub fn buffers_available(&self) -> usize {
        self.0.buffers.available()
    }

    /// Receive buffers that are free, likewise.
    pub fn receive_buffers_available(&self) -> usize {
        self.0.receive_buffers.available()
    }

    pub fn listen(&self, address: SocketAddr) -> io::Result<SimListener> {
        let mut world = self.0.shared.world.borrow_mut();
        world.network.listen(address, self.0.incarnation)?;
        Ok(SimListener {
            shared: Rc::clone(&self.0.shared),
            incarnation: self.0.incarnation,
            address,
        })
    }

    fn threads(&self) -> Threads {
        Threads {
            owner: self.0.incarnation,
            only: Some(self.0.thread).filter(|thread| *thread > 0),
        }
    }

    fn socket(&self, end: End) -> SimSocket {
        SimSocket(Rc::new(SocketHandle {
            shared: Rc::clone(&self.0.shared),
            end: Cell::new(Some(end)),
        }))
    }

    async fn delay(&self, usual_nanos: u64) {
        let nanos = {
            let mut world = self.0.shared.world.borrow_mut();
            world.random.latency(usual_nanos)
        };
        self.sleep_until(Instant(self.now().0.saturating_add(nanos)))
            .await;
    }

    fn reaches(&self, address: SocketAddr) -> bool {
        let world = self.0.shared.world.borrow();
        world.reaches(self.0.incarnation.host, address)
    }

    async fn operate(&self, operation: Operation) -> io::Result<Outcome> {
        let done = self.0.shared.begin(self.0.incarnation, operation);
        poll_fn(|context| done.poll(context)).await
    }

    async fn operate_done(&self, operation: Operation) -> io::Result<()> {
        self.operate(operation).await.map(|_| ())
    }

    async fn operate_bytes(&self, operation: Operation) -> io::Result<Vec<u8>> {
        match self.operate(operation).await? {
            Outcome::Bytes(bytes) => Ok(bytes),
            _ => unreachable!("a read ends in bytes"),
        }
    }

    /// Waits for a buffer of one of this incarnation's pools.
    fn poll_buffer(&self, pool: &Pool, context: &Context<'_>) -> Poll<Buffer> {
        match pool.take() {
            Some(buffer) => Poll::Ready(buffer),
            None => {
                let mut world = self.0.shared.world.borrow_mut();
                let waiter = (pool.clone(), context.waker().clone());
                world.memory_waiters.push(waiter);
                Poll::Pending
            }
        }
    }

    /// Bytes that have arrived and not been taken; 0 at the end of the stream.
    fn poll_arrived(&self, socket: &SimSocket, context: &Context<'_>) -> Poll<io::Result<usize>> {
        if !self.0.shared.is_running(self.0.incarnation) {
            return Poll::Pending;
        }
        let mut world = self.0.shared.world.borrow_mut();
        match world.network.arrived(socket.0.end(), context.waker()) {
            Some(result) => Poll::Ready(result),
            None => Poll::Pending,
        }
    }

    /// Moves `bytes` arrived bytes to the end of `buffer`.
    fn take_arrived(&self, socket: &SimSocket, buffer: &mut Buffer, bytes: usize) {
        let mut world = self.0.shared.world.borrow_mut();
        let start = buffer.len();
        buffer.append(bytes, |target| world.network.take(socket.0.end(), target));
        let content = trace::hash_bytes(&buffer.as_slice()[start..]);
        world.record(
            "receive",
            &[socket.0.end().connection, bytes as u64, content],
        );
    }
}

impl Io for SimIo {
    type File = SimFile;
    type Socket = SimSocket;
    type Listener = SimListener;
    type Handoff = SimHandoff;

    fn now(&self) -> Instant {
        Instant(self.0.shared.world.borrow().executor.now())
    }

    fn clock(&self) -> ClockReading {
        (self.0.clock).read(self.host_clock_ms(), self.now().as_ms())
    }

    fn busy_nanos(&self) -> u64 {
        self.0.busy_nanos.get()
    }

    fn wall_clock_nanos(&self) -> u64 {
        (self.host_clock_ms() as u64).wrapping_mul(1_000_000) + self.now().0 % 1_000_000
    }

    fn random_u64(&self) -> u64 {
        self.0.shared.world.borrow_mut().random.next()
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        if self.0.shared.is_running(self.0.incarnation) {
            let mut world = self.0.shared.world.borrow_mut();
            let number = world
                .executor
                .spawn(self.0.incarnation, self.0.thread, Box::pin(task));
            world.record("spawn", &[number]);
        }
    }

    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> {
        Sleep::new(self.0.shared.clone(), self.0.incarnation, deadline)
    }

    fn buffer_pool(&self) -> &Pool {
        &self.0.buffers
    }

    fn take_buffer(&self) -> Option<Buffer> {
        self.0.buffers.take()
    }

    async fn wait_buffer(&self) -> Buffer {
        poll_fn(|context| self.poll_buffer(&self.0.buffers, context)).await
    }

    fn buffer_bytes(&self) -> usize {
        self.0.buffers.buffer_bytes()
    }

    async fn accept(&self, listener: &SimListener) -> io::Result<(SimSocket, SocketAddr)> {
        let (end, peer) = poll_fn(|context| {
            let mut world = self.0.shared.world.borrow_mut();
            match world.network.accept(listener.address, context.waker()) {
                Some(result) => Poll::Ready(result),
                None => Poll::Pending,
            }
        })
        .await?;
        Ok((self.socket(end), peer))
    }

    /// There are no names in this world.
    async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        let ip = host.parse().map_err(|_| ErrorKind::NotFound)?;
        Ok(vec![SocketAddr::new(ip, port)])
    }

    async fn connect(&self, address: SocketAddr) -> io::Result<SimSocket> {
        self.delay(50_000).await;
        while !self.reaches(address) {
            let again = Instant(self.now().0.saturating_add(RESEND_NANOS));
            self.sleep_until(again).await;
        }
        let end = {
            let mut world = self.0.shared.world.borrow_mut();
            let result = world
                .network
                .connect(self.0.address, address, self.0.incarnation);
            world.record("connect", &[u64::from(result.is_ok())]);
            result?
        };
        Ok(self.socket(end))
    }

    async fn receive(&self, socket: &SimSocket) -> io::Result<Slice> {
        poll_fn(|context| {
            let arrived = match self.poll_arrived(socket, context) {
                Poll::Ready(Ok(0)) => return Poll::Ready(Ok(Slice::default())),
                Poll::Ready(Ok(arrived)) => arrived,
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => return Poll::Pending,
            };
            let Poll::Ready(mut buffer) = self.poll_buffer(&self.0.receive_buffers, context) else {
                return Poll::Pending;
            };
            let bytes = arrived.min(buffer.capacity());
            self.take_arrived(socket, &mut buffer, bytes);
            Poll::Ready(Ok(buffer.slice(0..bytes)))
        })
        .await
    }

    fn give_back(&self, socket: &SimSocket, slices: impl DoubleEndedIterator<Item = Slice>) {
        let mut world = self.0.shared.world.borrow_mut();
        for slice in slices.rev() {
            world.network.give_back(socket.0.end(), &slice);
        }
    }

    async fn receive_into(
        &self,
        socket: &SimSocket,
        mut buffer: Buffer,
        bytes: usize,
    ) -> (io::Result<usize>, Buffer) {
        let mut received = 0;
        while received < bytes {
            match poll_fn(|context| self.poll_arrived(socket, context)).await {
                Ok(0) => break,
                Ok(arrived) => {
                    let part = arrived.min(bytes - received);
                    self.take_arrived(socket, &mut buffer, part);
                    received += part;
                }
                Err(error) => return (Err(error), buffer),
            }
        }
        (Ok(received), buffer)
    }

    async fn send(&self, socket: &SimSocket, message: Gather) -> (io::Result<()>, Gather) {
        let bytes = flatten(&message);
        let mut sent = 0;
        while sent < bytes.len() {
            let part = poll_fn(|context| {
                if !self.0.shared.is_running(self.0.incarnation) {
                    return Poll::Pending;
                }
                let mut world = self.0.shared.world.borrow_mut();
                let rest = &bytes[sent..];
                match world.network.send(socket.0.end(), rest, context.waker()) {
                    Some(result) => Poll::Ready(result),
                    None => Poll::Pending,
                }
            });
            match part.await {
                Ok(part) => sent += part,
                Err(error) => return (Err(error), message),
            }
        }
        let end = socket.0.end();
        self.0.shared.world.borrow_mut().network.pin(end, &message);
        self.delay(10_000).await;
        (Ok(()), message)
    }

    fn release_after_sends(&self, socket: &SimSocket, charges: &mut Vec<Charge>) {
        match socket.0.end.get() {
            Some(end) => {
                let mut world = self.0.shared.world.borrow_mut();
                world.network.notifications.hold(end, charges);
            }
            None => charges.clear(),
        }
    }

    fn hand_off(&self, socket: SimSocket) -> SimHandoff {
        let end = socket.0.end();
        socket.0.end.set(None);
        let held = Arc::new(());
        let mut world = self.0.shared.world.borrow_mut();
        world.handed_off.push((end, Arc::downgrade(&held)));
        SimHandoff { end, _held: held }
    }

    /// What has arrived and was not taken stays with the connection.
    async fn hand_off_used(&self, socket: SimSocket) -> io::Result<SimHandoff> {
        self.delay(1_000).await;
        Ok(self.hand_off(socket))
    }

    fn take_over(&self, socket: SimHandoff) -> SimSocket {
        let mut world = self.0.shared.world.borrow_mut();
        world.handed_off.retain(|&(end, _)| end != socket.end);
        drop(world);
        self.socket(socket.end)
    }

    fn moved_bytes(&self, socket: &SimSocket) -> Option<u64> {
        let world = self.0.shared.world.borrow();
        world.network.moved_bytes(socket.0.end.get()?)
    }

    fn shutdown(&self, socket: &SimSocket) {
        let mut world = self.0.shared.world.borrow_mut();
        world.network.close(socket.0.end());
    }

    async fn open(&self, path: &Path, mode: OpenMode) -> io::Result<SimFile> {
        match self.operate(Operation::Open(path.to_owned(), mode)).await? {
            Outcome::File(file) => Ok(SimFile(file)),
            _ => unreachable!("an open ends in a file"),
        }
    }

    async fn write(
        &self,
        file: &SimFile,
        at: FilePosition,
        leases: impl Into<WriteLeases>,
        durability: WriteDurability,
    ) -> io::Result<()> {
        let leases = leases.into();
        let memory = || {
            let mut bytes = Vec::with_capacity(leases.bytes());
            for lease in leases.as_slice() {
                bytes.extend_from_slice(&lease.as_slice());
            }
            bytes
        };
        let bytes = memory();
        let hash = trace::hash_bytes(&bytes);
        let result = self
            .operate_done(Operation::Write(file.0.clone(), at.0, bytes, durability))
            .await;
        // A file system that keeps checksums read these bytes twice.
        let frozen = leases.as_slice().iter().all(WriteLease::is_frozen);
        assert!(
            frozen && trace::hash_bytes(&memory()) == hash,
            "memory may not change under a write in flight"
        );
        result
    }

    async fn read(
        &self,
        file: &SimFile,
        at: FilePosition,
        mut buffer: Buffer,
        bytes: usize,
    ) -> (io::Result<usize>, Buffer) {
        if bytes > buffer.remaining() {
            return (Err(ErrorKind::InvalidInput.into()), buffer);
        }
        let operation = Operation::Read(file.0.clone(), at.0, bytes);
        match self.operate_bytes(operation).await {
            Ok(content) => {
                buffer.extend_from_slice(&content);
                (Ok(content.len()), buffer)
            }
            Err(error) => (Err(error), buffer),
        }
    }

    async fn sync(&self, file: &SimFile) -> io::Result<()> {
        self.operate_done(Operation::Sync(file.0.clone())).await
    }

    async fn allocate(&self, file: &SimFile, at: FilePosition, bytes: u64) -> io::Result<()> {
        self.operate_done(Operation::Allocate(file.0.clone(), at.0, bytes))
            .await
    }

    async fn truncate(&self, file: &SimFile, bytes: u64) -> io::Result<()> {
        self.operate_done(Operation::Truncate(file.0.clone(), bytes))
            .await
    }

    async fn file_bytes(&self, file: &SimFile) -> io::Result<u64> {
        match self.operate(Operation::FileBytes(file.0.clone())).await? {
            Outcome::Length(bytes) => Ok(bytes),
            _ => unreachable!("a file's size is a length"),
        }
    }

    async fn links(&self, file: &SimFile) -> io::Result<u32> {
        match self.operate(Operation::HasName(file.0.clone())).await? {
            Outcome::Truth(has_name) => Ok(u32::from(has_name)),
            _ => unreachable!("it has one or not"),
        }
    }

    async fn changed_ms(&self, file: &SimFile) -> io::Result<i64> {
        match self.operate(Operation::ChangedMs(file.0.clone())).await? {
            Outcome::Time(ms) => Ok(ms),
            _ => unreachable!("a file's change is a time"),
        }
    }

    async fn volume_bytes(&self, _: &Path) -> Option<VolumeBytes> {
        let world = self.0.shared.world.borrow();
        world.hosts[self.0.incarnation.host].disk.volume_bytes()
    }

    async fn create_directories(&self, path: &Path) -> io::Result<()> {
        self.operate_done(Operation::CreateDirectories(path.to_owned()))
            .await
    }

    async fn list(&self, path: &Path) -> io::Result<Vec<String>> {
        match self.operate(Operation::List(path.to_owned())).await? {
            Outcome::Names(names) => Ok(names),
            _ => unreachable!("a list ends in names"),
        }
    }

    async fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.operate_done(Operation::Rename(from.to_owned(), to.to_owned()))
            .await
    }

    async fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.operate_done(Operation::RemoveFile(path.to_owned()))
            .await
    }

    async fn remove_directory(&self, path: &Path) -> io::Result<()> {
        self.operate_done(Operation::RemoveDirectory(path.to_owned()))
            .await
    }

    async fn read_file(&self, path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
        self.operate_bytes(Operation::ReadFile(path.to_owned(), bytes_max))
            .await
    }

    async fn replace_file(&self, path: &Path, bytes: Vec<u8>) -> io::Result<()> {
        // Step by step, as on a real disk: who replaces a file that somebody else is replacing meets his traces.
        let mut temporary = path.file_name().ok_or(ErrorKind::InvalidInput)?.to_owned();
        temporary.push(".tmp");
        let temporary = path.with_file_name(temporary);
        let opened = self.operate(Operation::OpenEmpty(temporary.clone()));
        let Outcome::File(file) = opened.await? else {
            unreachable!("an open ends in a file")
        };
        self.operate_done(Operation::WriteBuffered(file.clone(), bytes))
            .await?;
        self.operate_done(Operation::Sync(file.clone())).await?;
        drop(file);
        self.rename(&temporary, path).await?;
        let parent = path.parent().ok_or(ErrorKind::InvalidInput)?;
        self.sync_directory(parent).await
    }

    async fn sync_directory(&self, path: &Path) -> io::Result<()> {
        self.operate_done(Operation::SyncDirectory(path.to_owned()))
            .await
    }
}
