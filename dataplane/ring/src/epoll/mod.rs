//! The backend for hosts that refuse io_uring.
//!
//! ```text
//!   socket operation --> tried without blocking --> completion
//!                            | EAGAIN      ^ ready
//!                            +-> poller.rs-+
//!   file operation ----> file_pool.rs: a blocking system call on another thread --> completion
//! ```
//! As with io_uring, operations and cancellations take effect at the end of the turn, and a file operation that has started cannot be
//! cancelled. Sends and receives may complete short; their callers continue them.

mod file_pool;
mod poller;
mod sockets;
mod system_call;

use std::cell::{OnceCell, RefCell};
use std::fs::File;
use std::io;

use self::file_pool::FilePool;
use self::poller::Poller;
use self::sockets::Progress;
use self::system_call::SystemCall;
use crate::operation::{Completion, InFlight};
use crate::receive_buffers::ReceiveBuffers;
use crate::slots::{Key, Slots};
use crate::wake::RemoteWaker;

pub(crate) struct Epoll {
    poller: RefCell<Poller>,
    pub(crate) files: FilePool,
    started: RefCell<Vec<Key>>,
    cancelled: RefCell<Vec<Key>>,
    ready: RefCell<Vec<Key>>,
    held: OnceCell<File>,
}

/// The reactor's state that operations work on.
pub(crate) struct Operations<'a> {
    pub(crate) in_flight: &'a mut Slots<InFlight>,
    pub(crate) receive_buffers: &'a mut ReceiveBuffers,
    pub(crate) completed: &'a mut Vec<Completion>,
}

impl Epoll {
    pub(crate) fn new(remote: &RemoteWaker) -> io::Result<Epoll> {
        Ok(Epoll {
            poller: RefCell::new(Poller::new(remote.descriptor())?),
            files: FilePool::new(remote.clone())?,
            started: RefCell::default(),
            cancelled: RefCell::default(),
            ready: RefCell::default(),
            held: OnceCell::new(),
        })
    }

    /// A killed process keeps its descriptors until its last thread has left its system call.
    pub(crate) fn hold(&self, file: &File) -> io::Result<()> {
        let held = self.held.set(file.try_clone()?);
        held.map_err(|_| io::ErrorKind::ResourceBusy.into())
    }

    pub(crate) fn start(&self, key: Key) {
        self.started.borrow_mut().push(key);
    }

    pub(crate) fn cancel(&self, key: Key) {
        self.cancelled.borrow_mut().push(key);
    }

    pub(crate) fn cancel_all(&self) {
        let mut cancelled = self.cancelled.borrow_mut();
        cancelled.extend(self.started.borrow().iter());
        cancelled.extend(self.poller.borrow().keys());
    }

    /// Begins this turn's operations and performs its cancellations.
    pub(crate) fn submit(&self, operations: &mut Operations<'_>) {
        let mut poller = self.poller.borrow_mut();
        for key in self.started.borrow_mut().drain(..) {
            let operation = operations.in_flight.get_mut(key);
            let operation = operation.expect("an operation stays in flight until it completes");
            if let Some(interest) = sockets::interest(operation) {
                let waiting = sockets::prepare(operation).and_then(|()| {
                    match sockets::attempt(key, operations) {
                        Progress::Waiting => poller.add(key, interest),
                        Progress::Ended => Ok(()),
                    }
                });
                if let Err(error) = waiting {
                    let errno = error.raw_os_error().unwrap_or(libc::EIO);
                    operations.completed.push(Completion::last(key, -errno));
                }
            } else if let InFlight::Single { request, .. } = operation {
                // SAFETY: the call points into what the request owns, which stays untouched in the table until its completion.
                unsafe { self.files.submit(key, SystemCall::of(request)) };
            }
        }
        for key in self.cancelled.borrow_mut().drain(..) {
            if stop_waiting(&mut poller, key, operations) {
                operations
                    .completed
                    .push(Completion::last(key, -libc::ECANCELED));
            }
        }
    }

    /// Waits for at most `timeout` nanoseconds, until a socket is ready or another thread wakes the ring.
    pub(crate) fn wait(&self, timeout: Option<u64>) {
        self.poller
            .borrow_mut()
            .wait(timeout, &mut self.ready.borrow_mut());
    }

    /// Continues the operations whose sockets are ready, and collects the results of file operations.
    pub(crate) fn reap(&self, operations: &mut Operations<'_>) {
        for key in self.ready.borrow_mut().drain(..) {
            if let Progress::Ended = sockets::attempt(key, operations) {
                stop_waiting(&mut self.poller.borrow_mut(), key, operations);
            }
        }
        self.files.reap(operations.completed);
    }
}

/// Returns whether the operation was waiting for its socket.
fn stop_waiting(poller: &mut Poller, key: Key, operations: &mut Operations<'_>) -> bool {
    let operation = operations.in_flight.get_mut(key);
    let interest = operation.and_then(|operation| sockets::interest(operation));
    interest.is_some_and(|interest| poller.remove(key, interest.socket))
}
