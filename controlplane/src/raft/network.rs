//! The calling side of Raft between controllers: framed TCP, pipelined appends.
//!
//! openraft owns one [`Peer`] per group and member. [`crate::quorum::peer`] answers. Appends and
//! snapshots have connections of their own; all other calls share [`super::connections`].

use super::acknowledged::Acknowledged;
use super::connections::{Connections, PeerConnection};
use super::types::{EntryPayload, Snapshot, TypeConfig, Vote};
use super::wire::{
    Sender, WireAppend, WireAppended, WireIntroduction, WireLogId, WireSnapshotStart, WireTransfer,
    WireVote, WireVoteAnswer, WireVoteRequest,
};
use crate::limits::{
    PEER_FRAME_BYTES_MAX, PEER_TIME_MAX, SLOW_WRITE_TIME_MAX, SNAPSHOT_BYTES_MAX,
    SNAPSHOT_PART_BYTES, WRITE_TIME_MAX,
};
use crate::raft::identity::Identity;
use bytes::Bytes;
use control_api::codec::Format;
use control_api::frame::{self, ControlFrameReader, Frame, FrameError, KIND_PEER_FIRST};
use control_api::handshake::HandshakeError;
use control_api::level::ClusterLevel;
use control_api::secured::{Reader, Writer};
use futures::{Stream, StreamExt};
use openraft::base::{BoxFuture, BoxStream};
use openraft::error::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{
    Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential,
};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{BasicNode, OptionalSend};
use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

pub(crate) const KIND_INTRODUCE: u8 = KIND_PEER_FIRST;
pub(crate) const KIND_APPEND: u8 = KIND_PEER_FIRST + 1;
/// Turns the connection into a stream of appends and answers.
pub(crate) const KIND_STREAM: u8 = KIND_PEER_FIRST + 2;
pub(crate) const KIND_VOTE: u8 = KIND_PEER_FIRST + 3;
pub(crate) const KIND_PRE_VOTE: u8 = KIND_PEER_FIRST + 4;
pub(crate) const KIND_SNAPSHOT: u8 = KIND_PEER_FIRST + 5;
pub(crate) const KIND_SNAPSHOT_PART: u8 = KIND_PEER_FIRST + 6;
pub(crate) const KIND_TRANSFER: u8 = KIND_PEER_FIRST + 7;
pub(crate) const KIND_ANSWER: u8 = KIND_PEER_FIRST + 8;

/// A peer that cannot be reached is tried again so often, so that it is found soon after its restart.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The kernel repeats a lost SYN after a second.
pub(super) const CONNECT_TIME_MAX: Duration = Duration::from_secs(2);
/// An operator's request may wait for this.
const INTRODUCTION_TIME_MAX: Duration = Duration::from_secs(1);
/// A larger append would delay the heartbeats on the shared connection.
const SHARED_APPEND_BYTES_MAX: usize = 64 << 10;

type RpcError = RPCError<TypeConfig>;

/// A connection whose other end has proved who it is.
pub(crate) struct ProvenConnection {
    pub reader: ControlFrameReader<Reader>,
    pub writer: Writer,
    /// At which this side speaks.
    pub level: ClusterLevel,
}

impl ProvenConnection {
    pub(crate) async fn send<T: Format>(
        &mut self,
        kind: u8,
        group: u8,
        body: &T,
    ) -> io::Result<()> {
        frame::write(&mut self.writer, self.level.get(), kind, group, body).await
    }

    /// A whole frame. Gives up on a reader that does not read.
    pub(crate) async fn write(&mut self, frame: &[u8]) -> Result<(), FrameError> {
        let writing = frame::send_unless_stalled(&mut self.writer, frame, WRITE_TIME_MAX);
        let written = timeout(SLOW_WRITE_TIME_MAX, writing).await;
        Ok(written.map_err(io::Error::from)??)
    }
}

/// Makes openraft's connections of one group.
pub(crate) struct Network {
    pub group: u8,
    pub connections: Arc<Connections>,
    /// By member.
    pub acknowledged: HashMap<u64, Arc<Acknowledged>>,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> Peer {
        Peer {
            one_by_one: false,
            search: Search::Open { confirmed: None },
            connection: self.connections.to(target, &node.addr),
            group: self.group,
            acknowledged: self.acknowledged.entry(target).or_default().clone(),
        }
    }

    /// Each heartbeat is a stream of its own to openraft. As single appends all of them share one connection.
    async fn new_heartbeat_client(&mut self, target: u64, node: &BasicNode) -> Peer {
        Peer {
            one_by_one: true,
            ..self.new_client(target, node).await
        }
    }
}

pub(crate) struct Peer {
    /// Appends wait for each other's answers, on a connection that stays.
    one_by_one: bool,
    search: Search,
    connection: Arc<PeerConnection>,
    group: u8,
    acknowledged: Arc<Acknowledged>,
}

/// A new leader finds the end of each follower's log by binary search, with one stream for each
/// probe. That would take dozens of round trips, although a voter has said where its log ends.
#[derive(Clone, Copy)]
enum Search {
    /// Nothing was sent yet. `confirmed` is the index of the last local response.
    Open {
        confirmed: Option<u64>,
    },
    Closed,
}

type Responses<'s> = BoxStream<'s, Result<StreamAppendResult<TypeConfig>, RpcError>>;

impl Peer {
    async fn call<Q: Format, A: Format>(
        &self,
        kind: u8,
        request: &Q,
        time: Duration,
    ) -> Result<A, RpcError> {
        let response = timeout(time, self.connection.call(kind, request)).await;
        let response = response.map_err(|late| RPCError::Network(NetworkError::new(&late)))?;
        response.map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))
    }

    async fn connect(&self) -> Result<ProvenConnection, RpcError> {
        let connected = self.connection.target.connect().await;
        connected.map_err(|error| RPCError::Unreachable(Unreachable::new(&error)))
    }

    async fn ask_for_vote(
        &mut self,
        kind: u8,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let term = request.vote.leader_id.term;
        let own_last = request.last_log_id.as_ref().map(WireLogId::from);
        let request = WireVoteRequest::from(request);
        let answer: WireVoteAnswer = self.call(kind, &request, option.hard_ttl()).await?;
        sane(answer.vote(), term)?;
        let response: VoteResponse<TypeConfig> = answer.into();
        // A granted vote is flushed after the voter's entries. Entries of one term have one author,
        // so the shorter log is a prefix of the longer one.
        if kind == KIND_VOTE
            && response.vote_granted
            && let Some(last) = response.last_log_id.as_ref().map(WireLogId::from)
            && own_last.is_some_and(|own| own.term == last.term && own.index >= last.index)
        {
            self.acknowledged.add(term, last);
        }
        Ok(response)
    }

    /// Responds to a probe whose previous entry the member is known to have, if that narrows the
    /// search. It accepts none of the probe's entries, so openraft does not count it as contact with
    /// the member, which would confirm this node's leadership for reads.
    fn confirm_locally(&mut self, probe: &AppendEntriesRequest<TypeConfig>) -> bool {
        let Search::Open { confirmed } = self.search else {
            return false;
        };
        let known = self.acknowledged.in_term(probe.vote.leader_id.term);
        let previous = probe.prev_log_id.as_ref().map(|id| id.index);
        let narrows = confirmed < previous && previous <= known.map(|id| id.index);
        if narrows && !probe.entries.is_empty() {
            self.search = Search::Open {
                confirmed: previous,
            };
            return true;
        }
        false
    }

    /// The first append of a term needs no new connection, unless it is large.
    async fn probe<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> Result<Responses<'s>, RpcError>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let Some(probe) = input.next().await else {
            return Ok(Box::pin(futures::stream::empty()));
        };
        if self.confirm_locally(&probe) {
            return Ok(Box::pin(futures::stream::iter([Ok(Ok(probe.prev_log_id))])));
        }
        self.search = Search::Closed;
        let bytes = probe.entries.iter().map(|entry| match &entry.payload {
            EntryPayload::Normal(proposal) => proposal.0.len(),
            EntryPayload::Blank | EntryPayload::Membership(_) => 0,
        });
        let is_small = bytes.sum::<usize>() <= SHARED_APPEND_BYTES_MAX;
        let probe = futures::stream::iter([probe]);
        if is_small {
            stream_append_sequential(self, probe, option).await
        } else {
            self.open_stream(probe.chain(input)).await
        }
    }

    /// Appends follow each other without waiting for responses. When openraft ends its side, ours
    /// ends cleanly: an error would make it retry for ever a follower that has nothing to get.
    async fn open_stream<S>(&self, input: S) -> Result<Responses<'static>, RpcError>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let link = match self.connect().await {
            Ok(link) => link,
            Err(error) => {
                // openraft pauses only when it is asked for what to send, and it was not.
                sleep(RETRY_PAUSE).await;
                return Err(error);
            }
        };
        let progress = Arc::new(Progress::default());
        let acknowledged = self.acknowledged.clone();
        let sending = send_appends(
            input,
            (link.writer, link.level),
            self.group,
            (progress.clone(), acknowledged.clone()),
        );
        let answers = Answers {
            reader: link.reader,
            progress,
            acknowledged,
            answered: 0,
            losses: self.connection.losses(),
            _sender: AbortOnDrop(tokio::spawn(sending)),
        };
        let stream = futures::stream::unfold(Some(answers), |answers| async {
            let mut answers = answers?;
            let next = answers.next().await?;
            // Only an ordinary answer has others after it.
            let goes_on = matches!(next, Ok(Ok(_)));
            Some((next, goes_on.then_some(answers)))
        });
        Ok(Box::pin(stream))
    }

    async fn send_snapshot(&self, vote: Vote, snapshot: Snapshot) -> Result<Vote, RpcError> {
        let mut link = self.connect().await?;
        let bytes = snapshot.snapshot;
        let start = WireSnapshotStart {
            vote: (&vote).into(),
            meta: (&snapshot.meta).into(),
            bytes: bytes.len() as u64,
        };
        if bytes.len() > SNAPSHOT_BYTES_MAX {
            let error =
                io::Error::other("the snapshot exceeds the maximum size that a controller accepts");
            return Err(RPCError::Network(NetworkError::new(&error)));
        }
        within(PEER_TIME_MAX, async {
            Ok(link.send(KIND_SNAPSHOT, self.group, &start).await?)
        })
        .await?;
        for part in bytes.chunks(SNAPSHOT_PART_BYTES) {
            let part = frame::encode_raw(KIND_SNAPSHOT_PART, self.group, part);
            let written = link.write(&part).await;
            written.map_err(|error| RPCError::Network(NetworkError::new(&error)))?;
        }
        // The peer decodes, writes and flushes it before it answers.
        let time = PEER_TIME_MAX * 12;
        let answer: WireVote =
            within(time, async { link.reader.next().await?.body(KIND_ANSWER) }).await?;
        sane(answer, vote.leader_id.term)?;
        Ok(answer.into())
    }
}

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<TypeConfig>, RpcError> {
        let term = request.vote.leader_id.term;
        let previous = request.prev_log_id.as_ref().map(WireLogId::from);
        let last = request.entries.last().map(|it| WireLogId::from(&it.log_id));
        let mut request = WireAppend::from(request);
        request.acknowledged = self.acknowledged.in_term(term);
        let answer: WireAppended = self.call(KIND_APPEND, &request, option.hard_ttl()).await?;
        let answer = match answer {
            WireAppended::Conflict(None) => WireAppended::Conflict(previous),
            other => other,
        };
        if let (WireAppended::All, Some(last)) = (&answer, last) {
            self.acknowledged.add(term, last);
        }
        let checked = self.acknowledged.check(term, &answer);
        checked
            .and_then(|()| answer.single(term))
            .map_err(|error| RPCError::Network(NetworkError::new(&error)))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<Responses<'s>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        if self.one_by_one {
            return stream_append_sequential(self, input, option);
        }
        match self.search {
            Search::Open { .. } => Box::pin(self.probe(input, option)),
            Search::Closed => {
                Box::pin(async move { Ok(self.open_stream(input).await? as Responses<'s>) })
            }
        }
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.ask_for_vote(KIND_VOTE, request, option).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        self.ask_for_vote(KIND_PRE_VOTE, request, option).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        tokio::select! {
            sent = self.send_snapshot(vote, snapshot) => match sent {
                Ok(vote) => Ok(SnapshotResponse::new(vote)),
                Err(error) => Err(StreamingError::Unreachable(Unreachable::new(&error))),
            },
            closed = cancel => Err(StreamingError::Closed(closed)),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        let request = WireTransfer::from(&request);
        let () = self
            .call(KIND_TRANSFER, &request, option.hard_ttl())
            .await?;
        Ok(Ok(()))
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY_PAUSE)))
    }
}

/// An answer must not move this node to a term out of all proportion to the one that it asked in.
fn sane(vote: WireVote, term: u64) -> Result<(), RpcError> {
    let checked = Sender::answering(term).check_term(vote);
    checked.map_err(|error| RPCError::Network(NetworkError::new(&error)))
}

/// How far a stream of appends has come.
#[derive(Default)]
struct Progress {
    sent: AtomicU64,
    /// Of the last append that was sent.
    term: AtomicU64,
    ended: AtomicBool,
}

async fn send_appends<S>(
    mut input: S,
    (mut writer, level): (Writer, ClusterLevel),
    group: u8,
    (progress, acknowledged): (Arc<Progress>, Arc<Acknowledged>),
) where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    while let Some(request) = input.next().await {
        progress
            .term
            .store(request.vote.leader_id.term, Ordering::SeqCst);
        progress.sent.fetch_add(1, Ordering::SeqCst);
        let mut body = WireAppend::from(request);
        body.acknowledged = acknowledged.in_term(body.term());
        if frame::write(&mut writer, level.get(), KIND_STREAM, group, &body)
            .await
            .is_err()
        {
            // Both halves are one stream, which would else stay open for as long as nothing is read.
            let _ = writer.shutdown().await;
            return;
        }
    }
    progress.ended.store(true, Ordering::SeqCst);
    // The peer answers what it has and closes; an error here it will notice itself.
    let _ = writer.shutdown().await;
}

struct Answers {
    reader: ControlFrameReader<Reader>,
    progress: Arc<Progress>,
    acknowledged: Arc<Acknowledged>,
    answered: u64,
    /// Of the heartbeats' connection. This one shares its path, but may take minutes to notice.
    losses: watch::Receiver<()>,
    _sender: AbortOnDrop<()>,
}

impl Answers {
    /// `None` when the stream has ended as it should.
    async fn next(&mut self) -> Option<Result<StreamAppendResult<TypeConfig>, RpcError>> {
        // Silence is fine while nothing is asked. What was asked before the last look is due by the next.
        let mut due = self.answered;
        let frame = loop {
            tokio::select! {
                frame = self.reader.next() => break frame,
                Ok(()) = self.losses.changed() => {
                    break Err(FrameError::Io(io::ErrorKind::ConnectionAborted.into()));
                }
                () = sleep(PEER_TIME_MAX) => {}
            }
            if self.answered < due {
                break Err(FrameError::Io(io::ErrorKind::TimedOut.into()));
            }
            due = self.progress.sent.load(Ordering::SeqCst);
        };
        self.answered += 1;
        let answer = match frame {
            Err(FrameError::Closed) if self.progress.ended.load(Ordering::SeqCst) => return None,
            Err(error) => Err(io::Error::other(error)),
            Ok(frame) => self.streamed(frame),
        };
        Some(answer.map_err(|error| RPCError::Network(NetworkError::new(&error))))
    }

    fn streamed(&self, frame: Frame) -> io::Result<StreamAppendResult<TypeConfig>> {
        let answer: WireAppended = frame.body(KIND_ANSWER).map_err(io::Error::other)?;
        let term = self.progress.term.load(Ordering::SeqCst);
        self.acknowledged.check(term, &answer)?;
        if let WireAppended::Up(Some(id)) = &answer {
            self.acknowledged.add(term, *id);
        }
        answer.streamed(term)
    }
}

struct AbortOnDrop<T>(JoinHandle<T>);

impl<T> Drop for AbortOnDrop<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Asks whoever answers at an address which member it is, and how it stands with a group.
pub(crate) async fn introduce(
    identity: &Identity,
    address: &str,
    group: u8,
) -> io::Result<(u64, WireIntroduction)> {
    let connected = identity.connect(address, 0, INTRODUCTION_TIME_MAX).await;
    let (stream, server) = connected.map_err(|error| match error {
        HandshakeError::Io(error) => error,
        refusal => io::Error::other(refusal),
    })?;
    let (reader, writer) = stream.split();
    let reader = ControlFrameReader::new(reader, PEER_FRAME_BYTES_MAX);
    let mut link = ProvenConnection {
        reader,
        writer,
        level: identity.level.clone(),
    };
    let asking = async {
        link.send(KIND_INTRODUCE, group, &()).await?;
        link.reader.next().await?.body(KIND_ANSWER)
    };
    let answer = timeout(INTRODUCTION_TIME_MAX, asking).await;
    let late = || io::Error::from(io::ErrorKind::TimedOut);
    let introduction = answer.map_err(|_| late())?.map_err(io::Error::other)?;
    Ok((server.member, introduction))
}

async fn within<T>(
    time: Duration,
    work: impl Future<Output = Result<T, FrameError>>,
) -> Result<T, RpcError> {
    match timeout(time, work).await {
        Ok(Ok(done)) => Ok(done),
        Ok(Err(error)) => Err(RPCError::Network(NetworkError::new(&error))),
        Err(elapsed) => Err(RPCError::Network(NetworkError::new(&elapsed))),
    }
}

#[cfg(test)]
#[path = "network_tests.rs"]
mod tests;
