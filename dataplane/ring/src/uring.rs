//! The io_uring backend: its submission and completion queues.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::os::fd::RawFd;

use io_uring::types::CancelBuilder;
use io_uring::{IoUring, Probe, opcode, squeue};

use crate::RingConfig;
use crate::enter::Enter;
use crate::error::{RingError, io_uring_disabled, kernel_release, missing_feature};
use crate::memory::Pool;
use crate::operation::{Completion, InFlight};
use crate::receive_buffers::ReceiveBuffers;
use crate::registered::Registered;
use crate::slots::Key;

/// The key of cancellations, whose completions are ignored.
pub(crate) const NO_OPERATION: Key = Key(u64::MAX);

pub(crate) struct Uring {
    // Dropped first: it is registered with the ring.
    enter: Enter,
    uring: RefCell<IoUring>,
    /// Submissions that found the queue full, in order.
    backlog: RefCell<VecDeque<squeue::Entry>>,
    pub(crate) backlogged: Cell<u64>,
    pub(crate) registered: Option<Registered>,
    pub(crate) truncates: bool,
}

impl Uring {
    pub(crate) fn new(
        config: &RingConfig,
        pool: &Pool,
        receive_buffers: &mut ReceiveBuffers,
    ) -> Result<Uring, RingError> {
        let refused = |error| RingError::of_setup(error, io_uring_disabled(), kernel_release());
        let uring = IoUring::builder()
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_submit_all()
            .setup_cqsize(config.completions)
            .setup_clamp()
            .build(config.entries)
            .map_err(refused)?;
        // A seccomp profile may refuse any of the three system calls.
        let mut probe = Probe::new();
        uring
            .submitter()
            .register_probe(&mut probe)
            .map_err(refused)?;
        if let Some(feature) = missing_feature(uring.params(), &probe) {
            let kernel = kernel_release();
            return Err(RingError::MissingFeature { feature, kernel });
        }
        let enter = Enter::new(&uring);
        enter.enter(0, 0, None).map_err(refused)?;
        let registered = match config.register_memory {
            true => Registered::register(&uring, pool)?,
            false => None,
        };
        receive_buffers.register(&uring)?;
        Ok(Uring {
            enter,
            uring: RefCell::new(uring),
            backlog: RefCell::default(),
            backlogged: Cell::new(0),
            registered,
            truncates: probe.is_supported(opcode::Ftruncate::CODE),
        })
    }

    pub(crate) fn hold(&self, file: RawFd) -> io::Result<()> {
        self.uring.borrow().submitter().register_files(&[file])
    }

    /// `operation` must stay in the reactor's table until its last completion.
    #[inline]
    pub(crate) fn start(&self, key: Key, operation: &mut InFlight) {
        self.submit(operation.entry(self.registered).user_data(key.0));
    }

    pub(crate) fn cancel(&self, key: Key) {
        self.submit(
            opcode::AsyncCancel::new(key.0)
                .build()
                .user_data(NO_OPERATION.0),
        );
    }

    pub(crate) fn cancel_all(&self) {
        let all = opcode::AsyncCancel2::new(CancelBuilder::any());
        self.submit(all.build().user_data(NO_OPERATION.0));
    }

    /// Moves the backlog into the submission queue. Returns whether all of it fit.
    #[inline]
    pub(crate) fn flush_backlog(&self) -> bool {
        let mut backlog = self.backlog.borrow_mut();
        while backlog.front().is_some_and(|entry| self.push(entry)) {
            backlog.pop_front();
        }
        backlog.is_empty()
    }

    /// Submits, and waits for a completion for at most `timeout` nanoseconds.
    #[inline]
    pub(crate) fn wait(&self, timeout: Option<u64>, completed: &mut Vec<Completion>) {
        let mut uring = self.uring.borrow_mut();
        let submissions = uring.submission().len() as u32;
        let result = match timeout {
            Some(0) => self.enter.enter(submissions, 0, None),
            _ => self.enter.enter(submissions, 1, timeout),
        };
        if let Err(error) = result {
            match error.raw_os_error() {
                // The time is up, a signal came, or completions must be taken before more can be submitted.
                Some(libc::ETIME | libc::EINTR | libc::EBUSY | libc::EAGAIN) => {}
                _ => panic!("io_uring_enter failed unexpectedly: {error}"),
            }
        }
        completed.extend(uring.completion().map(|entry| Completion {
            key: Key(entry.user_data()),
            result: entry.result(),
            flags: entry.flags(),
        }));
    }

    fn submit(&self, entry: squeue::Entry) {
        let mut backlog = self.backlog.borrow_mut();
        if !backlog.is_empty() || !self.push(&entry) {
            self.backlogged.set(self.backlogged.get() + 1);
            backlog.push_back(entry);
        }
    }

    /// False when the submission queue is full.
    fn push(&self, entry: &squeue::Entry) -> bool {
        let mut uring = self.uring.borrow_mut();
        // SAFETY: entries come from `InFlight::entry`, whose pointers lead into what the operation owns, and from `cancel`, without any. The
        // reactor's table gives nothing up before the last completion, and outlives the ring's use of it (`Reactor::drop`).
        unsafe { uring.submission().push(entry) }.is_ok()
    }
}
