//! The threads that make one ring's blocking file calls.
//!
//! Each thread has one call at a time, and further calls wait on the ring's thread. The thread that finished
//! last gets the next call, because its stack is still in the CPU's cache. The threads of a pinned ring share its core, so they delay
//! no other shard.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;

use crossbeam_queue::ArrayQueue;

use super::system_call::SystemCall;
use crate::operation::Completion;
use crate::slots::Key;
use crate::timer::now_nanos;
use crate::wake::RemoteWaker;

/// A shard has up to 32 segment writes in flight. The others keep its journal and its reads from waiting behind them.
const THREADS_MAX: usize = 48;
const STACK_BYTES: usize = 128 << 10;
const SPAWN_RETRY_NANOS: u64 = 1_000_000_000;

type Job = (Key, SystemCall);

/// Threads start on demand, and end with the pool.
pub(crate) struct FilePool {
    threads: RefCell<Vec<SyncSender<Job>>>,
    idle: RefCell<Vec<usize>>,
    queued: RefCell<VecDeque<Job>>,
    /// Each with the index of its thread.
    results: Arc<ArrayQueue<(usize, Completion)>>,
    remote: RemoteWaker,
    next_spawn: Cell<u64>,
    /// A thread could not be started since the reactor last took this.
    pub(crate) lacked_thread: Cell<bool>,
}

impl FilePool {
    /// Starts the first thread, so that calls make progress even if no other can be started.
    pub(super) fn new(remote: RemoteWaker) -> io::Result<FilePool> {
        let pool = FilePool {
            threads: RefCell::default(),
            idle: RefCell::default(),
            queued: RefCell::default(),
            results: Arc::new(ArrayQueue::new(THREADS_MAX)),
            remote,
            next_spawn: Cell::new(0),
            lacked_thread: Cell::new(false),
        };
        pool.spawn()?;
        Ok(pool)
    }

    /// # Safety
    /// The call's request must be alive and unused until [`FilePool::reap`] has returned its completion.
    pub(super) unsafe fn submit(&self, key: Key, call: SystemCall) {
        self.queued.borrow_mut().push_back((key, call));
        let needs_thread =
            self.idle.borrow().is_empty() && self.threads.borrow().len() < THREADS_MAX;
        if needs_thread && now_nanos() >= self.next_spawn.get() && self.spawn().is_err() {
            self.next_spawn.set(now_nanos() + SPAWN_RETRY_NANOS);
            self.lacked_thread.set(true);
        }
        self.dispatch();
    }

    pub(super) fn reap(&self, completed: &mut Vec<Completion>) {
        while let Some((thread, completion)) = self.results.pop() {
            self.idle.borrow_mut().push(thread);
            completed.push(completion);
        }
        self.dispatch();
    }

    fn dispatch(&self) {
        let (mut idle, mut queued) = (self.idle.borrow_mut(), self.queued.borrow_mut());
        let count = idle.len().min(queued.len());
        for (job, thread) in queued.drain(..count).zip(std::iter::from_fn(|| idle.pop())) {
            let sent = self.threads.borrow()[thread].try_send(job);
            assert!(sent.is_ok(), "an idle file thread should accept a call");
        }
    }

    fn spawn(&self) -> io::Result<()> {
        let (sender, jobs) = sync_channel::<Job>(1);
        let index = self.threads.borrow().len();
        let (results, remote) = (Arc::clone(&self.results), self.remote.clone());
        let thread = thread::Builder::new().name("file-io".to_owned());
        thread.stack_size(STACK_BYTES).spawn(move || {
            for (key, call) in jobs {
                // SAFETY: the caller of `submit` keeps the request until it has seen the completion.
                let result = unsafe { call.run() };
                let pushed = results.push((index, Completion::last(key, result)));
                assert!(pushed.is_ok(), "each file thread has one result at most");
                remote.wake();
            }
        })?;
        self.threads.borrow_mut().push(sender);
        self.idle.borrow_mut().push(index);
        Ok(())
    }
}
