//! Produce: checks each batch where it lies (`admission/checks.rs`), appends it, and answers once it is as safe as the client asked.
//!
//! [`begin`] runs in the connection's reader and appends; [`PendingProduce::settle`] runs in its writer and waits. Batches for
//! the partitions of another shard are checked here and go there together, by pointer (`produce/remote.rs`).

mod in_place;
mod lookahead;
mod messages;
mod pending;
mod record_errors;
mod remote;
mod tickets;
mod traffic;
mod walk;

pub(crate) use in_place::ProduceBatches;
pub(crate) use pending::Answered;
pub use pending::PendingProduce;
pub(crate) use traffic::Traffic;
pub(crate) use walk::Walk;

use self::lookahead::Lookahead;
use self::pending::{PendingPartition, PendingState, PendingTopic};
use self::remote::RemoteAppends;
use self::tickets::Admission;
use crate::connection::frame::Frame;
use crate::connection::frame_memory::SharedRecords;
use crate::io::{Instant, Io};
use crate::limits::{PRODUCE_BATCH_BYTES_MIN, PRODUCE_BYTES_PER_TURN_MAX};
use crate::partition::Partition;
use crate::partition::admission::checks::{
    Admitted, Author, check_batch, check_lease, check_writable, find_leader,
};
use crate::partition::admission::slow_steps::{Prepared, SlowStep};
use crate::partition::admission::verdict::{LeaderChange, TailBuffer, Verdict};
use crate::partition::leader::append::{AppendState, ProduceOutcome, append};
use crate::partition::leader::cross_shard_appends::ForeignBatch;
use crate::partition::partitions::Partitions;
use crate::partition::placement::routes::{PartitionKey, Place, ShardId, TopicRoute};
use crate::request::access::Access;
use crate::request::context::Versions;
use crate::shard::Shard;
use crate::shard::schemas::schema_ids;
use crate::task::pace;
use config_tables::topic_config::Origin;
use control_api::ids::TopicId;
use control_api::security::acl::{Operation, ResourceType};
use std::rc::Rc;
use wire::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use wire::{BATCH_HEADER_BYTES, Batch, ErrorCode, Records};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 3..=13;

/// And those that clients are told: librdkafka turns compression off unless the range starts at 0, so Kafka 4 names 0 there and still
/// refuses 0 to 2 (KAFKA-18659).
pub(crate) const VERSIONS_TOLD: Versions = 0..=*VERSIONS.end();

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
    /// The batch needs work that takes long.
    SlowStep {
        step: Box<SlowStep>,
        payload: Box<SharedRecords>,
    },
    /// Its transactional batches need tickets from other shards or from the coordinator.
    Admission,
    /// This broker was just elected, and has not begun its leader epoch.
    Election(PartitionKey),
    /// The partition is moving to another shard.
    Move,
}

impl<I: Io> Blocked<I> {
    /// Waits until trying again may help.
    pub(crate) async fn passed(self, shard: &Shard<I>, pending: &mut PendingProduce<I>) {
        match self {
            Blocked::Turn => pace::give_way().await,
            Blocked::Move => shard.partitions.move_gate.pass().await,
            Blocked::Tail(partition, bytes) => partition.room(bytes).await,
            Blocked::Calls(other) => shard.peers.wait_to_append_on(other).await,
            Blocked::FrameMemory(bytes) => {
                shard.frame_memory.wait_to_hop(&shard.io, bytes).await;
                pace::give_way().await;
            }
            Blocked::SlowStep { step, payload } => {
                schema_ids::run_step(shard, *step, *payload, pending.prepared()).await;
            }
            Blocked::Election(key) => {
                let is_decided = || {
                    let route = shard.partitions.topic_with_id(key.topic);
                    !route.is_some_and(|route| route.is_pending(key.partition))
                };
                pending.has_waited_for_epoch = true;
                let deadline = shard.new_epochs.produce_deadline().min(pending.deadline);
                Box::pin(shard.metadata.wait_until(deadline, is_decided)).await;
            }
            Blocked::Admission => {
                if let Some(admission) = &mut pending.admission {
                    // Boxed, so that other requests do not carry this future.
                    Box::pin(admission.complete(shard)).await;
                }
            }
        }
    }
}

/// Appends the batches of a request that `walk` has not passed to the end of `pending`'s. After [`Blocked`], `walk` may be ahead of
/// those, so the caller goes on with an earlier copy of it.
#[inline]
#[expect(
    clippy::too_many_arguments,
    reason = "the hot path passes them on without a struct to fill"
)]
pub(crate) fn begin<'a, I: Io>(
    shard: &Rc<Shard<I>>,
    frame: &Frame,
    request: &ProduceRequest<'a>,
    walk: &mut Walk<'a>,
    now: Instant,
    traffic: &Traffic,
    pending: &mut PendingProduce<I>,
    access: Access<'_>,
) -> Result<(), Blocked<I>> {
    if let Some(id) = request.transactional_id
        && pending.topics.is_empty()
    {
        begin_transactional(shard, request, id, pending, &access)?;
    }
    let (peers, acks, deadline) = (&shard.peers, request.acks, pending.deadline);
    let send = |remote: &mut RemoteAppends| remote.send(peers, acks, deadline);
    send(&mut pending.remote).map_err(Blocked::Calls)?;
    let begun = begin_batches(shard, frame, acks, walk, now, traffic, pending, &access);
    send(&mut pending.remote).map_err(Blocked::Calls)?;
    // A transactional batch without an id is denied too. It is always refused, so only a request with a refusal needs the scan.
    if access.has_authorizer()
        && request.transactional_id.is_none()
        && begun.is_ok()
        && pending.has_refusal()
        && has_transactional_batch(request)
    {
        pending.replace_refusals(ErrorCode::TransactionalIdAuthorizationFailed);
    }
    begun
}

/// Authorizes a request with a transactional id and gets its tickets. It runs again after [`Blocked::Admission`].
#[inline(never)]
fn begin_transactional<I: Io>(
    shard: &Shard<I>,
    request: &ProduceRequest<'_>,
    id: &str,
    pending: &mut PendingProduce<I>,
    access: &Access<'_>,
) -> Result<(), Blocked<I>> {
    if access.has_authorizer()
        && has_transactional_batch(request)
        && !access.may(Operation::Write, ResourceType::TransactionalId, id)
    {
        pending.refusal = Some(ErrorCode::TransactionalIdAuthorizationFailed);
        return Ok(());
    }
    if pending.admission.is_none() {
        match Admission::begin(shard, request, id, pending.to.version, access) {
            Ok(admission) => pending.admission = admission,
            Err(error) => {
                shard.partitions.transaction_metrics.count_refusal(error);
                pending.refusal = Some(error);
            }
        }
    }
    match &pending.admission {
        Some(admission) if !admission.is_complete() => Err(Blocked::Admission),
        Some(_) | None => Ok(()),
    }
}

#[inline]
#[expect(
    clippy::too_many_arguments,
    reason = "the hot path passes them on without a struct to fill"
)]
fn begin_batches<I: Io>(
    shard: &Rc<Shard<I>>,
    frame: &Frame,
    acks: i16,
    walk: &mut Walk<'_>,
    now: Instant,
    traffic: &Traffic,
    pending: &mut PendingProduce<I>,
    access: &Access<'_>,
) -> Result<(), Blocked<I>> {
    let (version, refusal) = (pending.to.version, pending.refusal);
    let find = |topic: &TopicProduceData<'_>| match refusal {
        Some(error) => Err(error),
        None => find_topic(&shard.partitions, access, version, topic),
    };
    let lease_state = shard.partitions.lease.state(now);
    let acks = lease_state.required_acks(acks);
    let lease = |route: Option<&TopicRoute<I>>, partition| {
        check_lease(&shard.partitions, route, partition, acks, lease_state, now)
    };
    let mut turn = Turn::default();
    let mut prepared = pending
        .prepared
        .take()
        .map_or_else(Prepared::default, |it| *it);
    let mut route = walk.topic.as_ref().map(&find);
    let mut lookahead = Lookahead::default();
    loop {
        if let Some(route) = &route {
            while let Some(partition) = lookahead.next(&mut walk.partitions, route) {
                turn.take(partition.records.as_ref().map_or(0, Records::len))?;
                let state = match route {
                    // A denied batch must leave no trace in the partition's producer state.
                    Err(
                        error @ (ErrorCode::TopicAuthorizationFailed
                        | ErrorCode::TransactionalIdAuthorizationFailed
                        | ErrorCode::InvalidProducerIdMapping),
                    ) => PendingState::refused(*error),
                    _ if let Err(error) = lease(route.as_deref().ok(), partition.index) => {
                        PendingState::refused(error)
                    }
                    Err(error) => {
                        pending.note_early(&shard.partitions.early, partition.index, now);
                        PendingState::refused(*error)
                    }
                    Ok(route) => {
                        let begun = Begun {
                            version,
                            acks,
                            traffic,
                            has_waited_for_epoch: pending.has_waited_for_epoch,
                            remote: &mut pending.remote,
                            prepared: &mut prepared,
                            admission: pending.admission.as_deref(),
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
                let mut lacks_key = false;
                if let Some(records) = prepared.bad_records.take() {
                    lacks_key = records.error() == Some(ErrorCode::InvalidRecord)
                        && !records.has_bad_schema_id;
                    pending.add_bad_records(partition.index, *records);
                }
                prepared = Prepared::default();
                pending.add(PendingPartition {
                    index: partition.index,
                    lacks_key,
                    is_mirror: matches!(route, Ok(it) if it.config.origin == Origin::Mirror),
                    state,
                });
            }
        }
        let Some(topic) = walk.topics.next() else {
            return Ok(());
        };
        turn.take(topic.name.len())?;
        let found = find(&topic);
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

#[cold]
fn has_transactional_batch(request: &ProduceRequest<'_>) -> bool {
    let partitions = request
        .topic_data
        .iter()
        .flat_map(|topic| topic.partition_data);
    let mut all = partitions.filter_map(|partition| partition.records);
    all.any(|records| {
        Batch::first(&records).is_ok_and(|it| it.header.attributes.is_transactional())
    })
}

/// The topic, if the client may write to it. Whether a name exists is looked at only then.
#[inline]
fn find_topic<I: Io>(
    partitions: &Partitions<I>,
    access: &Access<'_>,
    version: i16,
    topic: &TopicProduceData<'_>,
) -> Result<Rc<TopicRoute<I>>, ErrorCode> {
    let authorize = |name: &str| match access.allows(name) {
        true => Ok(()),
        false => Err(ErrorCode::TopicAuthorizationFailed),
    };
    let route = if version >= 13 {
        let route = partitions.topic_with_id(TopicId(topic.topic_id.0));
        let route = route.ok_or(ErrorCode::UnknownTopicId)?;
        authorize(route.name())?;
        route
    } else {
        authorize(topic.name)?;
        let route = partitions.topic_named(topic.name);
        route.ok_or(ErrorCode::UnknownTopicOrPartition)?
    };
    match partitions.lease.deleted_topics().contains(route.id) {
        true => Err(ErrorCode::NotLeaderOrFollower),
        false => Ok(route),
    }
}

/// What a partition's part of a request takes from the whole.
struct Begun<'a> {
    version: i16,
    acks: i16,
    traffic: &'a Traffic,
    has_waited_for_epoch: bool,
    remote: &'a mut RemoteAppends,
    prepared: &'a mut Prepared,
    admission: Option<&'a Admission>,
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
        has_waited_for_epoch,
        remote,
        prepared,
        admission,
    } = begun;
    if let Err(error) = check_writable(route, Author::Client) {
        return refused(error);
    }
    let key = PartitionKey {
        topic: route.id,
        partition: data.index,
    };
    let may_wait = || !has_waited_for_epoch && shard.io.now() < shard.new_epochs.produce_deadline();
    let place = match find_leader(&shard.partitions, route, key, may_wait) {
        Ok(place) => place,
        Err(Verdict::Refuse(error)) => return refused(error),
        Err(Verdict::Wait(LeaderChange::Move)) => return Err(Blocked::Move),
        Err(Verdict::Wait(LeaderChange::Election)) => return Err(Blocked::Election(key)),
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
    let Admitted {
        batch,
        mut validated,
        recompressed,
    } = match check_batch(
        &shard.partitions,
        route,
        data.index,
        acks,
        &records,
        prepared,
    ) {
        Ok(admitted) => admitted,
        Err(Verdict::Refuse(error)) if acks != 0 && has_log_start(error, &records) => {
            return Ok(refuse_with_log_start(shard, place, key, error, remote));
        }
        Err(Verdict::Refuse(error)) => return refused(error),
        Err(Verdict::Wait(step)) => return Err(defer(shard, frame, &records, step)),
    };
    validated.may_wait = true;
    if batch.header.attributes.is_transactional() {
        let ticket = match admission {
            Some(admission) if batch.header.producer_id >= 0 => admission.ticket(key),
            Some(_) | None => {
                let error = ErrorCode::TransactionalIdAuthorizationFailed;
                shard.partitions.transaction_metrics.count_refusal(error);
                return refused(error);
            }
        };
        match ticket {
            Ok(ticket) => validated.ticket = ticket,
            // The partition still acknowledges a batch that it has already.
            Err(error) => validated.refusal = validated.refusal.or(Some(error)),
        }
    }
    match place {
        Place::Here(partition) => {
            match append(
                route,
                &partition,
                &batch,
                validated,
                acks,
                &shard.partitions,
            ) {
                Ok(appended) => {
                    traffic.add(shard.id, records.len());
                    let state =
                        AppendState::of(route, partition, appended, acks, &shard.partitions);
                    Ok(PendingState::Here(state))
                }
                Err(Verdict::Wait(TailBuffer)) => Err(Blocked::Tail(partition, records.len())),
                Err(Verdict::Refuse(error)) => {
                    let outcome = ProduceOutcome::not_appended(error, &partition, &batch);
                    Ok(PendingState::Here(AppendState::Done(outcome)))
                }
            }
        }
        Place::There(other) => {
            if !remote.is_gathering(other) && !shard.peers.may_append_on(other) {
                return Err(Blocked::Calls(other));
            }
            let shared = match recompressed {
                Some(stored) => Some(stored.share()),
                None => frame.share(&shard.frame_memory, records.pieces()),
            };
            let Some(records) = shared else {
                return Err(Blocked::FrameMemory(records.len()));
            };
            traffic.add(other, records.bytes());
            let batch = ForeignBatch {
                key,
                records,
                validated,
            };
            Ok(PendingState::OnOtherShard(remote.add(other, batch)))
        }
    }
}

/// `records` is exactly one batch.
fn defer<I: Io>(
    shard: &Shard<I>,
    frame: &Frame,
    records: &Records<'_>,
    step: Box<SlowStep>,
) -> Blocked<I> {
    let payload = records.slice(BATCH_HEADER_BYTES..records.len());
    match frame
        .share(&shard.frame_memory, payload.pieces())
        .map(Box::new)
    {
        Some(payload) => Blocked::SlowStep { step, payload },
        None => Blocked::FrameMemory(records.len()),
    }
}

/// Whether Kafka's response has the log start offset, for a batch that is not admitted.
#[cold]
fn has_log_start(error: ErrorCode, records: &Records<'_>) -> bool {
    matches!(
        error,
        ErrorCode::InvalidRecord
            | ErrorCode::InvalidTimestamp
            | ErrorCode::NotEnoughReplicas
            | ErrorCode::UnsupportedCompressionType
    ) && Batch::first(records).is_ok_and(|batch| batch.bytes.len() == records.len())
}

/// The offset is left out if the partition's shard is too busy to be asked.
#[cold]
fn refuse_with_log_start<I: Io>(
    shard: &Shard<I>,
    place: Place<I>,
    key: PartitionKey,
    error: ErrorCode,
    remote: &mut RemoteAppends,
) -> PendingState<I> {
    match place {
        Place::Here(partition) => {
            let outcome = ProduceOutcome::refused_with_log_start(error, &partition);
            PendingState::Here(AppendState::Done(outcome))
        }
        Place::There(other) if remote.is_gathering(other) || shard.peers.may_append_on(other) => {
            PendingState::OnOtherShard(remote.add(other, ForeignBatch::refused(key, error)))
        }
        Place::There(_) => PendingState::refused(error),
    }
}

/// Produce carries zstd from this version on (KIP-110), so that a consumer which cannot read it is not given it.
const ZSTD_VERSION_MIN: i16 = 7;

fn is_zstd(records: &Records<'_>) -> bool {
    Batch::first(records)
        .is_ok_and(|batch| batch.header.attributes.compression() == Ok(wire::Compression::Zstd))
}
