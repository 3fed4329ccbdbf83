//! The listener that brokers, operators and the other controllers share.
//!
//! A connection first proves that it belongs to the cluster, in bounded time and a few hundred bytes. Until then it is a stranger:
//! there are only so many of them, and a new one puts the oldest out. What it proved itself to be decides what it may say from
//! then on. A connection that sends garbage, nothing, or reads nothing is closed and costs the others nothing.

pub(crate) mod audit;
pub(crate) mod backend;
pub(crate) mod deaths;
pub(crate) mod health;
pub(crate) mod http;
pub(crate) mod inspection;
pub(crate) mod settings;
pub(crate) mod watch;

use self::audit::OperatorAudit;
use crate::command::RegisteredBroker;
use crate::handlers::{Backend, Handlers};
use crate::limits::{
    CLIENT_MEMORY_BYTES_MAX, CONTROLLER_MEMORY_BYTES_MAX, CONTROLLERS_MAX, FRAME_TIME_MAX,
    HANDSHAKE_TIME_MAX, PEER_FRAME_BYTES_MAX, STRANGERS_MAX,
};
use crate::node::Node;
use crate::quorum::peer;
use crate::raft::network::ProvenConnection;
use control_api::frame::{
    self, ControlFrameReader, FRAME_BYTES_MAX, FrameError, FrameMemory, KIND_INSPECTION,
    KIND_RELAYED_REQUEST, KIND_REQUEST, KIND_RESPONSE, META_GROUP, OFFSETS_GROUP,
    REQUEST_BYTES_MAX,
};
use control_api::handshake::{Client, HandshakeError, Role};
use control_api::level::Level;
use control_api::message::{ControlError, Request, Response};
use control_api::secret::Revocation;
use control_api::secured::{self, Refusals, Stream};
use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

/// A client keeps connections for later; after this it has forgotten them.
const IDLE_TIME_MAX: Duration = Duration::from_secs(600);
/// After a failed accept, which is mostly a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// What the connections of one kind share: places, and memory for what they send.
struct Share {
    places: Arc<Semaphore>,
    memory: FrameMemory,
}

impl Share {
    fn new(places: usize, bytes: usize) -> Self {
        Share {
            places: Arc::new(Semaphore::new(places)),
            memory: FrameMemory::new(bytes, FRAME_TIME_MAX),
        }
    }
}

/// `connections_max`: what the process has descriptors for, strangers' included.
pub(crate) async fn serve(node: Arc<Node>, listener: TcpListener, connections_max: usize) {
    let strangers_max = STRANGERS_MAX.min(connections_max / 4);
    let controllers_max = CONTROLLERS_MAX.min(connections_max / 4);
    let clients_max = connections_max - strangers_max - controllers_max;
    let clients = Share::new(clients_max, CLIENT_MEMORY_BYTES_MAX);
    let controllers = Share::new(controllers_max, CONTROLLER_MEMORY_BYTES_MAX);
    let mut strangers = JoinSet::new();
    let mut oldest = VecDeque::new();
    let mut connections = JoinSet::new();
    let refusals = Refusals::default();
    loop {
        tokio::select! {
            accepted = listener.accept(), if strangers.len() < strangers_max => match accepted {
                Ok((stream, peer)) => {
                    // A handle keeps the memory of its task.
                    oldest.retain(|task: &AbortHandle| !task.is_finished());
                    oldest.push_back(strangers.spawn(introduce(node.clone(), stream, peer)));
                    if strangers.len() == strangers_max {
                        put_out_the_oldest(&mut oldest);
                    }
                }
                Err(error) => {
                    warn!(%error, "cannot accept a connection");
                    sleep(ACCEPT_PAUSE).await;
                }
            },
            Some(introduced) = strangers.join_next() => {
                let (stream, client, peer, revocation) = match introduced {
                    Ok(Ok(introduced)) => {
                        node.metrics.handshakes.with_label_values(&["accepted"]).inc();
                        introduced
                    }
                    Ok(Err((peer, error))) => {
                        node.metrics.handshakes.with_label_values(&["refused"]).inc();
                        refusals.add("refused a connection: handshake failed", &peer, &error);
                        continue;
                    }
                    // It was put out.
                    Err(_) => continue,
                };
                let share = match client.role {
                    Role::Controller => &controllers,
                    Role::Broker | Role::Operator => &clients,
                };
                let Ok(place) = share.places.clone().try_acquire_owned() else {
                    warn!(role = ?client.role, "closed a connection: connection limit reached");
                    continue;
                };
                let (node, memory) = (node.clone(), share.memory.clone());
                connections.spawn(async move {
                    let _place = place;
                    node.metrics.connections.inc();
                    tokio::select! {
                        served = connection(&node, stream, (client, peer), memory) => {
                            if let Err(error) = served {
                                debug!(%error, "connection closed");
                            }
                        }
                        () = revocation.wait() => debug!("connection closed: a secret was removed"),
                    }
                    node.metrics.connections.dec();
                });
            },
            Some(_) = connections.join_next() => {}
        }
    }
}

/// Puts out the stranger that has had the longest time. Its descriptor is free, and another may come, once it was joined.
fn put_out_the_oldest(oldest: &mut VecDeque<AbortHandle>) {
    if let Some(stranger) = oldest.pop_front() {
        stranger.abort();
    }
}

async fn introduce(
    node: Arc<Node>,
    stream: TcpStream,
    peer: SocketAddr,
) -> Result<(Stream, Client, SocketAddr, Revocation), (SocketAddr, HandshakeError)> {
    let party = node.identity.party();
    let revocation = party.credentials.watch_revocation();
    let accepted = timeout(HANDSHAKE_TIME_MAX, secured::accept(stream, &party)).await;
    let late = |_| Err(io::Error::from(io::ErrorKind::TimedOut).into());
    let (stream, client) = accepted
        .unwrap_or_else(late)
        .map_err(|error| (peer, error))?;
    if client.role == Role::Controller && !client.cluster_id.is_empty() {
        node.identity
            .called_by
            .get_or_init(|| client.cluster_id.clone());
    }
    if client.role == Role::Broker && !client.cluster_id.is_empty() {
        node.identity
            .brokers_cluster
            .get_or_init(|| client.cluster_id.clone());
    }
    Ok((stream, client, peer, revocation))
}

async fn connection(
    node: &Arc<Node>,
    stream: Stream,
    (client, peer): (Client, SocketAddr),
    memory: FrameMemory,
) -> Result<(), FrameError> {
    // Controllers relay requests in the role of an operator. The broker logs those.
    let is_operator = client.role == Role::Operator && client.member == 0;
    let audit = is_operator.then(|| OperatorAudit::new(stream.peer_subject(), peer));
    let (reader, writer) = stream.split();
    let limit = match client.role {
        Role::Controller => PEER_FRAME_BYTES_MAX,
        Role::Broker | Role::Operator => REQUEST_BYTES_MAX,
    };
    let reader = ControlFrameReader::within(reader, limit, memory);
    let link = ProvenConnection {
        reader,
        writer,
        level: node.identity.level.clone(),
    };
    match client.role {
        Role::Controller => controller(node, client.member, link).await,
        Role::Broker | Role::Operator => {
            let mut heard = None;
            let ended = requests(node, client.role, link, audit, &mut heard).await;
            if let Some(heard) = heard {
                deaths::look(node, heard, peer.ip()).await;
            }
            ended
        }
    }
}

/// `heard`: the broker whose heartbeats come here, if any do, and that has not said that it leaves.
async fn requests(
    node: &Arc<Node>,
    role: Role,
    mut link: ProvenConnection,
    mut audit: Option<OperatorAudit>,
    heard: &mut Option<RegisteredBroker>,
) -> Result<(), FrameError> {
    let handlers = Handlers(Arc::clone(node));
    loop {
        let frame = match timeout(IDLE_TIME_MAX, link.reader.next()).await {
            Ok(Err(FrameError::Closed)) | Err(_) => return Ok(()),
            Ok(frame) => frame?,
        };
        if frame.kind == KIND_INSPECTION {
            let answer = inspection::answer(node, frame.body(KIND_INSPECTION)?).await;
            let answer = answer.map_err(io::Error::other)?;
            let bytes = frame::encode(Level::INSPECTIONS, KIND_RESPONSE, frame.group, &answer);
            link.write(&bytes).await?;
            continue;
        }
        let is_relayed = frame.kind == KIND_RELAYED_REQUEST;
        match frame.body(if is_relayed { frame.kind } else { KIND_REQUEST })? {
            Request::WatchMetadata { from } => {
                return watch::stream(node, from, link).await;
            }
            request => {
                // A status has the whole image.
                let _place = match request {
                    Request::Status => Some(watch::image_place(node).await?),
                    _ => None,
                };
                if let Request::Heartbeat(beat) = &request {
                    let (id, epoch) = (beat.id, beat.epoch);
                    let leaves = beat.goodbye || beat.wants_shutdown;
                    *heard = (!leaves).then_some(RegisteredBroker { id, epoch });
                    // Controllers call each other in the role of an operator.
                    node.sessions()
                        .note_route(id, role != Role::Broker, node.now());
                }
                let changes = audit.is_some().then(|| audit::changes(&handlers, &request));
                let serving = async {
                    if is_relayed {
                        node.handlers.metrics.relayed_requests.inc();
                        let leader = match request.group() {
                            META_GROUP => node.meta.leader_address(),
                            _ => node.offsets.leader_address(),
                        };
                        node.relay.forward(request, leader).await
                    } else {
                        request.dispatch(&handlers).await
                    }
                };
                let response = match audit.as_mut().zip(changes) {
                    Some((audit, changes)) => audit.record(changes, serving).await,
                    None => serving.await,
                };
                // A refusal may be what tells a program that it is too old, so that one reads it.
                let level = match &response {
                    Response::Error(_) => Level::FIRST,
                    _ => link.level.get(),
                };
                let group = frame.group;
                let bytes = match is_listing(&response) {
                    true => {
                        let encoding = node.run_blocking(move || encode(level, group, &response));
                        encoding.await.map_err(io::Error::other)?
                    }
                    false => encode(level, group, &response),
                };
                link.write(&bytes).await?;
            }
        }
    }
}

/// Whether its size grows with the state, so that encoding it could delay Raft.
fn is_listing(response: &Response) -> bool {
    matches!(
        response,
        Response::Status(_)
            | Response::Offsets(_)
            | Response::StableOffsets(_)
            | Response::OffsetPage(_)
            | Response::ExportPage(_)
            | Response::StatePart(_)
            | Response::ChangedOffsets(_)
            | Response::Groups(_)
            | Response::GroupPage(_)
            | Response::Shares(_)
            | Response::Transactions(_)
            | Response::Reassignments(_)
            | Response::ReplicaHealth(_)
            | Response::StorageHealth(_)
            | Response::Recovery(_)
            | Response::Balancer(_)
            | Response::Mirrors(_)
            | Response::Security(_)
    )
}

fn encode(level: Level, group: u8, response: &Response) -> Vec<u8> {
    let bytes = frame::encode(level, KIND_RESPONSE, group, response);
    if bytes.len() <= FRAME_BYTES_MAX {
        return bytes;
    }
    let text = "the response is too large: request fewer items at a time".to_owned();
    let refusal = Response::Error(ControlError::InvalidRequest(text));
    frame::encode(Level::FIRST, KIND_RESPONSE, group, &refusal)
}

/// A connection from another controller, which is this member.
async fn controller(
    node: &Node,
    member: u64,
    mut link: ProvenConnection,
) -> Result<(), FrameError> {
    loop {
        let frame = match timeout(IDLE_TIME_MAX, link.reader.next()).await {
            Ok(Err(FrameError::Closed)) | Err(_) => return Ok(()),
            Ok(frame) => frame?,
        };
        let answered = match frame.group {
            META_GROUP => peer::answer(&node.meta, member, frame, link).await?,
            OFFSETS_GROUP => peer::answer(&node.offsets, member, frame, link).await?,
            _ => return Err(FrameError::Kind(frame.kind)),
        };
        match answered {
            Some(next) => link = next,
            None => return Ok(()),
        }
    }
}
