//! Zero-copy sends (`IORING_OP_SENDMSG_ZC`): which sends use them, and who owns their memory until the kernel releases it.
//!
//! ```text
//!   submit ------> result: the socket has queued the bytes ------> notification: the peer has acknowledged them
//!                  `Ring::send` continues                          slices, headers and reservations are dropped
//! ```
//! Each operation owns its part of the message: clones of the slices and a copy of the inline bytes. It stays in the reactor's table
//! until both completions have arrived, whatever happens to the future, the message or the socket. `sender.rs` holds the state of
//! one connection. Whatever is not sent this way is copied by the caller in `socket.rs`.

mod sender;

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::os::fd::OwnedFd;
use std::rc::Rc;

use io_uring::{cqueue, squeue, types};

pub(crate) use self::sender::Sender;
use crate::operation::InFlight;
use crate::outgoing::Outgoing;
use crate::reactor::Reactor;
use crate::slots::Key;
use crate::socket_options;
use crate::timer::now_nanos;

/// Below this many shared bytes, pinning pages and handling a notification cost more than a copy.
pub(crate) const SHARED_BYTES_MIN: usize = 32 << 10;
/// The kernel pins each slice separately, so short slices are cheaper to copy.
const SLICE_BYTES_MEAN_MIN: usize = 8 << 10;
/// Inline bytes are copied in user space, so they must be a small fraction of the shared ones.
const SHARED_PER_INLINE_MIN: usize = 8;
/// Bytes of one operation. Buffers and locked memory are released in these steps.
pub(crate) const OPERATION_BYTES_MAX: usize = 1 << 20;

/// A ring pins at most one in this many buffers of its pool.
const POOL_PARTS: usize = 8;

/// `IORING_NOTIF_USAGE_ZC_COPIED`, in the result of a notification.
const USAGE_COPIED: u32 = 1 << 31;

/// When a ring uses zero-copy sends, and how long a peer may keep their memory pinned.
#[derive(Clone, Copy, Debug)]
pub struct ZeroCopyConfig {
    /// Whether to try it for peers on this host, for which the kernel always copies.
    pub local_peers: bool,
    /// A connection that has fallen back copies for this long, and then tries again.
    pub retry_nanos: u64,
    /// How often connections with pinned memory are checked for progress.
    pub check_nanos: u64,
    /// A connection is reset if one send stays pinned for this long.
    pub pinned_nanos_max: u64,
}

impl Default for ZeroCopyConfig {
    fn default() -> ZeroCopyConfig {
        ZeroCopyConfig {
            local_peers: false,
            retry_nanos: 60_000_000_000,
            check_nanos: 5_000_000_000,
            // Kafka's default `max.poll.interval.ms`: a healthy consumer may not read for this long.
            pinned_nanos_max: 300_000_000_000,
        }
    }
}

/// What a ring has sent, by method.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SendCounters {
    /// Counted at the notification.
    pub zero_copy_bytes: u64,
    /// Includes zero-copy operations that the kernel copied anyway.
    pub copied_bytes: u64,
    /// Times that a connection fell back because the kernel copied anyway.
    pub fallbacks_kernel_copied: u64,
    /// Times that a connection fell back because the kernel could not lock or allocate memory.
    pub fallbacks_memlock: u64,
    /// Times that a connection fell back because the kernel or the socket rejected the operation.
    pub fallbacks_unsupported: u64,
    /// Operations that were copied because the ring had pinned its share of buffers.
    pub fallbacks_buffer_limit: u64,
    /// Connections that were reset because their peer kept memory pinned.
    pub resets: u64,
    /// Bytes of the operations that await their notification now.
    pub pinned_bytes: u64,
}

/// The caller's accounting for memory that a send pins. It is dropped once the kernel has released the memory.
pub trait Reservation {
    /// Whether others have lacked this memory since the last call.
    fn is_contended(&self) -> bool;
}

/// What a send consists of.
#[derive(Clone, Copy, Debug, Default)]
pub struct SendShape {
    pub inline_bytes: usize,
    pub shared_bytes: usize,
    pub slices: usize,
}

impl SendShape {
    /// Whether a zero-copy send is cheaper than a copy.
    pub fn suits_zero_copy(self) -> bool {
        self.shared_bytes >= SHARED_BYTES_MIN
            && self.shared_bytes >= self.slices * SLICE_BYTES_MEAN_MIN
            && self.shared_bytes >= self.inline_bytes * SHARED_PER_INLINE_MIN
    }
}

/// One operation and the memory that the kernel reads for it.
pub(crate) struct PinnedSend {
    pub(crate) sender: Rc<Sender>,
    pub(crate) number: u64,
    message: Box<Outgoing>,
    buffers: usize,
    bytes: usize,
}

impl PinnedSend {
    pub(crate) fn entry(&mut self) -> squeue::Entry {
        let socket = types::Fd(self.sender.descriptor());
        self.message.zero_copy_entry(socket)
    }
}

/// The zero-copy state of one ring.
pub(crate) struct ZeroCopy {
    config: ZeroCopyConfig,
    buffers_max: usize,
    buffers: Cell<usize>,
    /// Connections with pinned memory. Each pins a buffer, so there are at most `buffers_max`.
    senders: RefCell<Vec<Rc<Sender>>>,
    next_check: Cell<Option<u64>>,
    #[expect(
        clippy::vec_box,
        reason = "a message must not move while the kernel reads it, so it lives in its box"
    )]
    spare_messages: RefCell<Vec<Box<Outgoing>>>,
    counters: RefCell<SendCounters>,
}

impl ZeroCopy {
    pub(crate) fn new(config: ZeroCopyConfig, pool_buffers: usize) -> ZeroCopy {
        ZeroCopy {
            config,
            buffers_max: pool_buffers / POOL_PARTS,
            buffers: Cell::new(0),
            senders: RefCell::default(),
            next_check: Cell::new(None),
            spare_messages: RefCell::default(),
            counters: RefCell::default(),
        }
    }

    pub(crate) fn counters(&self) -> SendCounters {
        *self.counters.borrow()
    }

    pub(crate) fn count_copied(&self, bytes: usize) {
        self.counters.borrow_mut().copied_bytes += bytes as u64;
    }

    /// `None` for a connection that never uses zero-copy sends.
    pub(crate) fn sender(&self, socket: &Rc<OwnedFd>) -> Option<Rc<Sender>> {
        let is_eligible = self.config.local_peers || socket_options::has_remote_peer(socket);
        is_eligible.then(|| Rc::new(Sender::new(Rc::clone(socket))))
    }

    /// Sends the next part of `message` and returns its length. `None` means that nothing was sent and the caller must copy that
    /// part; if the connection has failed, the copy reports it.
    pub(crate) async fn send(
        &self,
        reactor: &Reactor,
        sender: &Rc<Sender>,
        message: &Outgoing,
    ) -> Option<usize> {
        let send = self.pin(sender, message)?;
        let number = send.number;
        let mut waiting = CancelOnDrop {
            reactor,
            key: Some(reactor.start(InFlight::ZeroCopy(send))),
        };
        let result = poll_fn(|context| sender.poll_result(number, context.waker())).await;
        waiting.key = None;
        match -result {
            ..0 => return Some(result as usize),
            libc::ENOMEM | libc::ENOBUFS => self.fall_back(sender, |it| &mut it.fallbacks_memlock),
            // EINVAL comes from a kernel that cannot report copies. There, zero-copy might be slower without anybody knowing.
            libc::EINVAL | libc::EOPNOTSUPP | libc::EFAULT | libc::EMSGSIZE => {
                self.fall_back(sender, |it| &mut it.fallbacks_unsupported);
            }
            _ => {}
        }
        None
    }

    /// Records a completion. Returns whether it was the operation's last.
    pub(crate) fn complete(&self, sender: &Sender, number: u64, result: i32, flags: u32) -> bool {
        let outcome = if cqueue::notif(flags) {
            sender.record_notification(number, result as u32 & USAGE_COPIED != 0)
        } else {
            sender.record_result(number, result, cqueue::more(flags))
        };
        let Some(outcome) = outcome else {
            return false;
        };
        if !outcome.was_copied {
            self.counters.borrow_mut().zero_copy_bytes += outcome.bytes as u64;
        } else if outcome.bytes > 0 {
            self.count_copied(outcome.bytes);
            self.fall_back(sender, |it| &mut it.fallbacks_kernel_copied);
        }
        true
    }

    /// Drops the memory of an operation after its last completion, and then the reservations that waited for it.
    pub(crate) fn release(&self, mut send: PinnedSend) {
        send.message.clear();
        self.spare_messages.borrow_mut().push(send.message);
        self.buffers.set(self.buffers.get() - send.buffers);
        self.counters.borrow_mut().pinned_bytes -= send.bytes as u64;
        send.sender.remove(send.number);
        if !send.sender.is_pinned() {
            let mut senders = self.senders.borrow_mut();
            senders.retain(|sender| !Rc::ptr_eq(sender, &send.sender));
        }
    }

    /// When [`ZeroCopy::reset_stalled`] has work to do.
    pub(crate) fn next_check(&self) -> Option<u64> {
        self.next_check.get()
    }

    /// Resets the connections whose peers have pinned memory for too long. The kernel then drops their data and notifies.
    pub(crate) fn reset_stalled(&self, now: u64) {
        if self.next_check.get().is_none_or(|at| now < at) {
            return;
        }
        let senders = self.senders.borrow();
        for sender in senders.iter() {
            if sender.is_stalled(now, &self.config) && sender.reset() {
                self.counters.borrow_mut().resets += 1;
            }
        }
        let next = now + self.config.check_nanos;
        self.next_check.set((!senders.is_empty()).then_some(next));
    }

    /// For a ring that is being dropped: cancelling an operation does not release what it has queued.
    pub(crate) fn reset_all(&self) {
        for sender in self.senders.borrow().iter() {
            sender.reset();
        }
    }

    /// Makes an operation of the next part of `message`, if that part suits one and the limits allow it.
    fn pin(&self, sender: &Rc<Sender>, message: &Outgoing) -> Option<PinnedSend> {
        let (shape, buffers) = message.next_shape();
        if !shape.suits_zero_copy() {
            return None;
        }
        if self.buffers.get() + buffers > self.buffers_max {
            self.counters.borrow_mut().fallbacks_buffer_limit += 1;
            return None;
        }
        if sender.set_reset_on_close(true).is_err() {
            self.fall_back(sender, |it| &mut it.fallbacks_unsupported);
            return None;
        }
        let (now, bytes) = (now_nanos(), shape.inline_bytes + shape.shared_bytes);
        if !sender.is_pinned() {
            self.senders.borrow_mut().push(Rc::clone(sender));
        }
        if self.next_check.get().is_none() {
            self.next_check.set(Some(now + self.config.check_nanos));
        }
        self.buffers.set(self.buffers.get() + buffers);
        self.counters.borrow_mut().pinned_bytes += bytes as u64;
        let spare = self.spare_messages.borrow_mut().pop();
        let mut part = spare.unwrap_or_else(|| Box::new(Outgoing::new()));
        message.clone_next_into(&mut part);
        Some(PinnedSend {
            sender: Rc::clone(sender),
            number: sender.add(now, bytes),
            message: part,
            buffers,
            bytes,
        })
    }

    fn fall_back(&self, sender: &Sender, counter: impl FnOnce(&mut SendCounters) -> &mut u64) {
        if sender.is_enabled() {
            sender.disable_until(now_nanos().saturating_add(self.config.retry_nanos));
            *counter(&mut self.counters.borrow_mut()) += 1;
        }
    }
}

/// Cancels an operation whose future is dropped before its result.
struct CancelOnDrop<'a> {
    reactor: &'a Reactor,
    key: Option<Key>,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(key) = self.key {
            self.reactor.cancel(key);
        }
    }
}
