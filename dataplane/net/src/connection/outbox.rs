//! Begun requests of one connection on their way from its reader to its writer, which answers them in their order.

use crate::limits::{PENDING_RESPONSE_BYTES_MAX, PENDING_RESPONSES_MAX};
use crate::task::event::Event;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

/// Requests of type `R`. Full means that the next one is not begun.
pub struct Outbox<R> {
    queue: RefCell<VecDeque<R>>,
    bytes: Cell<usize>,
    finished: Cell<bool>,
    broken: Cell<bool>,
    left: Cell<bool>,
    changed: Event,
}

impl<R> Default for Outbox<R> {
    fn default() -> Self {
        Outbox {
            queue: RefCell::default(),
            bytes: Cell::new(0),
            finished: Cell::new(false),
            broken: Cell::new(false),
            left: Cell::new(false),
            changed: Event::default(),
        }
    }
}

impl<R> Outbox<R> {
    /// With what it and its answer keep of memory until that is sent.
    #[inline]
    pub fn push(&self, request: R, bytes: usize) {
        self.bytes.set(self.bytes.get() + bytes);
        self.queue.borrow_mut().push_back(request);
        self.changed.notify();
    }

    /// No more requests come; the writer answers what there is.
    pub fn finish(&self) {
        self.finished.set(true);
        self.changed.notify();
    }

    /// As [`Outbox::finish`], and the socket goes on under somebody else.
    pub fn leave(&self) {
        self.left.set(true);
        self.finish();
    }

    pub fn has_left(&self) -> bool {
        self.left.get()
    }

    /// The socket takes nothing more; what waits is dropped.
    pub fn break_off(&self) {
        self.broken.set(true);
        self.queue.borrow_mut().clear();
        self.changed.notify();
    }

    /// Waits until another request may be begun; false once the connection is broken.
    pub async fn room(&self) -> bool {
        while !self.broken.get() {
            let seen = self.changed.generation();
            if self.has_room() {
                return true;
            }
            self.changed.changed_since(seen).await;
        }
        false
    }

    /// Waits until every response was sent, or the connection is broken.
    pub async fn drained(&self) {
        while !self.broken.get() && !self.is_drained() {
            self.changed.changed_since(self.changed.generation()).await;
        }
    }

    /// Whether every response was sent.
    pub fn is_drained(&self) -> bool {
        self.bytes.get() == 0
    }

    /// What the requests and responses that wait keep of memory.
    pub fn bytes(&self) -> usize {
        self.bytes.get()
    }

    pub fn has_room(&self) -> bool {
        !self.broken.get()
            && self.queue.borrow().len() < PENDING_RESPONSES_MAX
            && self.bytes.get() < PENDING_RESPONSE_BYTES_MAX
    }

    /// The oldest request, or `None` at the end.
    pub async fn pop(&self) -> Option<R> {
        loop {
            let seen = self.changed.generation();
            let oldest = self.queue.borrow_mut().pop_front();
            if oldest.is_some() {
                return oldest;
            }
            if self.finished.get() || self.broken.get() {
                return None;
            }
            self.changed.changed_since(seen).await;
        }
    }

    /// Has the oldest request answered where it lies, and takes it out; `answer` says whether it could be. `None` if not, or if there is
    /// no request.
    #[inline]
    pub fn answer_oldest<E>(
        &self,
        answer: impl FnOnce(&mut R) -> Result<bool, E>,
    ) -> Result<Option<R>, E> {
        let mut queue = self.queue.borrow_mut();
        let Some(oldest) = queue.front_mut() else {
            return Ok(None);
        };
        let answered = answer(oldest)?;
        Ok(if answered { queue.pop_front() } else { None })
    }

    /// Changes the newest request, unless none waits.
    pub fn with_newest<T>(&self, change: impl FnOnce(&mut R) -> T) -> Option<T> {
        self.queue.borrow_mut().back_mut().map(change)
    }

    /// Visits the requests that wait, oldest first.
    pub fn for_each(&self, visit: impl FnMut(&R)) {
        self.queue.borrow().iter().for_each(visit);
    }

    /// Answers of so many bytes were sent.
    pub fn sent(&self, bytes: usize) {
        self.bytes.set(self.bytes.get().saturating_sub(bytes));
        self.changed.notify();
    }
}
