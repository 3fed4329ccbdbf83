//! The reactor under a shard: one io_uring or epoll instance, one thread, one executor, and the memory that the kernel shares with it.
//!
//! The only crate of the project with `unsafe`. Everything it offers is safe to call: an operation owns its buffers, paths and
//! descriptors until its completion has been seen, whatever happens to the future that waits for it.
//!
//! ```text
//!   Ring -- socket.rs, listener.rs, file.rs: what can be asked
//!     |
//!   reactor.rs -- the turn: tasks (executor.rs), sleeps (timer.rs), other threads (wake.rs), receive_buffers.rs
//!     |
//!   operation.rs -- what is in flight, and who waits for it     request.rs, leases.rs, outgoing.rs -- what the kernel is told
//!     |
//!   zero_copy.rs -- sends whose memory the kernel keeps after their result
//!     |
//!   driver.rs -- chooses the backend: uring.rs or epoll/
//! ```

pub mod allocations;
mod connect;
pub mod directory;
mod driver;
mod elsewhere;
mod enter;
mod epoll;
mod error;
mod executor;
mod file;
pub mod host;
mod leases;
mod listener;
pub mod memory;
mod operation;
mod outgoing;
pub mod prefetch;
mod reactor;
mod receive_buffers;
mod receive_limit;
mod registered;
mod request;
pub mod signals;
mod slots;
mod socket;
mod socket_options;
mod task_memory;
mod timer;
mod uring;
mod wake;
mod zero_copy;

use std::fs::OpenOptions;
use std::future::{Future, poll_fn};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

pub use driver::Backend;
pub use error::RingError;
pub use file::File;
pub use leases::WriteLeases;
pub use listener::Listener;
pub use outgoing::Outgoing;
pub use socket::Socket;
pub use timer::now_nanos;
pub use wake::RemoteWaker;
pub use zero_copy::{Reservation, SendCounters, SendShape, ZeroCopyConfig};

use memory::{Buffer, Pool};
use reactor::Reactor;

/// Sizes of a ring. All memory is mapped when the ring is made and becomes resident with use, or at once if it is registered.
#[derive(Clone, Debug)]
pub struct RingConfig {
    /// `None`: io_uring if this process can use it, and otherwise epoll.
    pub backend: Option<Backend>,
    /// Submissions per turn; more wait for the next one. The kernel rounds up to a power of two.
    pub entries: u32,
    pub completions: u32,
    pub receive_buffer_bytes: usize,
    /// A power of two.
    pub receive_buffers: usize,
    /// What sockets may have copied out of the receive buffers because nobody read it while those were scarce.
    pub unread_bytes_max: usize,
    pub pool_buffer_bytes: usize,
    pub pool_buffers: usize,
    /// By so many the pool may [grow](Pool::grow).
    pub pool_buffers_extra: usize,
    /// Where the pool lies that survives the process, if it does.
    pub pool_file: Option<PoolFile>,
    /// Pin the pool for the kernel, which makes unbuffered writes cheaper. Needs room under the memlock limit.
    pub register_memory: bool,
    /// Open files for unbuffered reads and writes where the file system has them; else the page cache is used.
    pub unbuffered_files: bool,
    pub zero_copy: ZeroCopyConfig,
}

/// A file of shared memory for a pool, as long as its buffers and their notes.
#[derive(Clone, Debug)]
pub struct PoolFile {
    pub file: Arc<std::fs::File>,
    /// Words for each buffer.
    pub notes: usize,
}

impl PoolFile {
    /// Makes a file for a pool of this shape, with so many bytes behind it for whoever made it. All memory but that of the `extra` buffers
    /// is there from now on. After an error nothing is left of it, and a file that was there already is as it was.
    pub fn create(
        path: &Path,
        buffer_bytes: usize,
        buffers: usize,
        extra: usize,
        notes: usize,
        behind: usize,
    ) -> io::Result<std::fs::File> {
        let mut options = OpenOptions::new();
        let options = options.read(true).write(true).create_new(true).mode(0o600);
        let file = options.open(path)?;
        let (all, notes_bytes) = (buffers + extra, notes * memory::NOTE_BYTES);
        let (notes_start, end) = (all * buffer_bytes, all * (buffer_bytes + notes_bytes));
        // Memory that is missing later would end the process with the first touch.
        let needed = [
            0..buffers * buffer_bytes,
            notes_start..notes_start + buffers * notes_bytes,
            end..end + behind,
        ];
        let made = file.set_len((end + behind) as u64).and_then(|()| {
            let mut needed = needed.into_iter().filter(|range| !range.is_empty());
            needed.try_for_each(|range| memory::reserve(&file, range))
        });
        made.inspect_err(|_| drop(std::fs::remove_file(path)))?;
        Ok(file)
    }
}

impl Default for RingConfig {
    fn default() -> RingConfig {
        RingConfig {
            backend: None,
            entries: 1024,
            completions: 4096,
            receive_buffer_bytes: 32 << 10,
            receive_buffers: 64,
            unread_bytes_max: 32 << 20,
            pool_buffer_bytes: 256 << 10,
            pool_buffers: 64,
            pool_buffers_extra: 0,
            pool_file: None,
            register_memory: true,
            unbuffered_files: true,
            zero_copy: ZeroCopyConfig::default(),
        }
    }
}

/// What a ring has done since it was made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Turns. With io_uring, each is one system call.
    pub enters: u64,
    pub submissions: u64,
    pub completions: u64,
    /// Time in which the thread did not run, asleep or waiting for a CPU. The rest of `total_nanos` it was busy.
    pub parked_nanos: u64,
    pub total_nanos: u64,
    /// Receives that ended because no receive buffer was free.
    pub receive_starvations: u64,
    /// Submissions that found the queue full and waited for the next turn.
    pub submissions_backlogged: u64,
    pub sends: SendCounters,
}

/// An I/O backend with its executor. Clones are handles to the same ring, all on the thread that made it.
#[derive(Clone)]
pub struct Ring(Rc<Reactor>);

impl Ring {
    /// Makes a ring for this thread.
    pub fn new(config: RingConfig) -> Result<Ring, RingError> {
        Reactor::new(&config).map(Ring)
    }

    pub fn backend(&self) -> Backend {
        self.0
            .driver
            .uring()
            .map_or(Backend::Epoll, |_| Backend::Uring)
    }

    /// Why the ring fell back to epoll, if it did.
    pub fn fallback(&self) -> Option<&RingError> {
        self.0.fallback.as_ref()
    }

    /// Has the kernel keep an open file until the ring's last operation has ended, even if the process is killed before. With a lock on it,
    /// whoever takes the lock next finds files that nobody writes any more. Of one file a ring.
    pub fn hold(&self, file: &std::fs::File) -> io::Result<()> {
        self.0.hold(file)
    }

    /// Runs the ring's tasks until `future` is done.
    pub fn block_on<F: Future>(&self, future: F) -> F::Output {
        self.0.block_on(future)
    }

    /// Runs a task until it ends, whenever the ring runs.
    pub fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        self.0.executor.spawn(task);
    }

    /// Drops every task. Tasks usually hold handles of the ring, which keep it alive.
    pub fn drop_tasks(&self) {
        self.0.executor.clear();
    }

    /// Nanoseconds of the clock that [`now_nanos`] reads.
    pub fn now(&self) -> u64 {
        now_nanos()
    }

    /// Completes once that clock has reached `deadline`.
    pub async fn sleep_until(&self, deadline: u64) {
        let mut sleep = Sleep {
            reactor: &self.0,
            alarm: None,
        };
        poll_fn(|context| {
            let reactor = sleep.reactor;
            match sleep.alarm {
                Some(alarm) if reactor.update_alarm(alarm, context.waker()) => Poll::Pending,
                Some(_) => Poll::Ready(()),
                None if deadline <= now_nanos() => Poll::Ready(()),
                None => {
                    sleep.alarm = Some(reactor.set_alarm(deadline, context.waker()));
                    Poll::Pending
                }
            }
        })
        .await;
    }

    /// The pool of the ring's registered buffers.
    pub fn pool(&self) -> &Pool {
        &self.0.pool
    }

    /// What a call returns that may wait, which a thread beside the ring makes.
    pub async fn elsewhere<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        self.0.elsewhere.run(call).await
    }

    /// Waits until a pooled buffer is free.
    pub async fn wait_buffer(&self) -> Buffer {
        poll_fn(|context| match self.0.poll_buffer(context.waker()) {
            Some(buffer) => Poll::Ready(buffer),
            None => Poll::Pending,
        })
        .await
    }

    /// Wakes this ring from other threads. Task wakers work from other threads too; this is for whoever has no task to name.
    pub fn remote_waker(&self) -> RemoteWaker {
        self.0.remote.clone()
    }

    /// Completes at the next [`RemoteWaker::wake`] that the ring sees. Look for work before and after: wakes are not counted.
    pub async fn notified(&self) {
        let mut waited = false;
        poll_fn(|context| {
            if std::mem::replace(&mut waited, true) {
                return Poll::Ready(());
            }
            self.0.wait_for_notice(context.waker());
            Poll::Pending
        })
        .await;
    }

    /// False when the memlock limit has not let the pool be registered: writes then cost more CPU.
    pub fn memory_is_registered(&self) -> bool {
        self.0.memory_is_registered()
    }

    /// The number of the turn that runs: what is the same for a turn need not be asked for twice in it.
    pub fn turn(&self) -> u64 {
        self.0.turn_number()
    }

    /// Calls `report` whenever an operation is put off because the kernel cannot start a worker thread. Only the first one set counts.
    pub fn on_no_worker(&self, report: impl Fn() + 'static) {
        let _ = self.0.on_no_worker.set(Box::new(report));
    }

    pub fn counters(&self) -> Counters {
        self.0.counters()
    }
}

/// Removes its alarm when a sleep is dropped early.
struct Sleep<'a> {
    reactor: &'a Reactor,
    alarm: Option<timer::Alarm>,
}

impl Drop for Sleep<'_> {
    fn drop(&mut self) {
        if let Some(alarm) = self.alarm {
            self.reactor.remove_alarm(alarm);
        }
    }
}
