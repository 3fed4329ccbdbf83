//! Produce: checks each batch where it lies (`batch_checks.rs`), appends it, and answers once it is as safe as the client asked.
//!
//! [`begin`] runs in the connection's reader and appends; [`PendingProduce::settle`] runs in its writer and waits. Batches for
//! the partitions of another shard are checked here and go there together, by pointer (`produce/remote.rs`).

mod messages;
mod remote;
mod traffic;
mod walk;

pub(crate) use traffic::Traffic;
pub(crate) use walk::Walk;

use self::messages::error_message;
use self::remote::{Receipt, RemoteAppends};
use super::leader_hints::LeaderHints;
use crate::connection::frame::Frame;
use crate::connection::frame_memory::SharedRecords;
use crate::io::{Charge, Gather, Instant, Io};
use crate::limits::*;
use crate::partition::Partition;
use crate::partition::append::{AppendState, ProduceOutcome, Refused, append};
use crate::partition::batch_checks::{self, Unsettled};
use crate::partition::foreign_appends::ForeignBatch;
use crate::partition::interruption::EarlyBatches;
use crate::partition::partitions::Partitions;
use crate::partition::recompression::{self, Recompressed, Recompression};
use crate::partition::routes::{PartitionKey, Place, ShardId, TopicRoute};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::memory::element_bytes;
use crate::request::respond::{self, AnswerTo};
use crate::shard::Shard;
use crate::task::pace;
use control_api::ids::TopicId;
use control_api::topic_config::is_reserved_topic;
use smallvec::SmallVec;
use std::cell::RefCell;
use std::rc::Rc;
use wire::messages::produce::*;
use wire::{ApiKey, Array, Batch, BatchHeader, EncodeError, ErrorCode, RecordTimes, Records, Uuid};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 3..=13;

/// And those that clients are told: librdkafka turns compression off unless the range starts at 0, so Kafka 4 names 0 there and still
/// refuses 0 to 2 (KAFKA-18659).
pub(crate) const VERSIONS_TOLD: Versions = 0..=*VERSIONS.end();

/// From this version on an answer names the leader of a partition that is not here (KIP-951).
const LEADER_HINT_VERSION: i16 = 10;

/// A produce request whose batches are appended, or about to be, and not yet all as safe as asked.
pub struct PendingProduce<I: Io> {
    to: AnswerTo,
    /// The end of the request's `timeout_ms`. Only who waits for what the system lacks is told of it.
    deadline: Instant,
    topics: Vec<PendingTopic<I>>,
    partitions: Vec<PendingPartition<I>>,
    remote: RemoteAppends,
    /// Boxed, because it is rare.
    prepared: Option<Box<Prepared>>,
    /// For its own memory, if it is of some size.
    charge: Option<Charge>,
}

/// What was found out about the next partition's batch before it had to wait.
#[derive(Default)]
struct Prepared {
    /// So that its records are looked at once.
    times: Option<Result<RecordTimes, ErrorCode>>,
    /// The batch as its topic wants it compressed.
    recompressed: Option<Result<Recompressed, ErrorCode>>,
}

/// Why a request cannot be begun to its end now. The socket is not read meanwhile.
pub(crate) enum Blocked<I: Io> {
    /// It has had its turn.
    Turn,
    /// No tail buffer is free for a batch of that many bytes.
    Tail(Rc<Partition<I>>, usize),
    /// The other shard or this one has too many calls open.
    Calls(ShardId),
    /// So many bytes would have to leave the receive buffers to wait on another shard.
    FrameMemory(usize),
    /// The compressed records of the batch with this header take long to look at.
    Inspection(Box<(BatchHeader, SharedRecords)>),
    /// The topic wants the batch compressed otherwise.
    Recompression(Box<Recompression>),
}

impl<I: Io> Blocked<I> {
    /// Waits until trying again may help.
    pub(crate) async fn passed(self, shard: &Shard<I>, pending: &mut PendingProduce<I>) {
        match self {
            Blocked::Turn => pace::give_way().await,
            Blocked::Tail(partition, bytes) => partition.room(bytes).await,
            Blocked::Calls(other) => shard.peers.wait_to_append_on(other).await,
            Blocked::FrameMemory(bytes) => {
                shard.frame_memory.wait_to_hop(&shard.io, bytes).await;
                pace::give_way().await;
            }
            Blocked::Inspection(batch) => {
                let (header, records) = &*batch;
                let inspector = &shard.partitions.inspector;
                let times = inspector.at_length(header, records.slices()).await;
                pending.prepared().times = Some(times);
            }
            Blocked::Recompression(batch) => {
                let recompressed = batch.run(&shard.io, &shard.frame_memory).await;
                pending.prepared().recompressed = Some(recompressed);
            }
        }
    }
}

/// Answered requests, whose memory the next ones take over.
#[expect(
    clippy::vec_box,
    reason = "requests wait boxed, and their memory is what is kept"
)]
pub(crate) struct Answered<I: Io>(RefCell<Vec<Box<PendingProduce<I>>>>);

impl<I: Io> Default for Answered<I> {
    fn default() -> Self {
        Answered(RefCell::default())
    }
}

impl<I: Io> Answered<I> {
    /// A request that is to begin.
    #[inline]
    pub(crate) fn take(&self, context: &RequestContext<'_>) -> Box<PendingProduce<I>> {
        let Some(mut pending) = self.0.borrow_mut().pop() else {
            return Box::new(PendingProduce::new(context));
        };
        (pending.to, pending.deadline) = (context.to, context.deadline);
        pending
    }

    /// Lets go of what the request named.
    pub(crate) fn keep(&self, mut pending: Box<PendingProduce<I>>) {
        pending.topics.clear();
        pending.partitions.clear();
        pending.remote.clear();
        (pending.prepared, pending.charge) = (None, None);
        let mut kept = self.0.borrow_mut();
        let capacity = pending.topics.capacity().max(pending.partitions.capacity());
        if capacity <= PRODUCE_PARTITIONS_KEPT_MAX && kept.len() < PRODUCES_KEPT_MAX {
            kept.push(pending);
        }
    }
}

struct PendingTopic<I: Io> {
    name: TopicName<I>,
    /// How many of the request's partitions are this topic's.
    partitions: usize,
}

enum TopicName<I: Io> {
    Known(Rc<TopicRoute<I>>),
    /// Boxed, because it is rare.
    Unknown(Box<(String, Uuid)>),
}

struct PendingPartition<I: Io> {
    index: i32,
    /// The topic is compacted, and a record of the batch has no key.
    lacks_key: bool,
    state: PendingState<I>,
}

enum PendingState<I: Io> {
    Here(AppendState<I>),
    OnOtherShard(Receipt),
}

/// Appends the batches of a request that `walk` has not passed to the end of `pending`'s. After [`Blocked`], it goes on behind those.
#[inline]
pub(crate) fn begin<'a, I: Io>(
    shard: &Rc<Shard<I>>,
    frame: &Frame,
    request: &ProduceRequest<'a>,
    walk: &mut Walk<'a>,
    now: Instant,
    traffic: &Traffic,
    pending: &mut PendingProduce<I>,
) -> Result<(), Blocked<I>> {
    let (peers, acks, deadline) = (&shard.peers, request.acks, pending.deadline);
    let send = |remote: &mut RemoteAppends| remote.send(peers, acks, deadline);
    send(&mut pending.remote).map_err(Blocked::Calls)?;
    let begun = begin_batches(shard, frame, acks, walk, now, traffic, pending);
    send(&mut pending.remote).map_err(Blocked::Calls)?;
    begun
}

#[inline]
fn begin_batches<I: Io>(
    shard: &Rc<Shard<I>>,
    frame: &Frame,
    acks: i16,
    walk: &mut Walk<'_>,
    now: Instant,
    traffic: &Traffic,
    pending: &mut PendingProduce<I>,
) -> Result<(), Blocked<I>> {
    let version = pending.to.version;
    let may_append = shard.partitions.lease.holds(now);
    let mut turn = Turn::default();
    let mut prepared = pending
        .prepared
        .take()
        .map_or_else(Prepared::default, |it| *it);
    let mut route =
        (walk.topic.as_ref()).map(|topic| find_topic(&shard.partitions, version, topic));
    loop {
        if let Some(route) = &route {
            for partition in walk.partitions.by_ref() {
                turn.take(partition.records.as_ref().map_or(0, Records::len))?;
                let state = match route {
                    _ if !may_append => PendingState::refused(ErrorCode::NotLeaderOrFollower),
                    Err(error) => {
                        pending.note_early(&shard.partitions.early, partition.index, now);
                        PendingState::refused(*error)
                    }
                    Ok(route) => {
                        let begun = Begun {
                            version,
                            acks,
                            traffic,
                            remote: &mut pending.remote,
                            prepared: &mut prepared,
                        };
                        match begin_partition(shard, frame, route, &partition, begun) {
                            Ok(state) => {
                                route.metrics.produces.count();
                                state
                            }
                            Err(blocked) => {
                                pending.prepared = Some(Box::new(prepared));
                                return Err(blocked);
                            }
                        }
                    }
                };
                let lacks_key = matches!(route, Ok(it) if it.config.compaction.is_some())
                    && matches!(prepared.times, Some(Ok(it)) if it.has_null_key());
                prepared = Prepared::default();
                pending.add(PendingPartition {
                    index: partition.index,
                    lacks_key,
                    state,
                });
            }
        }
        let Some(topic) = walk.topics.next() else {
            return Ok(());
        };
        turn.take(topic.name.len())?;
        let found = find_topic(&shard.partitions, version, &topic);
        pending.topics.push(PendingTopic::new(&topic, &found));
        walk.partitions = topic.partition_data.into_iter();
        route = Some(found);
    }
}

/// What a request has taken of its shard's time, in bytes that it had looked at.
#[derive(Default)]
struct Turn {
    bytes: usize,
}

impl Turn {
    fn take<I: Io>(&mut self, bytes: usize) -> Result<(), Blocked<I>> {
        if self.bytes >= PRODUCE_BYTES_PER_TURN_MAX {
            return Err(Blocked::Turn);
        }
        self.bytes += PRODUCE_BATCH_BYTES_MIN + bytes;
        Ok(())
    }
}

/// What is wrong with a batch whose producer asks for acknowledgements that there are none of: the batch comes first, as in Kafka.
fn refusal_for_acks(records: &Records<'_>) -> ErrorCode {
    match Batch::first(records) {
        Ok(batch) if batch.bytes.len() == records.len() => ErrorCode::InvalidRequiredAcks,
        Ok(_) => ErrorCode::InvalidRecord,
        Err(error) => error.code(),
    }
}

fn find_topic<I: Io>(
    partitions: &Partitions<I>,
    version: i16,
    topic: &TopicProduceData<'_>,
) -> Result<Rc<TopicRoute<I>>, ErrorCode> {
    if version >= 13 {
        return partitions
            .topic_with_id(TopicId(topic.topic_id.0))
            .ok_or(ErrorCode::UnknownTopicId);
    }
    partitions
        .topic_named(topic.name)
        .ok_or(ErrorCode::UnknownTopicOrPartition)
}

/// What a partition's part of a request takes from the whole.
struct Begun<'a> {
    version: i16,
    acks: i16,
    traffic: &'a Traffic,
    remote: &'a mut RemoteAppends,
    prepared: &'a mut Prepared,
}

fn begin_partition<I: Io>(
    shard: &Rc<Shard<I>>,
    frame: &Frame,
    route: &Rc<TopicRoute<I>>,
    data: &PartitionProduceData<'_>,
    begun: Begun<'_>,
) -> Result<PendingState<I>, Blocked<I>> {
    let refused = |error| Ok(PendingState::refused(error));
    let Begun {
        version,
        acks,
        traffic,
        remote,
        prepared,
    } = begun;
    // Earlier releases let clients create these topics. They stay readable.
    if is_reserved_topic(route.name()) {
        return refused(ErrorCode::InvalidTopicException);
    }
    let place = match route.leader(data.index) {
        Ok(place) => place,
        Err(error) => {
            let early = &shard.partitions.early;
            early.refused(route.id, data.index, shard.io.now());
            return refused(error);
        }
    };
    let Some(records) = data.records else {
        return refused(ErrorCode::InvalidRecord);
    };
    if version < ZSTD_VERSION_MIN && is_zstd(&records) {
        return refused(ErrorCode::UnsupportedCompressionType);
    }
    if !(-1..=1).contains(&acks) {
        return refused(refusal_for_acks(&records));
    }
    if acks == -1 && !route.has_enough_in_sync(data.index) {
        return refused(ErrorCode::NotEnoughReplicas);
    }
    let now_ms = shard.io.wall_clock_ms();
    let mut batch = match Batch::first(&records) {
        Ok(batch) => batch,
        Err(error) => return refused(error.code()),
    };
    let checked = batch_checks::check(
        &shard.partitions.inspector,
        &route.config,
        now_ms,
        &records,
        &mut batch,
        &mut prepared.times,
    );
    let verdict = match checked {
        Ok(verdict) => verdict,
        Err(Unsettled::Refused(error)) => return refused(error),
        Err(Unsettled::TakesLong) => {
            return Err(inspection(shard, frame, &batch));
        }
    };
    let codec = recompression::wanted(route.config.compression, batch.header.attributes);
    let anew = match (
        codec.filter(|_| verdict.refusal.is_none()),
        &prepared.recompressed,
    ) {
        (None, _) => None,
        (Some(_), Some(Ok(anew))) => Some(anew),
        (Some(_), Some(Err(error))) => return refused(*error),
        (Some(codec), None) => {
            let Some(records) = frame.share(&shard.frame_memory, batch.records.pieces()) else {
                return Err(Blocked::FrameMemory(records.len()));
            };
            return Err(Blocked::Recompression(Box::new(Recompression {
                header: batch.header,
                records,
                codec,
                bytes_max: route.config.max_message_bytes as usize,
            })));
        }
    };
    if let Some(anew) = anew {
        batch = match Batch::first(&Records::from_slice(&anew.batch)) {
            Ok(batch) => batch,
            Err(error) => return refused(error.code()),
        };
        batch.max_timestamp = verdict.max_timestamp;
    }
    match place {
        Place::Here(partition) => {
            match append(route, &partition, &batch, verdict, &shard.partitions) {
                Ok(appended) => {
                    traffic.add(shard.id, records.len());
                    let state = AppendState::of(partition, appended, acks);
                    Ok(PendingState::Here(state))
                }
                Err(Refused::Busy) => Err(Blocked::Tail(partition, records.len())),
                Err(Refused::Code(error)) => refused(error),
            }
        }
        Place::There(other) => {
            if !remote.is_gathering(other) && !shard.peers.may_append_on(other) {
                return Err(Blocked::Calls(other));
            }
            let shared = match anew {
                Some(anew) => Some(anew.share()),
                None => frame.share(&shard.frame_memory, records.pieces()),
            };
            let Some(records) = shared else {
                return Err(Blocked::FrameMemory(records.len()));
            };
            traffic.add(other, records.bytes());
            let key = PartitionKey {
                topic: route.id,
                partition: data.index,
            };
            let batch = ForeignBatch {
                key,
                records,
                verdict,
            };
            Ok(PendingState::OnOtherShard(remote.add(other, batch)))
        }
    }
}

/// Leaves a batch whose records take long to look at for later.
fn inspection<I: Io>(shard: &Shard<I>, frame: &Frame, batch: &Batch<'_>) -> Blocked<I> {
    match frame.share(&shard.frame_memory, batch.records.pieces()) {
        Some(records) => Blocked::Inspection(Box::new((batch.header, records))),
        None => Blocked::FrameMemory(batch.bytes.len()),
    }
}

/// Produce carries zstd from this version on (KIP-110), so that a consumer which cannot read it is not given it.
const ZSTD_VERSION_MIN: i16 = 7;

fn is_zstd(records: &Records<'_>) -> bool {
    Batch::first(records)
        .is_ok_and(|batch| batch.header.attributes.compression() == Ok(wire::Compression::Zstd))
}

impl<I: Io> PendingTopic<I> {
    fn new(topic: &TopicProduceData<'_>, route: &Result<Rc<TopicRoute<I>>, ErrorCode>) -> Self {
        let name = match route {
            Ok(route) => TopicName::Known(route.clone()),
            Err(_) => TopicName::Unknown(Box::new((topic.name.to_owned(), topic.topic_id))),
        };
        PendingTopic {
            name,
            partitions: 0,
        }
    }
}

impl<I: Io> PendingProduce<I> {
    fn new(context: &RequestContext<'_>) -> Self {
        PendingProduce {
            to: context.to,
            deadline: context.deadline,
            topics: Vec::new(),
            partitions: Vec::new(),
            remote: RemoteAppends::default(),
            prepared: None,
            charge: None,
        }
    }

    fn prepared(&mut self) -> &mut Prepared {
        self.prepared.get_or_insert_default()
    }

    /// The last topic may be known in a moment.
    fn note_early(&self, early: &EarlyBatches, partition: i32, now: Instant) {
        if let Some(TopicName::Unknown(unknown)) = self.topics.last().map(|topic| &topic.name) {
            match &**unknown {
                (name, Uuid::ZERO) => early.refused(&**name, partition, now),
                (_, id) => early.refused(TopicId(id.0), partition, now),
            }
        }
    }

    /// Another partition of the last topic.
    fn add(&mut self, partition: PendingPartition<I>) {
        self.partitions.push(partition);
        if let Some(topic) = self.topics.last_mut() {
            topic.partitions += 1;
        }
    }

    /// What it and its answer may come to.
    pub(crate) fn bytes(&self) -> usize {
        let named = |topic: &PendingTopic<I>| match &topic.name {
            TopicName::Known(_) => 0,
            TopicName::Unknown(unknown) => 2 * unknown.0.len(),
        };
        let names: usize = self.topics.iter().map(named).sum();
        names + (self.topics.len() + self.partitions.len()) * element_bytes(ApiKey::Produce)
    }

    /// Keeps the charge for [`PendingProduce::bytes`] until the answer is sent.
    pub(crate) fn keep(&mut self, charge: Option<Charge>) {
        self.charge = charge;
    }

    /// Whether a request that was begun to its end is answered; `acks=0` wants no answer.
    pub(crate) fn is_answered(&self, acks: i16) -> Result<bool, RequestError> {
        if acks != 0 {
            return Ok(true);
        }
        let failed = |partition: &PendingPartition<I>| matches!(&partition.state, PendingState::Here(AppendState::Done(outcome)) if outcome.error != ErrorCode::None);
        if self.partitions.iter().any(failed) {
            self.count_failures(self.partitions.iter().map(|it| match &it.state {
                PendingState::Here(AppendState::Done(outcome)) => outcome.error as i16,
                PendingState::Here(_) | PendingState::OnOtherShard(_) => 0,
            }));
            return Err(RequestError::UnacknowledgedFailed);
        }
        Ok(false)
    }

    /// Whether every batch has its outcome.
    pub(crate) fn is_ready(&self) -> bool {
        let mut partitions = self.partitions.iter();
        self.remote.is_ready() && partitions.all(|partition| partition.state.is_ready())
    }

    /// Whether some of its batches are another shard's.
    pub(crate) fn hops(&self) -> bool {
        !self.remote.is_empty()
    }

    /// Waits until [`PendingProduce::is_ready`].
    pub(crate) async fn settle(&mut self) {
        for partition in &mut self.partitions {
            partition.state.settle(self.deadline).await;
        }
        self.remote.settle().await;
    }

    /// Appends the answer to `message`, once ready. A process that may no longer acknowledge says that it does not lead.
    pub(crate) fn finish(
        &mut self,
        shard: &Shard<I>,
        message: &mut Gather,
        may_acknowledge: bool,
    ) -> Result<(), EncodeError> {
        let mut outcomes: SmallVec<[PartitionProduceResponse<'static>; 1]> = self
            .partitions
            .iter()
            .map(|partition| {
                let outcome = match &partition.state {
                    PendingState::Here(state) => state.outcome(),
                    PendingState::OnOtherShard(receipt) => self.remote.outcome(*receipt),
                };
                partition_response(partition, outcome.unless_superseded(may_acknowledge))
            })
            .collect();
        let mut elsewhere = false;
        if outcomes.iter().any(|it| it.error_code != 0) {
            self.count_failures(outcomes.iter().map(|it| it.error_code));
            elsewhere = self.to.version >= LEADER_HINT_VERSION && outcomes.iter().any(is_elsewhere);
        }
        let image = elsewhere.then(|| shard.image());
        let node_endpoints = image.as_deref().map_or_else(Vec::new, |image| {
            self.name_leaders(LeaderHints::new(image, shard.broker), &mut outcomes)
        });
        let mut rest = &outcomes[..];
        let topics: SmallVec<[TopicProduceResponse<'_>; 1]> = self
            .topics
            .iter()
            .filter(|topic| topic.partitions > 0)
            .map(|topic| {
                let (own, others) = rest.split_at(topic.partitions);
                rest = others;
                let (name, topic_id) = match &topic.name {
                    TopicName::Known(route) => (route.name(), Uuid(route.id.0)),
                    TopicName::Unknown(unknown) => (unknown.0.as_str(), unknown.1),
                };
                TopicProduceResponse {
                    name,
                    topic_id,
                    partition_responses: Array::from(own),
                }
            })
            .collect();
        let response = ProduceResponse {
            responses: Array::from(&topics[..]),
            node_endpoints: Array::from(&node_endpoints),
            ..Default::default()
        };
        message.charges.extend(self.charge.take());
        respond::append(message, self.to, [], |writer, version| {
            response.encode(writer, version)
        })
    }
}

impl<I: Io> PendingProduce<I> {
    /// Takes the error code of each partition, in the order of the request.
    #[cold]
    fn count_failures(&self, mut codes: impl Iterator<Item = i16>) {
        for topic in &self.topics {
            for code in codes.by_ref().take(topic.partitions) {
                let failed = code != 0 && code != ErrorCode::NotLeaderOrFollower as i16;
                if let (true, TopicName::Known(route)) = (failed, &topic.name) {
                    route.metrics.produces.count_failure();
                }
            }
        }
    }

    /// Says with each partition that is not here who leads it, and returns where these brokers are.
    #[cold]
    fn name_leaders<'a>(
        &self,
        mut hints: LeaderHints<'a>,
        outcomes: &mut [PartitionProduceResponse<'_>],
    ) -> Vec<NodeEndpoint<'a>> {
        let mut rest = outcomes;
        for topic in &self.topics {
            let (own, others) = rest.split_at_mut(topic.partitions);
            rest = others;
            let TopicName::Known(route) = &topic.name else {
                continue;
            };
            for partition in own.iter_mut().filter(|partition| is_elsewhere(partition)) {
                if let Some((leader_id, leader_epoch)) = hints.leader(route.id, partition.index) {
                    partition.current_leader = LeaderIdAndEpoch {
                        leader_id,
                        leader_epoch,
                    };
                }
            }
        }
        let endpoints = hints.brokers().map(|broker| NodeEndpoint {
            node_id: broker.id.0,
            host: &broker.host,
            port: broker.port.into(),
            rack: broker.rack.as_deref(),
        });
        endpoints.collect()
    }
}

fn is_elsewhere(partition: &PartitionProduceResponse<'_>) -> bool {
    partition.error_code == ErrorCode::NotLeaderOrFollower as i16
}

impl<I: Io> PendingState<I> {
    fn refused(error: ErrorCode) -> Self {
        PendingState::Here(AppendState::Done(ProduceOutcome::refused(error)))
    }

    /// As far as this shard is concerned.
    fn is_ready(&self) -> bool {
        match self {
            PendingState::Here(state) => state.is_ready(),
            PendingState::OnOtherShard(_) => true,
        }
    }

    async fn settle(&mut self, deadline: Instant) {
        if let PendingState::Here(state @ AppendState::Waiting { .. }) = self {
            *state = AppendState::Done(state.settle(deadline).await);
        }
    }
}

fn partition_response<I: Io>(
    partition: &PendingPartition<I>,
    outcome: ProduceOutcome,
) -> PartitionProduceResponse<'static> {
    PartitionProduceResponse {
        index: partition.index,
        error_code: outcome.error as i16,
        base_offset: outcome.base_offset,
        log_append_time_ms: outcome.log_append_time_ms,
        log_start_offset: outcome.log_start_offset,
        error_message: error_message(outcome.error, partition.lacks_key),
        ..Default::default()
    }
}
