//! Threads of low priority for handshakes and password checks, which would hold up a shard for a millisecond each.

use std::future::poll_fn;
use std::io;
use std::sync::{Arc, OnceLock};
use std::task::Poll;
use std::thread::{self, Thread};

use atomic_waker::AtomicWaker;
use crossbeam_queue::ArrayQueue;

const THREADS: usize = 2;
const QUEUED_MAX: usize = 8192;

static WORKERS: OnceLock<Result<Workers, io::ErrorKind>> = OnceLock::new();

type Job = Box<dyn FnOnce() + Send>;

struct Workers {
    queue: Arc<ArrayQueue<Job>>,
    threads: Vec<Thread>,
}

/// Starts the threads unless they run. They may use the same cores as the caller, so call it before pinning.
pub fn start() -> io::Result<()> {
    workers().map(drop)
}

/// Jobs that wait for a thread.
pub(super) fn backlog() -> usize {
    let workers = WORKERS.get().and_then(|workers| workers.as_ref().ok());
    workers.map_or(0, |workers| workers.queue.len())
}

fn workers() -> io::Result<&'static Workers> {
    let workers = WORKERS.get_or_init(|| {
        let queue = Arc::new(ArrayQueue::new(QUEUED_MAX));
        let threads = (0..THREADS).map(|_| {
            let queue = Arc::clone(&queue);
            let builder = thread::Builder::new().name("logins".to_owned());
            let spawned = builder.spawn(move || serve(&queue));
            (spawned.map(|handle| handle.thread().clone())).map_err(|error| error.kind())
        });
        let threads = threads.collect::<Result<_, _>>()?;
        Ok(Workers { queue, threads })
    });
    workers.as_ref().map_err(|kind| (*kind).into())
}

fn serve(queue: &ArrayQueue<Job>) {
    if let Err(error) = ::ring::host::lower_priority() {
        tracing::warn!(%error, "cannot lower the priority of a thread; logins may delay requests");
    }
    loop {
        match queue.pop() {
            Some(job) => job(),
            None => thread::park(),
        }
    }
}

pub(super) async fn run<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> io::Result<T> {
    let workers = workers()?;
    let slot = Arc::new((ArrayQueue::new(1), AtomicWaker::new()));
    let wanted = Arc::downgrade(&slot);
    let job = Box::new(move || {
        if let Some(slot) = wanted.upgrade() {
            slot.0.force_push(work());
            slot.1.wake();
        }
    });
    (workers.queue.push(job)).map_err(|_| io::ErrorKind::WouldBlock)?;
    workers.threads.iter().for_each(Thread::unpark);
    poll_fn(|context| {
        slot.1.register(context.waker());
        slot.0.pop().map_or(Poll::Pending, |it| Poll::Ready(Ok(it)))
    })
    .await
}
