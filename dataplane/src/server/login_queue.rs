//! Limits how many connections of a shard are in a TLS handshake or a first login.
//!
//! Further connections wait in order, and their sockets are not read. A login that advances keeps
//! its permit however long the queue is, so a reconnect storm ends. A stalled login loses its permit
//! to the first connection in the queue, so silent peers cannot lock others out.

use crate::io::budget::ReleaseSignal;
use crate::io::{Instant, Io};
use crate::limits::{LOGIN_BACKLOG_MAX, LOGIN_MS_MAX, LOGINS_MAX};
use crate::task::event::Event;
use crate::task::line::Line;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// While others wait, a login is evicted once its peer has taken this long for one step. The longest
/// step is a TLS 1.2 handshake, with two round trips.
const LOGIN_STALL_MS: u64 = 2_000;

pub(super) struct LoginQueue {
    running: RefCell<Vec<Rc<Login>>>,
    released: ReleaseSignal,
    waiting: Line,
}

#[derive(Default)]
struct Login {
    /// Since when the peer owes its next message. `None` while the broker works on the last one.
    waiting_since: Cell<Option<Instant>>,
    /// The sum of the earlier waits for the peer.
    waited_nanos: Cell<u64>,
    /// Notified once.
    evicted: Event,
}

/// Held from the start of the handshake to the end of the login.
pub(super) struct LoginPermit {
    queue: Rc<LoginQueue>,
    login: Rc<Login>,
}

impl LoginQueue {
    pub(super) fn new() -> Rc<Self> {
        let released = ReleaseSignal::default();
        Rc::new(LoginQueue {
            running: RefCell::default(),
            waiting: Line::new([released.clone()]),
            released,
        })
    }

    pub(super) async fn enter<I: Io>(self: &Rc<Self>, io: &I, socket: &I::Socket) -> LoginPermit {
        let arrived = io.now();
        let permit = self.waiting.until(io, || self.try_enter(io)).await;
        // A peer that was silent in the queue gets no further time, or a long queue of such peers
        // would delay the next user by `LOGIN_STALL_MS` for each `LOGINS_MAX` of them.
        let was_silent = io.moved_bytes(socket) == Some(0);
        permit.wait_for_peer(if was_silent { arrived } else { io.now() });
        permit
    }

    fn try_enter<I: Io>(self: &Rc<Self>, io: &I) -> Option<LoginPermit> {
        let mut running = self.running.borrow_mut();
        if running.len() >= LOGINS_MAX {
            // A TLS handshake counts as one wait for the peer, although it also waits for a thread.
            if io.blocking_backlog() >= LOGIN_BACKLOG_MAX {
                return None;
            }
            let waits = running.iter().enumerate();
            let waits = waits.filter_map(|(index, it)| Some((it.waiting_since.get()?, index)));
            let (since, index) = waits.min()?;
            if io.now() < since.after_ms(LOGIN_STALL_MS) {
                return None;
            }
            running.swap_remove(index).evicted.notify();
        }
        let login = Rc::<Login>::default();
        running.push(login.clone());
        let queue = self.clone();
        Some(LoginPermit { queue, login })
    }
}

impl LoginPermit {
    /// Starts the time after which the login is stalled, unless it runs already.
    pub(super) fn wait_for_peer(&self, now: Instant) {
        let since = &self.login.waiting_since;
        since.set(since.get().or(Some(now)));
    }

    /// The peer has completed a step. The login cannot be evicted until it waits for the peer again.
    pub(super) fn advance(&self, now: Instant) {
        self.login.waited_nanos.set(self.waited_nanos(now));
        self.login.waiting_since.set(None);
    }

    /// Returns once the peer has taken another `LOGIN_MS_MAX`. Waits for a password check do not
    /// count, or a broker that is behind would close the logins that it is about to finish.
    pub(super) async fn timed_out<I: Io>(&self, io: &I) {
        const PAUSE_MS_MIN: u64 = 10;
        let before = self.waited_nanos(io.now());
        loop {
            let now = io.now();
            let waited_ms = (self.waited_nanos(now) - before) / 1_000_000;
            if waited_ms >= LOGIN_MS_MAX {
                return;
            }
            let pause_ms = PAUSE_MS_MIN.max(LOGIN_MS_MAX - waited_ms);
            io.sleep_until(now.after_ms(pause_ms)).await;
        }
    }

    fn waited_nanos(&self, now: Instant) -> u64 {
        let since = self.login.waiting_since.get();
        self.login.waited_nanos.get() + now.nanos_since(since.unwrap_or(now))
    }

    pub(super) async fn evicted(&self) {
        self.login.evicted.changed_since(0).await;
    }
}

impl Drop for LoginPermit {
    fn drop(&mut self) {
        let mut running = self.queue.running.borrow_mut();
        running.retain(|other| !Rc::ptr_eq(other, &self.login));
        self.queue.released.notify();
    }
}
