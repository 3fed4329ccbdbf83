//! One lasting connection to each other member of a group, for heartbeats and votes.
//!
//! A task owns the connection. Responses come in the order of the calls, so the nth response
//! belongs to the nth call, and a caller that gives up leaves the connection open. Followers keep
//! theirs open too: an election then needs no handshake, and every member knows its round trips.

use super::addresses::Addresses;
use super::network::{CONNECT_TIME_MAX, KIND_ANSWER, KIND_INTRODUCE, ProvenConnection};
use crate::limits::{PEER_FRAME_BYTES_MAX, PEER_TIME_MAX};
use crate::raft::identity::Identity;
use control_api::codec::Format;
use control_api::frame::{self, ControlFrameReader, Frame, FrameError};
use control_api::handshake::HandshakeError;
use control_api::latency::Latency;
use control_api::secured::Stream;
use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep_until};

/// How often an idle connection is measured, and a missing one is opened without a call.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// For the calls that wait to be sent, and again for those that wait for their response.
const CALLS_MAX: usize = 16;
/// With some round trips, how long the peer's kernel may leave data unacknowledged. TCP doubles
/// its pause after each loss, so a new connection ends an outage sooner than the old one.
const UNACKNOWLEDGED_TIME_MAX: Duration = Duration::from_secs(1);

/// The connections of one group.
pub(crate) struct Connections {
    group: u8,
    identity: Arc<Identity>,
    addresses: Arc<Addresses>,
    by_member: Mutex<HashMap<u64, Arc<PeerConnection>>>,
}

/// Dropping it ends the task and the connection.
pub(crate) struct PeerConnection {
    pub target: Arc<Target>,
    calls: mpsc::Sender<Call>,
    responses: Latency,
    losses: watch::Receiver<()>,
    task: AbortHandle,
}

/// The member at the other end.
pub(crate) struct Target {
    /// The handshake refuses any other, at whichever address.
    member: u64,
    /// Used while the membership has no address for it.
    address: String,
    group: u8,
    identity: Arc<Identity>,
    addresses: Arc<Addresses>,
}

type Reply = oneshot::Sender<io::Result<Frame>>;

struct Call {
    frame: Vec<u8>,
    /// `None` for a ping.
    reply: Option<Reply>,
}

struct SentCall {
    at: Instant,
    reply: Option<Reply>,
}

struct Worker {
    target: Arc<Target>,
    calls: mpsc::Receiver<Call>,
    sent: VecDeque<SentCall>,
    pings: Interval,
    responses: Latency,
    losses: watch::Sender<()>,
}

impl Connections {
    pub(crate) fn new(group: u8, identity: Arc<Identity>, addresses: Arc<Addresses>) -> Self {
        Connections {
            group,
            identity,
            addresses,
            by_member: Mutex::default(),
        }
    }

    /// Opens the connection if there is none.
    pub(crate) fn to(&self, member: u64, address: &str) -> Arc<PeerConnection> {
        let open = || {
            Arc::new(PeerConnection::open(Target {
                member,
                address: address.to_owned(),
                group: self.group,
                identity: self.identity.clone(),
                addresses: self.addresses.clone(),
            }))
        };
        self.lock().entry(member).or_insert_with(open).clone()
    }

    /// Keeps connections to these members, at these addresses, and to no others.
    pub(crate) fn set_members(&self, members: &HashMap<u64, String>) {
        self.addresses.set(members.clone());
        self.lock().retain(|member, _| members.contains_key(member));
        for (member, address) in members {
            if *member != self.identity.member {
                self.to(*member, address);
            }
        }
    }

    pub(crate) fn close(&self) {
        self.lock().clear();
    }

    /// How long the member takes to respond, which may include a flush of its log.
    pub(crate) fn response_time(&self, member: u64) -> Duration {
        let connections = self.lock();
        let connection = connections.get(&member);
        connection.map_or(Duration::ZERO, |it| it.responses.high())
    }

    pub(crate) fn slowest_response_time(&self) -> Duration {
        let connections = self.lock();
        let times = connections.values().map(|it| it.responses.high());
        times.max().unwrap_or_default()
    }

    /// By member, of those that have responded on the current connection.
    pub(crate) fn round_trips(&self) -> Vec<(u64, Duration)> {
        let connections = self.lock();
        let measured = connections.iter();
        let measured = measured.filter_map(|(member, it)| Some((*member, it.responses.low()?)));
        measured.collect()
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<u64, Arc<PeerConnection>>> {
        (self.by_member.lock()).unwrap_or_else(PoisonError::into_inner)
    }
}

impl PeerConnection {
    fn open(target: Target) -> Self {
        let target = Arc::new(target);
        let (calls, received) = mpsc::channel(CALLS_MAX);
        let (report_loss, losses) = watch::channel(());
        let responses = Latency::default();
        let mut pings = interval(PING_INTERVAL);
        pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let worker = Worker {
            target: target.clone(),
            calls: received,
            sent: VecDeque::new(),
            pings,
            responses: responses.clone(),
            losses: report_loss,
        };
        PeerConnection {
            target,
            calls,
            responses,
            losses,
            task: tokio::spawn(worker.run()).abort_handle(),
        }
    }

    /// The caller may give up at any time.
    pub(crate) async fn call<Q: Format, A: Format>(&self, kind: u8, request: &Q) -> io::Result<A> {
        let stopped = || io::Error::other("the connection's task has stopped");
        let (reply, response) = oneshot::channel();
        let call = Call {
            frame: self.target.encode(kind, request),
            reply: Some(reply),
        };
        self.calls.send(call).await.map_err(|_| stopped())?;
        let frame = response.await.map_err(|_| stopped())??;
        frame.body(KIND_ANSWER).map_err(io::Error::other)
    }

    /// Changes when the connection is next lost.
    pub(crate) fn losses(&self) -> watch::Receiver<()> {
        let mut losses = self.losses.clone();
        losses.mark_unchanged();
        losses
    }
}

impl Drop for PeerConnection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Target {
    /// A connection of the caller's own, for appends or a snapshot.
    pub(crate) async fn connect(&self) -> Result<ProvenConnection, HandshakeError> {
        Ok(self.split(self.dial().await?))
    }

    async fn dial(&self) -> Result<Stream, HandshakeError> {
        let mut failed = None;
        for address in self.addresses.of(self.member, &self.address) {
            let connecting = (self.identity).connect(&address, self.member, CONNECT_TIME_MAX);
            match connecting.await {
                Ok((stream, _)) => return Ok(stream),
                Err(error) => failed = Some(error),
            }
        }
        Err(failed.expect("a member has an address"))
    }

    fn split(&self, stream: Stream) -> ProvenConnection {
        let (reader, writer) = stream.split();
        ProvenConnection {
            reader: ControlFrameReader::new(reader, PEER_FRAME_BYTES_MAX),
            writer,
            level: self.identity.level.clone(),
        }
    }

    fn encode<Q: Format>(&self, kind: u8, request: &Q) -> Vec<u8> {
        frame::encode(self.identity.level.get(), kind, self.group, request)
    }
}

impl Worker {
    async fn run(mut self) {
        loop {
            let first = tokio::select! {
                Some(call) = self.calls.recv() => call,
                _ = self.pings.tick() => self.ping(),
            };
            let mut replies = Vec::new();
            let reason = match self.connect().await {
                Ok(link) => {
                    let Err(error) = self.serve(link, first).await;
                    self.responses.clear();
                    self.losses.send_replace(());
                    replies.extend(self.sent.drain(..).map(|call| call.reply));
                    error.to_string()
                }
                Err(error) => {
                    replies.push(first.reply);
                    while let Ok(call) = self.calls.try_recv() {
                        replies.push(call.reply);
                    }
                    error.to_string()
                }
            };
            for reply in replies.into_iter().flatten() {
                // The caller may have given up.
                let _ = reply.send(Err(io::Error::other(reason.clone())));
            }
        }
    }

    async fn connect(&self) -> Result<ProvenConnection, HandshakeError> {
        let began = Instant::now();
        let stream = self.target.dial().await?;
        // That took two round trips or more.
        stream.limit_unacknowledged_time(UNACKNOWLEDGED_TIME_MAX + 3 * began.elapsed())?;
        Ok(self.target.split(stream))
    }

    async fn serve(
        &mut self,
        mut link: ProvenConnection,
        first: Call,
    ) -> Result<std::convert::Infallible, FrameError> {
        self.send(&mut link, first).await?;
        loop {
            let oldest = self.sent.front().map(|call| call.at);
            let deadline = oldest.unwrap_or_else(Instant::now) + PEER_TIME_MAX;
            tokio::select! {
                biased;
                frame = link.reader.next() => self.receive(frame?)?,
                Some(call) = self.calls.recv(), if self.sent.len() < CALLS_MAX => {
                    self.send(&mut link, call).await?;
                }
                _ = self.pings.tick(), if oldest.is_none() => {
                    let ping = self.ping();
                    self.send(&mut link, ping).await?;
                }
                () = sleep_until(deadline), if oldest.is_some() => {
                    return Err(io::Error::from(io::ErrorKind::TimedOut).into());
                }
            }
        }
    }

    async fn send(&mut self, link: &mut ProvenConnection, call: Call) -> Result<(), FrameError> {
        self.pings.reset();
        self.sent.push_back(SentCall {
            at: Instant::now(),
            reply: call.reply,
        });
        link.write(&call.frame).await
    }

    fn receive(&mut self, frame: Frame) -> Result<(), FrameError> {
        let call = self.sent.pop_front().ok_or(FrameError::Kind(frame.kind))?;
        self.responses.record_since(call.at);
        if let Some(reply) = call.reply {
            // The caller may have given up.
            let _ = reply.send(Ok(frame));
        }
        Ok(())
    }

    /// The peer responds to this without Raft's event loop and without its disk.
    fn ping(&self) -> Call {
        Call {
            frame: self.target.encode(KIND_INTRODUCE, &()),
            reply: None,
        }
    }
}
