//! How a broker or an operator's command talks to the controllers.
//!
//! A call finds the leader of the right Raft group by itself and is tried again until its deadline, which is sound because
//! every request may be repeated. Each call in flight has a connection of its own, taken from a small pool, so a slow one
//! never delays a heartbeat.
//!
//! The times here and the callers' deadlines suit a nearby controller. They grow with the measured
//! response times.

mod pool;
mod reachability;

use self::pool::{Finished, Pool};
use self::reachability::Unreachable;
use crate::calls::Call;
use crate::codec::Format;
use crate::frame::{self, ControlFrameReader, FrameError};
use crate::handshake::{Party, Role};
use crate::ids::Position;
use crate::inspection::{Inspected, Inspection};
use crate::level::{ClusterLevel, Level};
use crate::message::{ControlError, Request, Response};
use crate::metadata_stream::MetadataStream;
use crate::secured;
use std::collections::HashMap;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// Calls that wait for an answer at a time; more wait for their turn.
const CALLS_IN_FLIGHT_MAX: usize = 64;
/// Controllers that one may tell of.
const LEARNT_MAX: usize = 16;
/// Longer than a controller takes to answer that it has no majority, so that this answer is not missed.
const ATTEMPT_TIME_MAX: Duration = Duration::from_millis(1_500);
/// For the TCP connection, and again for the handshake, which takes up to three round trips.
const CONNECT_TIME_MAX: Duration = Duration::from_millis(1_500);
/// A metadata stream tries each controller with this limit first, to get past a hung one.
const QUICK_CONNECT_TIME_MAX: Duration = Duration::from_millis(500);
/// A deadline grows by this many round trips: enough to connect, be redirected, connect again and
/// commit.
pub const CALL_ROUND_TRIPS: u32 = 8;
/// The pause before another controller is asked; a new leader takes some hundred milliseconds to be elected.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// A controller that has not answered for so long may be hung, so another one is asked beside it: two survivors have elected a
/// leader soon after, while the attempt itself would go on for much longer.
const SILENCE_MAX: Duration = Duration::from_millis(250);
/// For so long the others are preferred to a controller that was silent.
const SUSPICION: Duration = Duration::from_secs(5);
/// A metadata stream is silent for at most this when all is well.
pub const KEEP_ALIVE: Duration = Duration::from_millis(250);
pub(crate) const STREAM_SILENCE_MAX: Duration = Duration::from_millis(1_000);

const _: () = assert!(
    KEEP_ALIVE.as_millis() * 3 <= STREAM_SILENCE_MAX.as_millis(),
    "one late keep-alive does not end a stream"
);

#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The request may or may not have taken effect.
    #[error("no controller responded in time: {0}")]
    Unavailable(String),
    #[error(transparent)]
    Refused(#[from] ControlError),
    #[error("the request of {0} bytes exceeds the controller's size limit")]
    TooLarge(usize),
    /// Only from a metadata stream: watch again from the last index seen.
    #[error("the metadata stream ended: {0}")]
    StreamEnded(String),
}

pub struct ControlClient {
    /// Those that it was given at the start.
    given: Vec<String>,
    party: Party,
    role: Role,
    level: ClusterLevel,
    state: Mutex<State>,
    in_flight: Semaphore,
    unreachable: Unreachable,
    pool: Pool,
    /// The cluster of the first controller that named one. Controllers of any other are refused.
    cluster_id: Arc<OnceLock<String>>,
}

#[derive(Default)]
struct State {
    /// Those that are asked: the ones learnt, then the ones given.
    addresses: Vec<String>,
    /// By Raft group: who answered last, or was named as the leader.
    leaders: HashMap<u8, String>,
    /// Which address is tried next when no leader is known.
    next_address: usize,
    /// Who did not answer, and until when others are preferred.
    suspects: HashMap<String, Instant>,
}

pub(crate) type Connection = ControlFrameReader<secured::Stream>;

impl ControlClient {
    /// `addresses`: each controller's `host:port`. At least one.
    pub fn new(addresses: Vec<String>, party: Party, role: Role) -> Self {
        assert!(!addresses.is_empty(), "a client needs an address to call");
        let state = State {
            addresses: addresses.clone(),
            ..State::default()
        };
        ControlClient {
            given: addresses,
            party,
            role,
            level: ClusterLevel::default(),
            state: Mutex::new(state),
            in_flight: Semaphore::new(CALLS_IN_FLIGHT_MAX),
            unreachable: Unreachable::default(),
            pool: Pool::default(),
            cluster_id: Arc::default(),
        }
    }

    /// From now on these controllers are asked too. What was learnt before is forgotten, what was given at the start is not.
    pub fn learn(&self, addresses: impl IntoIterator<Item = String>) {
        let mut all: Vec<String> = addresses.into_iter().take(LEARNT_MAX).collect();
        let given = self.given.iter().filter(|given| !all.contains(given));
        let given: Vec<String> = given.cloned().collect();
        all.extend(given);
        self.state().addresses = all;
    }

    /// Speaks at the cluster's level, which somebody else keeps track of.
    pub fn at(mut self, level: ClusterLevel) -> Self {
        self.level = level;
        self
    }

    fn encode(&self, request: &Request) -> Vec<u8> {
        frame::encode(
            self.level.get(),
            frame::KIND_REQUEST,
            request.group(),
            request,
        )
    }

    /// Sends the call to the leader of its Raft group. An error response comes back as [`ClientError::Refused`].
    pub async fn call<C: Call>(
        &self,
        call: C,
        deadline: Duration,
    ) -> Result<C::Reply, ClientError> {
        let (request, decoder) = call.prepare();
        Ok(decoder.decode(self.send_to_leader(request, deadline).await?)?)
    }

    async fn send_to_leader(
        &self,
        request: Request,
        deadline: Duration,
    ) -> Result<Response, ClientError> {
        let group = request.group();
        let bytes = self.encode(&request);
        if bytes.len() > frame::REQUEST_BYTES_MAX {
            return Err(ClientError::TooLarge(bytes.len()));
        }
        let began = Instant::now();
        let nearby_deadline = began + deadline;
        let mut why = "all connections to the controllers are busy".to_owned();
        let mut previous = None;
        let Ok(permit) = timeout_at(nearby_deadline, self.in_flight.acquire()).await else {
            return Err(ClientError::Unavailable(why));
        };
        let _permit = permit.expect("the semaphore is never closed");
        let mut deadline = nearby_deadline;
        while Instant::now() < deadline {
            let address = self.leader_or_next(group, previous.as_deref());
            let round_trip = self.pool.round_trip(&address);
            deadline = deadline.max(nearby_deadline + round_trip * CALL_ROUND_TRIPS);
            let is_late = began.elapsed() > SILENCE_MAX;
            let attempt_time = ATTEMPT_TIME_MAX + 4 * self.pool.latency(&address).high();
            let until = deadline.min(Instant::now() + attempt_time);
            let attempt = timeout_at(until, self.ask_around(&address, &request, &bytes)).await;
            // Whoever of them answered.
            let (address, attempt) = match attempt {
                Ok((answered, outcome)) => (answered, Ok(outcome)),
                Err(elapsed) => (address, Err(elapsed)),
            };
            let first = previous.replace(address.clone()).is_none();
            match attempt {
                Ok(Ok(_)) => self.unreachable.remove(&address),
                // It had only the rest of the call's time, so the next call starts with it.
                Err(_) if until == deadline && is_late => break,
                Ok(Err(_)) | Err(_) => self.note_unreachable(&address),
            }
            let pause = match attempt {
                Ok(Ok(Response::Error(ControlError::NotLeader { leader }))) => {
                    why = format!("{address} is not the leader");
                    let hint = leader.filter(|leader| *leader != address);
                    if hint
                        .as_ref()
                        .is_some_and(|it| self.unreachable.contains(it))
                    {
                        self.learn_leader(group, Some(address));
                        RETRY_PAUSE
                    } else {
                        let pause = if hint.is_some() {
                            RETRY_PAUSE / 10
                        } else {
                            RETRY_PAUSE
                        };
                        self.learn_leader(group, hint);
                        pause
                    }
                }
                Ok(Ok(Response::Error(ControlError::Unavailable))) => {
                    why = format!("{address} cannot reach a majority of controllers");
                    self.learn_leader(group, None);
                    RETRY_PAUSE
                }
                Ok(Ok(Response::Error(error))) => return Err(error.into()),
                Ok(Ok(response)) => {
                    self.learn_leader(group, Some(address));
                    return Ok(response);
                }
                Ok(Err(error)) => {
                    why = format!("{address}: {error}");
                    self.learn_leader(group, None);
                    RETRY_PAUSE
                }
                Err(_) => {
                    // What the last whole attempt came to says more than that the next was cut short.
                    if until < deadline || first {
                        why = format!("request to {address} timed out");
                    }
                    self.learn_leader(group, None);
                    RETRY_PAUSE
                }
            };
            sleep(pause).await;
        }
        Err(ClientError::Unavailable(why))
    }

    /// Sends the call to this controller, whether it leads or not.
    pub async fn call_one<C: Call>(
        &self,
        address: &str,
        call: C,
        deadline: Duration,
    ) -> Result<C::Reply, ClientError> {
        let (request, decoder) = call.prepare();
        let bytes = self.encode(&request);
        Ok(decoder.decode(self.ask_one(address, &bytes, deadline).await?)?)
    }

    /// The round trip to the group's leader, or zero if either is unknown.
    pub fn leader_round_trip(&self, group: u8) -> Duration {
        let leader = self.state().leaders.get(&group).cloned();
        leader.map_or(Duration::ZERO, |leader| self.pool.round_trip(&leader))
    }

    pub fn credentials(&self) -> &secured::Credentials {
        &self.party.credentials
    }

    /// A controller from before feature level 11 closes the connection.
    pub async fn inspect(
        &self,
        address: &str,
        inspection: Inspection,
        deadline: Duration,
    ) -> Result<Inspected, ClientError> {
        let kind = frame::KIND_INSPECTION;
        let bytes = frame::encode(Level::INSPECTIONS, kind, frame::META_GROUP, &inspection);
        self.ask_one(address, &bytes, deadline).await
    }

    async fn ask_one<R: Format + Send + 'static>(
        &self,
        address: &str,
        request: &[u8],
        deadline: Duration,
    ) -> Result<R, ClientError> {
        let mut attempt = pin!(self.attempt(address, request));
        let mut outcome = timeout(deadline, &mut attempt).await;
        if outcome.is_err() {
            // A lost packet may have delayed the first measurement of this controller.
            let addresses = self.addresses();
            let others = addresses.iter().map(|other| self.pool.round_trip(other));
            let round_trip = others.fold(self.pool.round_trip(address), Duration::max);
            outcome = timeout(round_trip * CALL_ROUND_TRIPS, attempt).await;
        }
        match outcome {
            Ok(Ok(response)) => Ok(response),
            Ok(Err(error)) => Err(ClientError::Unavailable(format!("{address}: {error}"))),
            Err(_) => Err(ClientError::Unavailable(format!(
                "request to {address} timed out"
            ))),
        }
    }

    /// The metadata after `from`; index 0 asks for a snapshot first. Each call starts with another controller, so watching
    /// again after an error leaves a bad one behind. A controller that lost touch with the others goes on streaming what it
    /// has: a follower that stays behind the `metadata_index` of its heartbeats' answers should watch again.
    pub async fn watch(&self, from: Position) -> Result<MetadataStream, ClientError> {
        let request = Request::WatchMetadata { from };
        let bytes = self.encode(&request);
        let mut why = String::new();
        let count = self.addresses().len();
        let rounds = [QUICK_CONNECT_TIME_MAX, CONNECT_TIME_MAX].into_iter();
        for connect_time in rounds.flat_map(|time| std::iter::repeat_n(time, count)) {
            let address = self.next_address(None);
            match self.open_stream(&address, &bytes, connect_time).await {
                Ok(stream) => return Ok(stream),
                Err(error) => {
                    self.suspect(&address);
                    why = format!("{address}: {error}");
                }
            }
        }
        Err(ClientError::Unavailable(why))
    }

    /// Asks a controller and, once it has been silent for too long, the others beside it, one after the other: a request may be
    /// repeated, so the first answer counts that says more than to ask the silent one.
    async fn ask_around(
        &self,
        address: &str,
        request: &Request,
        bytes: &[u8],
    ) -> (String, Result<Response, FrameError>) {
        let mut first = pin!(self.attempt_or_relay(address, request, bytes));
        let patience = match self.is_suspect(address) {
            true => Duration::ZERO,
            false => self.patience(address),
        };
        if let Ok(outcome) = timeout(patience, &mut first).await {
            self.trust(address);
            return (address.to_owned(), outcome);
        }
        self.suspect(address);
        // Other requests may just be slow, and wait for the attempt to time out.
        if matches!(request, Request::Heartbeat(_)) && !patience.is_zero() {
            self.note_unreachable(address);
        }
        loop {
            let others = self.addresses();
            for other in others.iter().filter(|other| *other != address) {
                let beside = timeout(self.patience(other), self.attempt(other, bytes));
                let outcome = tokio::select! {
                    outcome = &mut first => {
                        self.trust(address);
                        return (address.to_owned(), outcome);
                    }
                    outcome = beside => outcome,
                };
                match outcome {
                    Ok(Ok(Response::Error(ControlError::NotLeader { leader }))) => {
                        let is_better = |leader: &String| match self.unreachable.contains(leader) {
                            // `other` can relay, unless `address` is doing so.
                            true => self.unreachable.contains(address),
                            false => leader != address,
                        };
                        if leader.as_ref().is_some_and(is_better) {
                            let elsewhere = Response::Error(ControlError::NotLeader { leader });
                            return (other.clone(), Ok(elsewhere));
                        }
                    }
                    Ok(Ok(Response::Error(ControlError::Unavailable)) | Err(_)) => {}
                    Ok(Ok(response)) => return (other.clone(), Ok(response)),
                    Err(_) => self.suspect(other),
                }
            }
            tokio::select! {
                outcome = &mut first => {
                    self.trust(address);
                    return (address.to_owned(), outcome);
                }
                () = sleep(RETRY_PAUSE) => {}
            }
        }
    }

    /// How long the controller may be silent before another one is asked.
    fn patience(&self, address: &str) -> Duration {
        // Refusals during an outage are slow too, and must not delay the next failover much.
        let response_time = self.pool.latency(address).high().min(2 * SILENCE_MAX);
        SILENCE_MAX + self.pool.round_trip(address) + response_time
    }

    /// Only brokers use relays, so a request is relayed once at most.
    fn note_unreachable(&self, address: &str) {
        if self.role == Role::Broker {
            self.unreachable.insert(address);
        }
    }

    async fn attempt_or_relay(
        &self,
        address: &str,
        request: &Request,
        bytes: &[u8],
    ) -> Result<Response, FrameError> {
        let response = self.attempt(address, bytes).await?;
        let Response::Error(ControlError::NotLeader {
            leader: Some(leader),
        }) = &response
        else {
            return Ok(response);
        };
        if leader == address || !self.unreachable.contains(leader) {
            return Ok(response);
        }
        self.unreachable.probe(leader, &self.party);
        let kind = frame::KIND_RELAYED_REQUEST;
        let relayed = frame::encode(self.level.get(), kind, request.group(), request);
        Ok(self.attempt(address, &relayed).await.unwrap_or(response))
    }

    async fn attempt<R: Format + Send + 'static>(
        &self,
        address: &str,
        request: &[u8],
    ) -> Result<R, FrameError> {
        if let Some(connection) = self.pool.take(address) {
            // The controller may have been restarted since: then a new connection is worth trying.
            if let Ok(response) = self.exchange(address, connection, request).await {
                return Ok(response);
            }
            self.pool.clear(address);
        }
        let connection = self.connect(address, CONNECT_TIME_MAX).await?;
        self.exchange(address, connection, request).await
    }

    async fn exchange<R: Format + Send + 'static>(
        &self,
        address: &str,
        mut connection: Connection,
        request: &[u8],
    ) -> Result<R, FrameError> {
        let sent = Instant::now();
        frame::send(connection.get_mut(), request).await?;
        let latency = self.pool.latency(address);
        let receiving = async move {
            let frame = connection.next().await?;
            latency.record(sent.elapsed());
            let value: R = frame.body(frame::KIND_RESPONSE)?;
            Ok(Finished { connection, value })
        };
        let finished = self.pool.finish(address, receiving).await?;
        self.pool.put(address, finished.connection);
        Ok(finished.value)
    }

    async fn open_stream(
        &self,
        address: &str,
        request: &[u8],
        connect_time: Duration,
    ) -> Result<MetadataStream, FrameError> {
        let mut connection = self.connect(address, connect_time).await?;
        frame::send(connection.get_mut(), request).await?;
        let silence = STREAM_SILENCE_MAX + self.pool.round_trip(address);
        let first = connection.next_unless_stalled(silence).await?;
        Ok(MetadataStream::new(connection, first))
    }

    async fn connect(&self, address: &str, time: Duration) -> Result<Connection, FrameError> {
        let mut party = self.party.clone();
        let cluster_id = self.cluster_id.clone();
        if let Some(known) = cluster_id.get() {
            party.cluster_id.clone_from(known);
        }
        let role = self.role;
        let target = address.to_owned();
        let latency = self.pool.latency(address);
        let connecting = async move {
            let (stream, server) =
                secured::connect_measured(&target, &party, role, 0, time, &latency).await?;
            if party.cluster_id.is_empty()
                && !server.cluster_id.is_empty()
                && *cluster_id.get_or_init(|| server.cluster_id.clone()) != server.cluster_id
            {
                let error = std::io::Error::other("the controller belongs to another cluster");
                return Err(error.into());
            }
            Ok(Finished {
                connection: ControlFrameReader::new(stream, frame::FRAME_BYTES_MAX),
                value: (),
            })
        };
        Ok(self.pool.finish(address, connecting).await?.connection)
    }

    fn leader_or_next(&self, group: u8, previous: Option<&str>) -> String {
        let leader = self.state().leaders.get(&group).cloned();
        leader.unwrap_or_else(|| self.next_address(previous))
    }

    /// The next call for the group goes there first.
    pub fn learn_leader(&self, group: u8, leader: Option<String>) {
        let mut state = self.state();
        match leader {
            Some(leader) => state.leaders.insert(group, leader),
            None => state.leaders.remove(&group),
        };
    }

    /// In turn. It skips `previous`, which has just failed, and recently silent ones, if it can.
    fn next_address(&self, previous: Option<&str>) -> String {
        let mut state = self.state();
        let (count, now) = (state.addresses.len(), Instant::now());
        let start = state.next_address;
        let mut turns = (start..start + count).map(|turn| turn % count);
        let suspected = |position: &usize| {
            let address = state.addresses[*position].as_str();
            let until = state.suspects.get(address);
            previous == Some(address) || until.is_some_and(|until| now < *until)
        };
        let position = turns.find(|position| !suspected(position));
        let position = position.unwrap_or(start % count);
        state.next_address = position + 1;
        state.addresses[position].clone()
    }

    fn addresses(&self) -> Vec<String> {
        self.state().addresses.clone()
    }

    fn is_suspect(&self, address: &str) -> bool {
        let until = self.state().suspects.get(address).copied();
        until.is_some_and(|until| Instant::now() < until)
    }

    fn suspect(&self, address: &str) {
        let until = Instant::now() + SUSPICION;
        self.state().suspects.insert(address.to_owned(), until);
    }

    fn trust(&self, address: &str) {
        self.state().suspects.remove(address);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Every change leaves the state whole, so one that a panic interrupted elsewhere is still good.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
