//! A line in which tasks of one shard wait for something of which there is not enough, in the order in which they came.
//!
//! Only the first task checks the resource, each time that any thread releases some of it. The others cost nothing, however many there
//! are, and no task overtakes one that waits.

use crate::io::Io;
use crate::io::budget::ReleaseSignal;
use crate::task::event::Event;
use crate::task::select;
use atomic_waker::AtomicWaker;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

/// The first task also retries this often. No signal follows a failed allocation, and a shortage that lasts must be counted again.
const RETRY_MS: u64 = 200;

pub struct Line {
    waiting: RefCell<VecDeque<Rc<Ticket>>>,
    signals: Vec<ReleaseSignal>,
    first: Arc<AtomicWaker>,
}

#[derive(Default)]
struct Ticket {
    left: Cell<bool>,
    moved_up: Event,
}

/// A task's ticket, which is given back when this is dropped.
struct Waiting<'a> {
    line: &'a Line,
    ticket: Rc<Ticket>,
}

impl Line {
    /// A queue for the resources whose releases fire `signals`.
    pub fn new(signals: impl IntoIterator<Item = ReleaseSignal>) -> Line {
        Line {
            waiting: RefCell::default(),
            signals: signals.into_iter().collect(),
            first: Arc::default(),
        }
    }

    /// Whether somebody waits.
    pub fn is_empty(&self) -> bool {
        self.waiting.borrow().is_empty()
    }

    /// What `attempt` gives, at once if nobody waits, else in turn.
    pub async fn until<I: Io, T>(&self, io: &I, mut attempt: impl FnMut() -> Option<T>) -> T {
        if self.is_empty()
            && let Some(given) = attempt()
        {
            return given;
        }
        let waiting = self.join();
        waiting.is_first().await;
        loop {
            let attempts = poll_fn(|context| {
                self.first.register(context.waker());
                for signal in &self.signals {
                    signal.subscribe(&self.first);
                }
                attempt().map_or(Poll::Pending, Poll::Ready)
            });
            if let Some(given) = select::until(io, io.now().after_ms(RETRY_MS), attempts).await {
                self.first.take();
                return given;
            }
        }
    }

    fn join(&self) -> Waiting<'_> {
        let ticket = Rc::new(Ticket::default());
        self.waiting.borrow_mut().push_back(ticket.clone());
        Waiting { line: self, ticket }
    }
}

impl Waiting<'_> {
    async fn is_first(&self) {
        loop {
            let seen = self.ticket.moved_up.generation();
            let first = self.line.waiting.borrow().front().cloned();
            if first.is_some_and(|first| Rc::ptr_eq(&first, &self.ticket)) {
                return;
            }
            self.ticket.moved_up.changed_since(seen).await;
        }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.ticket.left.set(true);
        let mut waiting = self.line.waiting.borrow_mut();
        while waiting.front().is_some_and(|first| first.left.get()) {
            waiting.pop_front();
        }
        if let Some(first) = waiting.front() {
            first.moved_up.notify();
        }
    }
}
