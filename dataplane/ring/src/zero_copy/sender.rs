//! The zero-copy state of one connection: its operations in flight, the reservations that wait for them, and its fallback.
//!
//! It outlives the `Socket` while memory is pinned and keeps the descriptor open. A closed descriptor could not be reset, and the
//! kernel would keep the memory for as long as the peer likes.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::rc::Rc;
use std::task::{Poll, Waker};

use super::{Reservation, ZeroCopyConfig};
use crate::socket::{remember, wake};
use crate::socket_options;
use crate::timer::now_nanos;

/// A peer is too slow if it would need more checks than this to acknowledge what is pinned.
const DRAIN_CHECKS_MAX: usize = 12;

pub(crate) struct Sender {
    descriptor: Rc<OwnedFd>,
    /// Oldest first.
    pending: RefCell<VecDeque<Pending>>,
    next_number: Cell<u64>,
    /// Each waits for the operations below its number.
    reservations: RefCell<VecDeque<(u64, Box<dyn Reservation>)>>,
    /// The number and result of the newest operation.
    result: Cell<Option<(u64, i32)>>,
    waiter: RefCell<Option<Waker>>,
    disabled_until: Cell<u64>,
    /// `next_number` and the bytes acknowledged at the previous check.
    checked: Cell<(u64, u64)>,
    resets_on_close: Cell<bool>,
    is_closed: Cell<bool>,
    was_reset: Cell<bool>,
}

struct Pending {
    number: u64,
    started_nanos: u64,
    bytes: usize,
    /// Known from the result.
    sent_bytes: Option<usize>,
    /// Known from the notification.
    was_copied: Option<bool>,
}

/// How an operation ended.
pub(super) struct Outcome {
    pub(super) bytes: usize,
    pub(super) was_copied: bool,
}

impl Sender {
    pub(super) fn new(descriptor: Rc<OwnedFd>) -> Sender {
        Sender {
            descriptor,
            pending: RefCell::default(),
            next_number: Cell::new(0),
            reservations: RefCell::default(),
            result: Cell::new(None),
            waiter: RefCell::default(),
            disabled_until: Cell::new(0),
            checked: Cell::new((0, 0)),
            resets_on_close: Cell::new(false),
            is_closed: Cell::new(false),
            was_reset: Cell::new(false),
        }
    }

    /// False while the connection has fallen back to copying.
    pub(crate) fn is_enabled(&self) -> bool {
        now_nanos() >= self.disabled_until.get()
    }

    pub(crate) fn is_pinned(&self) -> bool {
        !self.pending.borrow().is_empty()
    }

    /// Keeps `reservation` until all operations started so far are released. There must be one.
    pub(crate) fn hold(&self, reservation: Box<dyn Reservation>) {
        let entry = (self.next_number.get(), reservation);
        self.reservations.borrow_mut().push_back(entry);
    }

    /// The owner has finished with the connection. A peer that still reads gets the rest.
    pub(crate) fn close(&self) {
        self.is_closed.set(true);
    }

    /// Aborts the connection, so that the kernel drops what it has queued. Returns whether this call did so.
    pub(crate) fn reset(&self) -> bool {
        // After a failure, the next check tries again.
        let is_new = !self.was_reset.get() && socket_options::reset(&self.descriptor).is_ok();
        self.was_reset.set(self.was_reset.get() || is_new);
        is_new
    }

    /// Ready once nothing is pinned, so that the socket can move to another ring.
    pub(crate) fn poll_detach(&self, waker: &Waker) -> Poll<io::Result<()>> {
        if self.is_pinned() {
            remember(&self.waiter, waker);
            return Poll::Pending;
        }
        Poll::Ready(match self.was_reset.get() {
            true => Err(io::ErrorKind::ConnectionReset.into()),
            false => self.set_reset_on_close(false),
        })
    }

    /// If the process is killed, the kernel must drop the queued data with the socket. A pending notification keeps the ring alive,
    /// and with it the lock of [`Ring::hold`](crate::Ring::hold): a peer that does not read would keep the next process from starting.
    pub(super) fn set_reset_on_close(&self, resets: bool) -> io::Result<()> {
        if self.resets_on_close.get() != resets {
            socket_options::set_reset_on_close(&self.descriptor, resets)?;
            self.resets_on_close.set(resets);
        }
        Ok(())
    }

    pub(super) fn descriptor(&self) -> RawFd {
        self.descriptor.as_raw_fd()
    }

    pub(super) fn disable_until(&self, nanos: u64) {
        self.disabled_until.set(nanos);
    }

    /// Registers an operation and returns its number.
    pub(super) fn add(&self, started_nanos: u64, bytes: usize) -> u64 {
        let number = self.next_number.replace(self.next_number.get() + 1);
        self.pending.borrow_mut().push_back(Pending {
            number,
            started_nanos,
            bytes,
            sent_bytes: None,
            was_copied: None,
        });
        number
    }

    pub(super) fn poll_result(&self, number: u64, waker: &Waker) -> Poll<i32> {
        match self.result.get() {
            Some((of, result)) if of == number => Poll::Ready(result),
            _ => {
                remember(&self.waiter, waker);
                Poll::Pending
            }
        }
    }

    /// Even an operation that failed may have a notification. Returns the outcome if no completion is left.
    pub(super) fn record_result(
        &self,
        number: u64,
        result: i32,
        has_notification: bool,
    ) -> Option<Outcome> {
        if number + 1 == self.next_number.get() {
            self.result.set(Some((number, result)));
            wake(&self.waiter);
        }
        self.update(number, |pending| {
            pending.sent_bytes = Some(result.max(0) as usize);
            if !has_notification {
                pending.was_copied = Some(true);
            }
        })
    }

    /// Returns the outcome if no completion is left.
    pub(super) fn record_notification(&self, number: u64, was_copied: bool) -> Option<Outcome> {
        self.update(number, |pending| pending.was_copied = Some(was_copied))
    }

    /// Forgets a released operation, and drops the reservations that no other one needs.
    pub(super) fn remove(&self, number: u64) {
        let mut pending = self.pending.borrow_mut();
        pending.retain(|pending| pending.number != number);
        let oldest = pending.front().map_or(u64::MAX, |oldest| oldest.number);
        drop(pending);
        let mut reservations = self.reservations.borrow_mut();
        reservations.retain(|(below, _)| *below > oldest);
        drop(reservations);
        if !self.is_pinned() {
            wake(&self.waiter);
        }
    }

    /// Called once per check. A peer is stalled if a send has reached the age limit, or if the peer was too slow for a whole
    /// interval while the connection is closed or others lack its memory.
    pub(super) fn is_stalled(&self, now: u64, config: &ZeroCopyConfig) -> bool {
        let pending = self.pending.borrow();
        let Some(oldest) = pending.front() else {
            return false;
        };
        let acked = socket_options::acked_bytes(&self.descriptor).unwrap_or(0);
        let (started_before, acked_before) = self.checked.replace((self.next_number.get(), acked));
        let pinned_bytes: usize = pending.iter().map(|pending| pending.bytes).sum();
        let is_slow = oldest.number < started_before
            && acked.saturating_sub(acked_before) < (pinned_bytes / DRAIN_CHECKS_MAX) as u64;
        let mut is_needed = self.is_closed.get();
        for (_, reservation) in self.reservations.borrow().iter() {
            is_needed |= reservation.is_contended();
        }
        (is_slow && is_needed)
            || now.saturating_sub(oldest.started_nanos) >= config.pinned_nanos_max
    }

    fn update(&self, number: u64, change: impl FnOnce(&mut Pending)) -> Option<Outcome> {
        let mut pending = self.pending.borrow_mut();
        let pending = pending.iter_mut().find(|pending| pending.number == number);
        let pending = pending.expect("an operation in flight is registered with its sender");
        change(pending);
        Some(Outcome {
            bytes: pending.sent_bytes?,
            was_copied: pending.was_copied?,
        })
    }
}

impl Drop for Sender {
    /// Nothing is pinned any more, so the close may deliver what was copied into the socket.
    fn drop(&mut self) {
        // If this fails, the peer sees a reset instead of the end of the stream.
        let _ = self.set_reset_on_close(false);
    }
}
