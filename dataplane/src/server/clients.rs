//! The clients of one shard: their connections, and what their requests share.

use crate::connection::outbox::Outbox;
use crate::connection::stream::Stream;
use crate::handlers::{HandlerState, produce};
use crate::io::{Charge, Instant, Io, MemoryBudget};
use crate::limits::{
    IDLE_LOOKS_MIN, PRODUCERS_ACTIVE_MS, REQUEST_BYTES_NOT_COUNTED, SEND_BYTES_PER_TURN_MAX,
    SHORTAGE_DRAIN_SECONDS_MAX, SHORTAGE_STALL_TICKS_MAX,
};
use crate::partition::placement::routes::ShardId;
use crate::request::context::Peer;
use crate::request::memory::RequestMemory;
use crate::server::login_queue::LoginQueue;
use crate::server::pending::{Pending, PendingRequest};
use crate::server::refusals::Refusals;
use crate::shard::Shard;
use crate::task::log_limit::LogLimit;
use control_api::failures::FailureKind;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Where a connection goes next.
#[derive(Clone, Copy)]
pub(super) struct Move {
    pub(super) to: ShardId,
    /// The connection leaves the saturated owner of its traffic.
    pub(super) is_relief: bool,
}

const EVICTION_LOG_INTERVAL_MS: u64 = 10_000;

pub struct Clients<I: Io> {
    pub shard: Rc<Shard<I>>,
    pub request_memory: RequestMemory,
    pub(super) listing_memory: RequestMemory,
    pub(super) refusals: Refusals,
    pub(super) state: HandlerState,
    pub(super) answered_produces: produce::Answered<I>,
    /// When a producer was answered last.
    pub(super) produced_at: Cell<Option<Instant>>,
    pub(super) connections: Registry<I>,
    /// Open connections of each shard.
    pub(super) loads: Arc<[AtomicUsize]>,
    /// Slow senders disconnected so far, and when that is next logged.
    evictions: Cell<(u64, Instant)>,
    pub(super) failed_migrations: LogLimit,
    client_logins: Rc<LoginQueue>,
    inter_broker_logins: Rc<LoginQueue>,
    pub(super) failed_logins: LogLimit,
    large_requests: LogLimit,
    pub(super) unsupported_requests: LogLimit,
    pub(super) quota_disconnects: LogLimit,
    /// For requests that wait for a quota.
    pub(super) throttled_frames: MemoryBudget,
    /// For appended Produce requests that wait for request memory.
    pub(super) waiting_produces: MemoryBudget,
    /// Connections in a TLS handshake, which are not in `connections` yet.
    pub(super) handshakes: Cell<usize>,
    /// When this shard, if saturated, may give away its next connection.
    pub(super) next_relief: Cell<Instant>,
}

impl<I: Io> Clients<I> {
    pub(super) fn new(shard: Rc<Shard<I>>, loads: Arc<[AtomicUsize]>) -> Rc<Self> {
        Rc::new(Clients {
            request_memory: RequestMemory::new(shard.budgets.requests),
            listing_memory: RequestMemory::new(shard.budgets.listings),
            refusals: Refusals::default(),
            state: HandlerState::new(shard.io.random_u64(), &shard.budgets),
            answered_produces: produce::Answered::default(),
            large_requests: LogLimit::default(),
            unsupported_requests: LogLimit::default(),
            quota_disconnects: LogLimit::default(),
            throttled_frames: MemoryBudget::new(shard.budgets.large_frames / 4),
            waiting_produces: MemoryBudget::new(shard.budgets.requests / 4),
            produced_at: Cell::new(None),
            connections: Registry::default(),
            loads,
            evictions: Cell::default(),
            failed_migrations: LogLimit::default(),
            client_logins: LoginQueue::new(),
            inter_broker_logins: LoginQueue::new(),
            failed_logins: LogLimit::default(),
            handshakes: Cell::new(0),
            next_relief: Cell::default(),
            shard,
        })
    }

    /// Replication does not wait behind the clients of other listeners.
    pub(super) fn login_queue(&self, peer: &Peer) -> &Rc<LoginQueue> {
        if peer.listener.name == self.shard.security.inter_broker.name {
            &self.inter_broker_logins
        } else {
            &self.client_logins
        }
    }

    /// How much of an answer of so many bytes is sent at a time, if not all.
    pub(super) fn bytes_per_turn(&self, bytes: usize, now: Instant) -> Option<usize> {
        let is_recent = |at: Instant| now < at.after_ms(PRODUCERS_ACTIVE_MS);
        let hinders =
            bytes > SEND_BYTES_PER_TURN_MAX && self.produced_at.get().is_some_and(is_recent);
        hinders.then_some(SEND_BYTES_PER_TURN_MAX)
    }

    /// Reports a client that was disconnected for sending a large frame too slowly.
    pub(super) fn evicted(&self, client: &Peer, error: &dyn Display) {
        let (now, (before, mut next_log)) = (self.shard.io.now(), self.evictions.get());
        if now >= next_log {
            next_log = now.after_ms(EVICTION_LOG_INTERVAL_MS);
            tracing::warn!(%client, %error, total = before + 1, "disconnected a slow client");
        }
        self.evictions.set((before + 1, next_log));
        self.report_slow_client(client);
    }

    fn report_slow_client(&self, client: &Peer) {
        let text = format_args!("{client} held memory that other clients waited for");
        (self.refusals).report(&self.shard, FailureKind::SlowClient, text);
    }

    /// Reports a client that was disconnected for a request beyond a limit.
    pub(super) fn refused_request(&self, client: &Peer, error: &dyn Display, reason: &str) {
        if let Some(suppressed) = self.large_requests.allow(self.shard.io.now()) {
            tracing::warn!(%client, %error, suppressed, "closed a connection whose {reason}");
        }
        let text = format_args!("{client}: {error}; the {reason}");
        (self.refusals).report(&self.shard, FailureKind::RefusedRequest, text);
    }

    /// Makes the number of open connections visible to the accepting shard and the metrics.
    pub(super) fn show_count(&self) {
        let count = self.connections.count();
        self.loads[self.shard.id.0].store(count + self.handshakes.get(), Ordering::Relaxed);
        self.shard.metrics.connections_open.set(count as i64);
    }
}

/// One client's connection, which its reader and its writer share.
pub(super) struct Client<I: Io> {
    pub(super) clients: Rc<Clients<I>>,
    pub(super) stream: Stream<I>,
    pub(super) peer: Peer,
    pub(super) outbox: Outbox<PendingRequest<I>>,
    /// The writer is waiting for the socket.
    pub(super) is_sending: Cell<bool>,
    pub(super) traffic: produce::Traffic,
    /// The reader has stopped, and the connection moves once all responses are sent.
    pub(super) moves_to: Cell<Option<Move>>,
}

/// The open connections of a shard.
pub(super) struct Registry<I: Io> {
    next: Cell<u64>,
    /// In an order, so that several that end at once do so in the same one in every run.
    open: RefCell<BTreeMap<u64, OpenConnection<I>>>,
}

/// The memory that an answer keeps while it is being sent.
pub(super) type KeptMemory = Rc<RefCell<Vec<Charge>>>;

struct OpenConnection<I: Io> {
    socket: I::Socket,
    client: Weak<Client<I>>,
    kept: KeptMemory,
    shortage: ShortageWatch,
    /// What had moved in either direction when it was last looked at, and since when nothing more has.
    moved_bytes: Cell<u64>,
    still_since: Cell<Instant>,
    look_at: Cell<Instant>,
}

impl<I: Io> Default for Registry<I> {
    fn default() -> Self {
        Registry {
            next: Cell::new(0),
            open: RefCell::default(),
        }
    }
}

impl<I: Io> Registry<I> {
    pub(super) fn count(&self) -> usize {
        self.open.borrow().len()
    }

    /// Notes a connection until [`Registry::remove`] is given its number.
    pub(super) fn add(&self, client: &Rc<Client<I>>, now: Instant) -> (u64, KeptMemory) {
        let id = self.next.replace(self.next.get() + 1);
        let kept = KeptMemory::default();
        let connection = OpenConnection {
            socket: client.stream.socket().clone(),
            client: Rc::downgrade(client),
            kept: kept.clone(),
            shortage: ShortageWatch::default(),
            moved_bytes: Cell::new(0),
            still_since: Cell::new(now),
            look_at: Cell::default(),
        };
        self.open.borrow_mut().insert(id, connection);
        (id, kept)
    }

    pub(super) fn clients(&self) -> Vec<Rc<Client<I>>> {
        let open = self.open.borrow();
        open.values().filter_map(|it| it.client.upgrade()).collect()
    }

    pub(super) fn remove(&self, id: u64) {
        self.open.borrow_mut().remove(&id);
    }

    /// Ends the connections on which nothing has moved for `idle_ms_max`, as Kafka's `connections.max.idle.ms`. A client that takes its
    /// answer slowly is not idle, whatever the time that one send takes; the kernel counts what it takes, so nobody else has to.
    pub(super) fn end_idle(&self, io: &I, idle_ms_max: u64) {
        let now = io.now();
        for connection in self.open.borrow().values() {
            if now >= connection.look_at.get() && connection.is_idle(io, now, idle_ms_max) {
                tracing::debug!("closing an idle connection");
                io.shutdown(&connection.socket);
            }
        }
    }

    /// To be called every second. Where fetches find no memory because answers keep all of it, of the connections whose clients have
    /// taken nothing for a while the one that keeps most is ended: it can ask again, and others need not wait for it.
    pub(super) fn end_hoarder(&self, io: &I) {
        let open = self.open.borrow();
        let stalled = open.values().filter_map(|connection| {
            let (bytes, shortages) = connection.unread_responses();
            let moved_bytes = || io.moved_bytes(&connection.socket);
            let is_stalled = connection
                .shortage
                .is_stalled(shortages, bytes, moved_bytes);
            is_stalled.then_some((bytes, connection))
        });
        if let Some((bytes, hoarder)) = stalled.max_by_key(|(bytes, _)| *bytes) {
            tracing::info!(
                bytes,
                "disconnected a client that is too slow to read its response while other fetches wait for memory"
            );
            io.shutdown(&hoarder.socket);
            if let Some(client) = hoarder.client.upgrade() {
                client.clients.report_slow_client(&client.peer);
            }
        }
    }
}

/// What was seen of a connection that keeps memory, from one second to the next.
#[derive(Default)]
struct ShortageWatch {
    shortages: Cell<usize>,
    moved_bytes: Cell<Option<u64>>,
    still_ticks: Cell<u32>,
}

impl ShortageWatch {
    /// Whether there was a shortage in each of the last seconds, in none of which the client took enough of its `bytes`.
    fn is_stalled(
        &self,
        shortages: usize,
        bytes: usize,
        moved_bytes: impl FnOnce() -> Option<u64>,
    ) -> bool {
        let before = self.shortages.replace(shortages);
        if shortages <= before {
            self.still_ticks.set(0);
            return false;
        }
        let moved = moved_bytes();
        let earlier = self.moved_bytes.replace(moved);
        let taken = moved
            .zip(earlier)
            .map(|(now, earlier)| now.saturating_sub(earlier));
        let still = taken.map_or(moved == earlier, |taken| {
            taken <= (bytes / SHORTAGE_DRAIN_SECONDS_MAX) as u64
        });
        self.still_ticks
            .set(if still { self.still_ticks.get() + 1 } else { 0 });
        self.still_ticks.get() >= SHORTAGE_STALL_TICKS_MAX
    }
}

impl<I: Io> OpenConnection<I> {
    /// The memory that responses hold until the client reads them, queued ones included, and the shortages of its budgets.
    fn unread_responses(&self) -> (usize, usize) {
        let Some(client) = self
            .client
            .upgrade()
            .filter(|client| client.is_sending.get())
        else {
            return (0, 0);
        };
        let (mut bytes, mut shortages) = (0, 0);
        let mut add = |more_bytes, more_shortages| {
            bytes += more_bytes;
            shortages += more_shortages;
        };
        self.kept
            .borrow()
            .iter()
            .for_each(|it| add(it.bytes(), it.shortages()));
        client.outbox.for_each(|request| match &request.pending {
            Pending::Answered(response) => response
                .charges
                .iter()
                .for_each(|it| add(it.bytes(), it.shortages())),
            Pending::Produce(produce) if produce.bytes() > REQUEST_BYTES_NOT_COUNTED => {
                add(produce.bytes(), client.clients.request_memory.shortages());
            }
            Pending::Produce(_) | Pending::Later(_) => {}
        });
        (bytes, shortages)
    }

    fn is_idle(&self, io: &I, now: Instant, idle_ms_max: u64) -> bool {
        self.look_at.set(now.after_ms(idle_ms_max / IDLE_LOOKS_MIN));
        let moved = io.moved_bytes(&self.socket);
        if moved == Some(self.moved_bytes.get()) {
            return self.still_since.get().after_ms(idle_ms_max) <= now;
        }
        self.moved_bytes.set(moved.unwrap_or(0));
        self.still_since.set(now);
        false
    }
}
