//! One client's connection: a reader task that begins requests in order, a writer task that answers them in the same order.
//!
//! ```text
//! socket -> FrameReader -> begin -> outbox -> settle -> send -> socket
//!           reader task             |         writer task
//!                     Produce: appended, waiting to be written
//!                     others:  answered
//! ```
//! Produce is answered in two stages, so that a client may have many in flight and their writes are grouped, and so is what a handler
//! leaves for [`Later`](crate::request::later::Later). Every other request is handled to its end before the next one is read, as in
//! Kafka. Full means that the socket is not read.

use crate::connection::frame::{FrameError, FrameReader};
use crate::connection::outbox::Outbox;
use crate::connection::stream::Stream;
use crate::handlers::produce::{ProduceBatches, Traffic};
use crate::io::{Gather, GatherPart, Instant, Io};
use crate::limits::*;
use crate::metrics::{ShardMetrics, Stage};
use crate::partition::placement::routes::ShardId;
use crate::replica::handshake::{HELLO_BYTES_MAX, Hello};
use crate::request::context::Peer;
use crate::request::errors::RequestError;
use crate::server::clients::{Client, Clients, KeptMemory, Move};
use crate::server::login_queue::LoginPermit;
use crate::server::pending::{PendingRequest, Started};
use crate::server::{dispatch, login, migration, revocation, throttle};
use crate::shard::Shard;
use crate::shard::calls::message::{ClientHandoff, Message};
use crate::task::boxed::boxed;
use crate::task::pace;
use rustix::io::Errno;
use smallvec::SmallVec;
use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use wire::{ApiKey, DecodeError, EncodeError};

/// Serves a connection that was just accepted.
pub(super) fn begin<I: Io>(clients: &Rc<Clients<I>>, socket: I::Socket, peer: Peer) {
    let Some(tls) = peer.listener.tls.clone() else {
        return start(
            clients,
            Stream::plain(socket),
            peer,
            Traffic::default(),
            None,
        );
    };
    clients.handshakes.set(clients.handshakes.get() + 1);
    clients.show_count();
    let own = clients.clone();
    clients.shard.io.spawn(async move {
        let permit = own.login_queue(&peer).enter(&own.shard.io, &socket).await;
        // Boxed, so that a connection in the queue does not carry it.
        let stream = boxed(|| login::accept_tls(&own, socket, &peer, &tls, &permit)).await;
        own.handshakes.set(own.handshakes.get() - 1);
        if let Some(stream) = stream {
            let permit = peer.needs_login().then_some(permit);
            start(&own, stream, peer, Traffic::default(), permit);
        }
        own.show_count();
    });
}

/// Starts the two tasks of a connection.
fn start<I: Io>(
    clients: &Rc<Clients<I>>,
    stream: Stream<I>,
    peer: Peer,
    traffic: Traffic,
    permit: Option<LoginPermit>,
) {
    if clients.connections.count() >= CONNECTIONS_MAX {
        tracing::warn!(
            limit = CONNECTIONS_MAX,
            "rejected a connection: this shard is at its connection limit"
        );
        return;
    }
    let io = &clients.shard.io;
    let client = Rc::new(Client {
        clients: clients.clone(),
        stream,
        peer,
        outbox: Outbox::default(),
        is_sending: Cell::new(false),
        traffic,
        moves_to: Cell::new(None),
    });
    let (id, kept) = clients.connections.add(&client, io.now());
    io.spawn(read(client.clone(), permit));
    io.spawn(write(client, kept, id));
    clients.show_count();
}

/// Gives a connection to another shard. If that shard's inbox is full, this one serves the connection.
pub(super) fn send_to<I: Io>(
    clients: &Rc<Clients<I>>,
    target: Move,
    handoff: ClientHandoff<I>,
    peer: Peer,
) {
    let load = &clients.loads[target.to.0];
    load.fetch_add(1, Ordering::Relaxed);
    let message = Message::Connection {
        handoff,
        peer: Box::new(peer),
        is_relief: target.is_relief,
    };
    let sent = clients.shard.peers.try_tell(target.to, message);
    if let Err(Message::Connection { handoff, peer, .. }) = sent {
        load.fetch_sub(1, Ordering::Relaxed);
        take_over(clients, handoff, *peer, false);
    }
}

/// Serves a connection that a shard has handed off.
pub(super) fn take_over<I: Io>(
    clients: &Rc<Clients<I>>,
    handoff: ClientHandoff<I>,
    peer: Peer,
    is_relief: bool,
) {
    let (io, traffic) = (&clients.shard.io, Traffic::default());
    let handoff = match handoff {
        ClientHandoff::Accepted(handoff) => return begin(clients, io.take_over(handoff), peer),
        ClientHandoff::Used(handoff) => handoff,
    };
    if is_relief {
        traffic.hold(io.now().after_ms(MIGRATION_RELIEF_MS));
    }
    let stream = Stream::take_over(io, handoff, &clients.shard.frame_memory);
    start(clients, stream, peer, traffic, None);
}

async fn read<I: Io>(client: Rc<Client<I>>, permit: Option<LoginPermit>) {
    let shard = &client.clients.shard;
    let (io, stream) = (shard.io.clone(), client.stream.clone());
    let mut frames = FrameReader::new(io, stream, shard.frame_memory.clone());
    let ended = read_requests(&client, &mut frames, permit).await;
    (client.clients.state.fetch_sessions.borrow_mut()).disconnect(&client.peer);
    match ended {
        Ok(()) => {}
        Err(RequestError::Stream(hello)) => {
            drop(frames);
            client.outbox.leave();
            return hand_stream_on(shard, client.stream.clone(), client.peer.address, hello).await;
        }
        Err(error @ RequestError::Frame(FrameError::Stalled)) => {
            client.clients.evicted(&client.peer, &error)
        }
        Err(RequestError::Frame(error @ FrameError::UnexpectedTls)) => {
            login::log(&client.clients, &client.peer, &error);
        }
        Err(error) if let Some(reason) = exceeded_limit(shard, &error) => {
            client.clients.refused_request(&client.peer, &error, reason);
        }
        Err(error @ (RequestError::UnsupportedVersion { .. } | RequestError::UnknownApi(_))) => {
            shard.metrics.families.unsupported_requests.inc();
            if let Some(suppressed) = client.clients.unsupported_requests.allow(shard.io.now()) {
                tracing::warn!(client = %client.peer, %error, suppressed, "closed a connection after an unsupported request; the client may be too old");
            }
        }
        // A client's mistake or a lost connection: nothing for an operator to act on.
        Err(error) => tracing::debug!(client = %client.peer, %error, "connection closed"),
    }
    client.outbox.finish();
    (client.clients.state.share_sessions).disconnect(shard, &client.peer);
}

/// Why the request was too large, if that is the error.
fn exceeded_limit<I: Io>(shard: &Shard<I>, error: &RequestError) -> Option<&'static str> {
    /// The length that four printable characters read as, at least.
    const TEXT_LENGTH_MIN: usize = 0x2020_2020;
    let more_memory_helps = match error {
        RequestError::Frame(FrameError::BadLength(wire::FrameError::TooLong {
            length, ..
        })) if *length < TEXT_LENGTH_MIN => *length <= FRAME_BYTES_MAX,
        RequestError::Malformed(DecodeError::ElementsLimited { .. }) => {
            shard.budgets.request_elements() < REQUEST_ELEMENTS_MAX
        }
        RequestError::TooLarge(_) => false,
        RequestError::Frame(FrameError::Io(error))
            if Errno::from_io_error(error) == Some(Errno::NOBUFS) =>
        {
            return Some("unread requests found no memory; raise --memory");
        }
        _ => return None,
    };
    Some(if more_memory_helps {
        "request is too large for the memory; raise --memory or lower --shards"
    } else {
        "request is too large; the client must send smaller ones"
    })
}

/// Another broker has connected, and wants a shard: its socket goes there. If that has very much to do, the other tries again.
pub(super) async fn hand_stream_on<I: Io>(
    shard: &Shard<I>,
    stream: Stream<I>,
    address: SocketAddr,
    mut hello: Vec<u8>,
) {
    // An invalid hello stays on this shard, which reports it.
    let wanted = Hello::read(&hello).map_or(shard.id.0, |hello| hello.to_shard as usize);
    hello.truncate(HELLO_BYTES_MAX);
    hello.shrink_to_fit();
    if let Ok(handoff) = stream.hand_off(&shard.io).await {
        let message = Message::Stream {
            handoff,
            address,
            hello,
        };
        let wanted = ShardId(wanted % shard.peers.count());
        let _ = shard.peers.try_tell(wanted, message);
    }
}

async fn read_requests<I: Io>(
    client: &Client<I>,
    frames: &mut FrameReader<I>,
    permit: Option<LoginPermit>,
) -> Result<(), RequestError> {
    let Client {
        clients, outbox, ..
    } = client;
    let io = &clients.shard.io;
    if !login::is_open(client) {
        boxed(|| login::run(client, frames, permit)).await?;
    }
    // The metadata may have changed during the login, or while the connection moved between shards.
    if let Some(reason) = revocation::reason(&clients.shard, &client.peer) {
        login::log(clients, &client.peer, &reason);
        return Err(RequestError::Unauthenticated(reason));
    }
    frames.receive_in_place(ProduceBatches::new(clients.shard.clone()));
    let activity = client.peer.activity();
    if let Some(activity) = activity {
        activity.principal.set(client.peer.principal().as_str());
    }
    let has_sasl = client.peer.listener.sasl.is_some();
    // A request begins when it is here and the one before it has been begun: the clock is read once for each.
    let mut free_since = Instant(0);
    let (mut turn, mut bytes_in_turn) = (frames.turns(), 0);
    loop {
        // This wait lasts as long as the client reads no responses, so the connection holds no frame memory during it.
        if !outbox.has_room() {
            frames.release_buffers();
            if !outbox.room().await {
                break;
            }
            free_since = io.now();
        }
        let Some(frame) = frames.next().await? else {
            break;
        };
        if frames.turns() != turn {
            (turn, bytes_in_turn) = (frames.turns(), 0);
        } else if bytes_in_turn >= REQUEST_BYTES_PER_TURN_MAX {
            // A burst of small requests may fill all receive buffers, and there may be no answers that anything waits for.
            bytes_in_turn = 0;
            pace::give_way().await;
            free_since = io.now();
        }
        bytes_in_turn += PRODUCE_BATCH_BYTES_MIN + frame.bytes();
        let received = frames.received();
        if let Some(activity) = activity {
            activity.count_request(frame.bytes(), received);
        }
        let started = Started {
            received,
            at: received.max(free_since),
        };
        // The other paths are boxed, so that an idle connection does not carry them.
        free_since = if has_sasl && !login::admits(client, &frame, started)? {
            boxed(|| login::begin_raw(client, frames, frame, started)).await?
        } else if throttle::has_quotas(&clients.shard) {
            boxed(|| throttle::begin(client, frames, frame, started)).await?
        } else {
            dispatch::begin(client, frames, frame, started).await?
        };
        if let Some(target) = migration::target(client, free_since) {
            frames.release_buffers();
            client.moves_to.set(Some(target));
            break;
        }
    }
    Ok(())
}

async fn write<I: Io>(client: Rc<Client<I>>, kept: KeptMemory, id: u64) {
    let Client {
        clients,
        stream,
        outbox,
        ..
    } = &*client;
    let mut message = Gather::default();
    while let Some(first) = outbox.pop().await {
        if let Err(error) = send_answers(&client, &kept, first, &mut message).await {
            tracing::debug!(client = %client.peer, %error, "cannot send a response");
            client.moves_to.set(None);
            break;
        }
    }
    outbox.break_off();
    let target = client.moves_to.get();
    if !outbox.has_left() && target.is_none() {
        // The reader may still wait for the client's next request.
        stream.close(&clients.shard.io).await;
    }
    clients.connections.remove(id);
    clients.show_count();
    if let Some(target) = target
        && let Some(handoff) = Box::pin(migration::hand_off(&client, target.to)).await
    {
        let (handoff, peer) = (ClientHandoff::Used(handoff), client.peer.clone());
        send_to(clients, target, handoff, peer);
    }
}

#[derive(Debug, thiserror::Error)]
enum SendError {
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error(transparent)]
    Encode(#[from] EncodeError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Sends the first answer and those behind it that are ready, in one go.
async fn send_answers<I: Io>(
    client: &Client<I>,
    kept: &KeptMemory,
    mut first: PendingRequest<I>,
    message: &mut Gather,
) -> Result<(), SendError> {
    let (shard, outbox) = (&client.clients.shard, &client.outbox);
    let hopped = first.hops();
    first.settle().await?;
    let ready = shard.io.now();
    let mut answered = AnsweredRequests::new(&shard.metrics, ready);
    answered.add(&first, hopped);
    if first.api == ApiKey::Produce {
        client.clients.produced_at.set(Some(ready));
    }
    let lease = shard.partitions.lease.state(ready);
    first.finish(shard, message, lease)?;
    first.reuse(&client.clients);
    while message.bytes() < SEND_BYTES_MAX
        && answered.requests.len() < ANSWERS_PER_SEND_MAX
        && let Some(next) = outbox.answer_oldest(|request| {
            if !request.is_ready() && !request.settle_commit()? {
                return Ok(false);
            }
            answered.add(request, request.hops());
            request.finish(shard, message, lease)?;
            Ok::<_, SendError>(true)
        })?
    {
        next.reuse(&client.clients);
    }
    message.bytes_per_turn = client.clients.bytes_per_turn(message.bytes(), ready);
    if let Some(activity) = client.peer.activity() {
        activity.sent_bytes.add(message.bytes() as u64);
        if message.errors.responses > 0 {
            activity.count_errors(message.errors.responses.into(), message.errors.last_code);
        }
    }
    kept.borrow_mut().append(&mut message.charges);
    client.is_sending.set(true);
    let (result, returned) = client.stream.send(&shard.io, std::mem::take(message)).await;
    client.is_sending.set(false);
    *message = returned;
    // An idle connection keeps nothing of its last answer's memory.
    message.clear();
    let parts_bytes = message.parts.capacity() * size_of::<GatherPart>();
    if message.inline.capacity().max(parts_bytes) > REQUEST_BYTES_NOT_COUNTED {
        *message = Gather::default();
    }
    (shard.io).release_after_sends(client.stream.socket(), &mut kept.borrow_mut());
    outbox.sent(answered.bytes);
    answered.observe_sent(shard.io.now());
    Ok(result?)
}

/// Answers that one send carries.
const ANSWERS_PER_SEND_MAX: usize = 64;

/// What went into one send, for the metrics and the budgets.
struct AnsweredRequests<'a> {
    metrics: &'a ShardMetrics,
    /// When they could be sent.
    ready: Instant,
    /// The API of each, and when it was received.
    requests: SmallVec<[(ApiKey, Instant); ANSWERS_PER_SEND_MAX]>,
    bytes: usize,
}

impl<'a> AnsweredRequests<'a> {
    fn new(metrics: &'a ShardMetrics, ready: Instant) -> Self {
        AnsweredRequests {
            metrics,
            ready,
            requests: SmallVec::new(),
            bytes: 0,
        }
    }

    /// One that is ready and was not finished yet.
    fn add<I: Io>(&mut self, request: &PendingRequest<I>, hopped: bool) {
        self.bytes += request.bytes();
        request.observe_ready(self.metrics, hopped, self.ready);
        let received = request.started.received;
        self.requests.push((request.api, received));
    }

    fn observe_sent(&self, now: Instant) {
        for (api, received) in &self.requests {
            self.metrics.count_request(*api);
            self.metrics
                .observe(*api, Stage::Send, now.nanos_since(self.ready));
            self.metrics
                .observe(*api, Stage::Total, now.nanos_since(*received));
        }
    }
}
