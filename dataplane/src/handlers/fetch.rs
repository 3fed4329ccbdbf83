//! Fetch: reads whole batches below the high watermark, or the last stable offset, and sends them from where they lie.
//!
//! ```text
//! request -> session -> targets -> read -> enough, or an error, or time is over? -> answer
//!                                   ^                    | no
//!                                   +--- wait for data --+
//! ```

mod authorization;
mod nearer;
pub(crate) mod sessions;

use super::leader_hints::LeaderHints;
use super::staleness::Staleness;
use crate::handlers::fetch::sessions::{
    FetchSessions, FetchTarget, FetchTargets, FetchTopicName, SessionRequest, SessionUse, Told,
};
use crate::io::{Gather, Io, Slice};
use crate::limits::{FETCH_BYTES_MAX, FETCH_WAIT_MS_MAX, MEMORY_WAIT_MS};
use crate::log::Offset;
use crate::log::limits::READ_BYTES_MAX;
use crate::partition::Isolation;
use crate::partition::read::{self, AbortedList, PartitionRead, ReadLimit, ReadOutcome};
use crate::partition::routes::{PartitionKey, Place, Readable, ShardId, TopicRoute};
use crate::request::access::Access;
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond;
use crate::security::quota::Transfer;
use crate::shard::Shard;
use crate::shard::question::Question;
use crate::task::abandon;
use crate::task::pace::Pace;
use control_api::ids::TopicId;
use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::pin;
use std::rc::Rc;
use std::task::Poll;
use wire::messages::fetch::*;
use wire::{Array, ErrorCode, Records, Uuid};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 4..=18;

/// From this version on an answer names the leader of a partition that is not here, or no longer the one that the client takes it for
/// (KIP-951).
const LEADER_HINT_VERSION: i16 = 16;

/// Answers a fetch.
pub(crate) async fn handle<I: Io>(
    shard: &Shard<I>,
    sessions: &RefCell<FetchSessions>,
    context: &RequestContext<'_>,
    request: &FetchRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let asked = session_request(context, request).await;
    let begun = sessions.borrow_mut().begin(asked);
    let (session, targets) = match begun {
        Ok(begun) => begun,
        Err(error) => {
            let response = FetchResponse {
                error_code: error as i16,
                ..Default::default()
            };
            respond::append(answer, context.to, [], |writer, version| {
                response.encode(writer, version)
            })?;
            return Ok(());
        }
    };
    let session = Session {
        all: sessions,
        used: session,
    };
    let readable = nearer::readable(shard, context, request);
    let outcomes = match is_of_a_replica(request) {
        true => refuse_replica(shard, &context.access, &targets).await,
        false => fetch(shard, context, request, &targets, &readable).await,
    };
    encode(
        shard,
        context,
        request.isolation_level,
        session,
        &targets,
        outcomes,
        answer,
    )
    .await
}

fn is_of_a_replica(request: &FetchRequest<'_>) -> bool {
    request.replica_id >= 0 || request.replica_state.replica_id >= 0
}

/// Leaders push to their followers, so even an authorized replica is not served.
async fn refuse_replica<I: Io>(
    shard: &Shard<I>,
    access: &Access<'_>,
    targets: &[FetchTarget],
) -> Vec<ReadOutcome> {
    let is_allowed = authorization::may_replicate(access);
    let mut outcomes = Vec::with_capacity(targets.len());
    let mut pace = Pace::default();
    for target in targets {
        pace.step().await;
        let error = match locate(shard, target, &Readable::Leader) {
            _ if !is_allowed => ErrorCode::TopicAuthorizationFailed,
            Err(error) if is_unknown(error) => Staleness::of(shard).of_partition(error),
            Ok(_) | Err(_) => ErrorCode::NotLeaderOrFollower,
        };
        outcomes.push(ReadOutcome::refused(error));
    }
    outcomes
}

async fn session_request(
    context: &RequestContext<'_>,
    request: &FetchRequest<'_>,
) -> SessionRequest {
    let by_id = context.version() >= 13;
    let name = |topic: &str, id: Uuid| match by_id {
        true => FetchTopicName::Id(id),
        false => FetchTopicName::Name(topic.into()),
    };
    let mut pace = Pace::default();
    let mut named = FetchTargets::default();
    for topic in request.topics.iter() {
        let topic_name = name(topic.topic, topic.topic_id);
        pace.step().await;
        for partition in topic.partitions.iter() {
            named.want(FetchTarget {
                topic: topic_name.clone(),
                partition: partition.partition,
                offset: partition.fetch_offset,
                bytes_max: partition.partition_max_bytes,
                current_leader_epoch: partition.current_leader_epoch,
                last_fetched_epoch: partition.last_fetched_epoch,
            });
            pace.step().await;
        }
    }
    let mut forgotten = Vec::new();
    for topic in request.forgotten_topics_data.iter() {
        let topic_name = name(topic.topic, topic.topic_id);
        pace.step().await;
        for partition in topic.partitions.iter() {
            forgotten.push((topic_name.clone(), partition));
            pace.step().await;
        }
    }
    SessionRequest {
        id: request.session_id,
        epoch: request.session_epoch,
        owner: (context.access.has_authorizer()).then(|| context.peer.principal().clone()),
        by_id,
        named: named.into_vec(),
        forgotten,
    }
}

/// Reads until there is enough or the client's time is over.
async fn fetch<I: Io>(
    shard: &Shard<I>,
    context: &RequestContext<'_>,
    request: &FetchRequest<'_>,
    targets: &[FetchTarget],
    readable: &Readable,
) -> Vec<ReadOutcome> {
    let wait_ms = u64::try_from(request.max_wait_ms)
        .unwrap_or(0)
        .min(FETCH_WAIT_MS_MAX);
    let deadline = shard.io.now().after_ms(wait_ms);
    let bytes_min = usize::try_from(request.min_bytes).unwrap_or(0);
    let bytes_max = usize::try_from(request.max_bytes)
        .unwrap_or(0)
        .min(FETCH_BYTES_MAX);
    let isolation = Isolation::of_level(request.isolation_level);
    let access = &context.access;
    let mut limit = ReadLimit {
        bytes_max,
        at_least_one: true,
    };
    let mut is_throttled = false;
    loop {
        // Every read is authorized anew, so a parked fetch gets nothing that was produced after a revocation.
        let refusals = match access.has_authorizer() {
            true => authorization::refusals(&shard.partitions, access, targets).await,
            false => Vec::new(),
        };
        let outcomes = read_targets(shard, targets, &refusals, readable, isolation, limit).await;
        let bytes: usize = outcomes.iter().map(ReadOutcome::bytes).sum();
        let now = shard.io.now();
        if bytes >= bytes_min.min(carried_max(targets, &outcomes, bytes_max))
            || outcomes.iter().any(ReadOutcome::is_urgent)
            || targets.is_empty()
            || now >= deadline
            || shard.stopping.get()
            || is_throttled
        {
            // The quota is checked after the read, because one append may wake many of the client's fetches.
            if bytes == 0 || is_throttled || reserve_quota(shard, context, bytes) {
                return outcomes;
            }
            // The response then has offsets and errors, but no records.
            (limit.bytes_max, limit.at_least_one, is_throttled) = (0, false, true);
            continue;
        }
        let left_ms = (deadline.nanos_since(now) / 1_000_000).max(1);
        if outcomes.iter().any(|outcome| outcome.starved) {
            let pause_ms = left_ms.min(MEMORY_WAIT_MS);
            shard.io.sleep_until(now.after_ms(pause_ms)).await;
        } else {
            wait_for_data(shard, targets, readable, &outcomes, left_ms).await;
        }
    }
}

/// Whether the client's `consumer_byte_rate` allows these record bytes now.
fn reserve_quota<I: Io>(shard: &Shard<I>, context: &RequestContext<'_>, bytes: usize) -> bool {
    shard.with_image(|image| {
        if image.security.quotas.is_empty() {
            return true;
        }
        let (quotas, metrics) = (&shard.security.quotas, &shard.metrics.families.quotas);
        let client = context.peer.quota_client(context.client_id);
        let transfer = Transfer::Fetch(bytes as u64);
        quotas
            .reserve(image, client, transfer, 0, shard.io.now(), metrics)
            .is_some()
    })
}

/// What an answer can come to carry however long it waits: of a partition that has more than it gave nothing beyond that, of any other
/// as much as the client takes.
fn carried_max(targets: &[FetchTarget], outcomes: &[ReadOutcome], bytes_max: usize) -> usize {
    let each = targets.iter().zip(outcomes).map(|(target, outcome)| {
        let most = match outcome.cut && !outcome.starved {
            true => 0,
            false => usize::try_from(target.bytes_max).unwrap_or(0),
        };
        most.min(READ_BYTES_MAX).max(outcome.bytes())
    });
    // Whoever asks for nothing is still given a batch.
    each.sum::<usize>().clamp(1, bytes_max.max(1))
}

/// Where a target's partition is on this broker.
fn locate<I: Io>(
    shard: &Shard<I>,
    target: &FetchTarget,
    readable: &Readable,
) -> Result<(PartitionKey, ShardId), ErrorCode> {
    let route: Rc<TopicRoute<I>> = match &target.topic {
        // To look for a long one for each of its partitions would take as long as all of them together.
        FetchTopicName::Name(name) if target.topic.may_exist() => shard
            .partitions
            .topic_named(name)
            .ok_or(ErrorCode::UnknownTopicOrPartition)?,
        FetchTopicName::Name(_) => return Err(ErrorCode::UnknownTopicOrPartition),
        FetchTopicName::Id(id) => shard
            .partitions
            .topic_with_id(TopicId(id.0))
            .ok_or(ErrorCode::UnknownTopicId)?,
    };
    let key = PartitionKey {
        topic: route.id,
        partition: target.partition,
    };
    match route.replica(target.partition, readable)? {
        Place::Here(_) => Ok((key, shard.id)),
        Place::There(other) => Ok((key, other)),
    }
}

/// Reads all targets, those of one shard together, and returns their outcomes in the order of the targets.
async fn read_targets<I: Io>(
    shard: &Shard<I>,
    targets: &[FetchTarget],
    refusals: &[Option<ErrorCode>],
    readable: &Readable,
    isolation: Isolation,
    mut limit: ReadLimit,
) -> Vec<ReadOutcome> {
    let mut outcomes: Vec<Option<ReadOutcome>> = Vec::with_capacity(targets.len());
    let mut by_shard: Vec<(ShardId, Vec<usize>, Vec<PartitionRead>)> = Vec::new();
    let mut pace = Pace::default();
    for (index, target) in targets.iter().enumerate() {
        pace.step().await;
        let refusal = refusals.get(index).copied().flatten();
        let (key, place) = match refusal.map_or_else(|| locate(shard, target, readable), Err) {
            Ok(located) => located,
            Err(error) => {
                let error = Staleness::of(shard).of_partition(error);
                outcomes.push(Some(ReadOutcome::refused(error)));
                continue;
            }
        };
        outcomes.push(None);
        let read = PartitionRead {
            key,
            offset: target.offset,
            bytes_max: usize::try_from(target.bytes_max).unwrap_or(0),
            current_leader_epoch: target.current_leader_epoch,
            last_fetched_epoch: target.last_fetched_epoch,
            readable: readable.clone(),
            isolation,
        };
        match by_shard.iter_mut().find(|(id, _, _)| *id == place) {
            Some((_, indices, reads)) => {
                indices.push(index);
                reads.push(read);
            }
            None => by_shard.push((place, vec![index], vec![read])),
        }
    }
    for (place, indices, reads) in by_shard {
        let read = read_on(shard, place, reads, limit).await;
        for (index, outcome) in indices.into_iter().zip(read) {
            limit = limit.after(outcome.bytes());
            outcomes[index] = Some(outcome);
        }
    }
    outcomes
        .into_iter()
        .map(|outcome| outcome.unwrap_or_else(|| ReadOutcome::refused(ErrorCode::RequestTimedOut)))
        .collect()
}

async fn read_on<I: Io>(
    shard: &Shard<I>,
    place: ShardId,
    reads: Vec<PartitionRead>,
    limit: ReadLimit,
) -> Vec<ReadOutcome> {
    if place == shard.id {
        return read::read_partitions(&shard.partitions, &reads, limit).await;
    }
    let count = reads.len();
    let ask = |call| Question::Read { call, reads, limit };
    let read = shard.peers.ask(place, ask).await;
    read.unwrap_or_else(|error| (0..count).map(|_| ReadOutcome::refused(error)).collect())
}

/// Waits until any target has more than what was just seen, on whichever shard, or the time is over.
async fn wait_for_data<I: Io>(
    shard: &Shard<I>,
    targets: &[FetchTarget],
    readable: &Readable,
    seen: &[ReadOutcome],
    wait_ms: u64,
) {
    let mut here = Vec::new();
    let mut elsewhere: Vec<(ShardId, Vec<(PartitionKey, Offset)>)> = Vec::new();
    let mut pace = Pace::default();
    for (target, outcome) in targets.iter().zip(seen) {
        pace.step().await;
        // What left since it was read is told by the next read.
        let Ok((key, place)) = locate(shard, target, readable) else {
            return;
        };
        let position = (key, Offset(outcome.high_watermark));
        if place == shard.id {
            here.push(position);
        } else if let Some((_, positions)) = elsewhere.iter_mut().find(|(id, _)| *id == place) {
            positions.push(position);
        } else {
            elsewhere.push((place, vec![position]));
        }
    }
    let mut calls: Vec<_> = elsewhere
        .into_iter()
        .filter_map(|(place, positions)| {
            let (asking, asked) = abandon::question();
            let call = shard.peers.try_ask(place, |call| Question::WaitForData {
                call,
                positions,
                readable: readable.clone(),
                wait_ms_max: wait_ms,
                asked,
            })?;
            Some((call, asking))
        })
        .collect();
    let mut local = pin!(read::wait_for_data(
        &shard.partitions,
        &here,
        readable,
        wait_ms
    ));
    poll_fn(|context| {
        let mut calls = calls.iter_mut();
        let arrived = calls.any(|(call, _)| pin!(call).poll(context).is_ready());
        if arrived {
            return Poll::Ready(());
        }
        local.as_mut().poll(context)
    })
    .await;
}

/// Encodes the outcomes, leaving out what is no news to an incremental session.
async fn encode<I: Io>(
    shard: &Shard<I>,
    context: &RequestContext<'_>,
    isolation_level: i8,
    session: Session<'_>,
    targets: &[FetchTarget],
    mut outcomes: Vec<ReadOutcome>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let to = context.to;
    let mut records: Vec<Slice> = Vec::new();
    let mut partitions = Vec::with_capacity(targets.len());
    let mut topics: Vec<(&FetchTopicName, usize)> = Vec::new();
    let mut unread: Vec<(&FetchTopicName, PartitionData<'_>)> = Vec::new();
    let mut pace = Pace::default();
    let image = shard.image();
    let mut hints = LeaderHints::new(&image, shard.broker, &context.peer.listener.name);
    for (target, outcome) in targets.iter().zip(&mut outcomes) {
        pace.step().await;
        if !session.wants(target, outcome) {
            continue;
        }
        count_read(shard, target, outcome);
        records.append(&mut outcome.records.slices);
        answer.charges.extend(outcome.records.charge.take());
        if let Some(aborted) = &mut outcome.aborted {
            answer.charges.extend(aborted.charge.take());
        }
        let outcome = &*outcome;
        let mut partition = partition_data(isolation_level, target.partition, outcome);
        if to.version >= LEADER_HINT_VERSION && is_led_by_another(outcome) {
            partition.current_leader = current_leader(&mut hints, target);
        }
        match is_unknown_or_denied(outcome.error) {
            true => unread.push((&target.topic, partition)),
            false => add(&mut topics, &mut partitions, &target.topic, partition),
        }
    }
    // Kafka lists these last, starting with unknown ids. They have no records, so the order of `records` holds.
    unread.sort_by_key(|(_, partition)| partition.error_code != ErrorCode::UnknownTopicId as i16);
    for (topic, partition) in unread {
        pace.step().await;
        add(&mut topics, &mut partitions, topic, partition);
    }
    let mut rest = &partitions[..];
    let mut responses: Vec<FetchableTopicResponse<'_>> = Vec::with_capacity(topics.len());
    for (topic, count) in topics {
        pace.step().await;
        let (own, others) = rest.split_at(count);
        rest = others;
        let (topic, topic_id) = match topic {
            FetchTopicName::Name(name) => (&**name, Uuid::ZERO),
            FetchTopicName::Id(id) => ("", *id),
        };
        responses.push(FetchableTopicResponse {
            topic,
            topic_id,
            partitions: Array::from(own),
        });
    }
    let node_endpoints = hints.nodes().map(|node| NodeEndpoint {
        node_id: node.id,
        host: node.host,
        port: node.port,
        rack: node.rack,
    });
    let node_endpoints: Vec<NodeEndpoint<'_>> = node_endpoints.collect();
    let response = FetchResponse {
        session_id: session.used.id(),
        responses: Array::from(&responses[..]),
        node_endpoints: Array::from(&node_endpoints),
        ..Default::default()
    };
    let appended = respond::append_in_turns(answer, to, records, async |writer, version| {
        response.encode_in_turns(writer, version).await
    });
    Ok(appended.await?)
}

/// Adds a partition to the last topic of a response, or to a new one. Each topic has the count of its partitions.
#[inline]
fn add<'a, 'b>(
    topics: &mut Vec<(&'a FetchTopicName, usize)>,
    partitions: &mut Vec<PartitionData<'b>>,
    topic: &'a FetchTopicName,
    partition: PartitionData<'b>,
) {
    partitions.push(partition);
    match topics.last_mut() {
        Some((last, count)) if *last == topic => *count += 1,
        _ => topics.push((topic, 1)),
    }
}

/// The session that an answer belongs to.
struct Session<'a> {
    all: &'a RefCell<FetchSessions>,
    used: SessionUse,
}

impl Session<'_> {
    /// Whether an outcome is part of the answer.
    fn wants(&self, target: &FetchTarget, outcome: &ReadOutcome) -> bool {
        let news = self.all.borrow_mut().is_news(
            self.used.id(),
            target,
            outcome.bytes() > 0,
            outcome.is_urgent(),
            Told {
                high_watermark: outcome.high_watermark,
                last_stable: outcome.last_stable,
                log_start: outcome.log_start,
            },
        );
        match self.used {
            SessionUse::None | SessionUse::Full(_) => true,
            SessionUse::Incremental(_) => news,
        }
    }
}

/// Empty reads are not counted, which saves a topic lookup for each idle partition.
fn count_read<I: Io>(shard: &Shard<I>, target: &FetchTarget, outcome: &ReadOutcome) {
    let bytes = outcome.bytes();
    // The lookup of an unknown name would hash all of it, however long it is.
    let failed = outcome.error != ErrorCode::None
        && outcome.error != ErrorCode::UnknownLeaderEpoch
        && outcome.error != ErrorCode::TopicAuthorizationFailed
        && !is_led_by_another(outcome)
        && target.topic.may_exist();
    if bytes == 0 && !failed {
        return;
    }
    let route = match &target.topic {
        FetchTopicName::Name(name) => shard.partitions.topic_named(name),
        FetchTopicName::Id(id) => shard.partitions.topic_with_id(TopicId(id.0)),
    };
    if let Some(route) = route {
        route.metrics.bytes_out.inc_by(bytes as u64);
        route.metrics.fetches.count();
        if failed {
            route.metrics.fetches.count_failure();
        }
    }
}

fn is_led_by_another(outcome: &ReadOutcome) -> bool {
    matches!(
        outcome.error,
        ErrorCode::NotLeaderOrFollower | ErrorCode::FencedLeaderEpoch
    )
}

fn is_unknown(error: ErrorCode) -> bool {
    matches!(
        error,
        ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId
    )
}

fn is_unknown_or_denied(error: ErrorCode) -> bool {
    is_unknown(error) || error == ErrorCode::TopicAuthorizationFailed
}

fn current_leader(hints: &mut LeaderHints<'_>, target: &FetchTarget) -> LeaderIdAndEpoch {
    // Versions that have hints name topics by id alone.
    let leader = match &target.topic {
        FetchTopicName::Id(id) => hints.leader(TopicId(id.0), target.partition),
        FetchTopicName::Name(_) => None,
    };
    let (leader_id, leader_epoch) = leader.unwrap_or((-1, -1));
    LeaderIdAndEpoch {
        leader_id,
        leader_epoch,
    }
}

fn partition_data(
    isolation_level: i8,
    partition_index: i32,
    outcome: &ReadOutcome,
) -> PartitionData<'_> {
    let diverging_epoch = outcome
        .diverging
        .map_or_else(EpochEndOffset::default, |end| EpochEndOffset {
            epoch: end.leader_epoch,
            end_offset: end.end_offset,
        });
    PartitionData {
        partition_index,
        error_code: outcome.error as i16,
        high_watermark: outcome.high_watermark,
        last_stable_offset: outcome.last_stable,
        log_start_offset: outcome.log_start,
        diverging_epoch,
        preferred_read_replica: outcome.nearer.map_or(-1, |nearer| nearer.0),
        // As Kafka has it: a partition that is not there or is denied has none, with other errors it is null.
        aborted_transactions: match outcome.error {
            ErrorCode::None => isolation_level == 1,
            error => is_unknown_or_denied(error),
        }
        .then(|| {
            outcome
                .aborted
                .as_deref()
                .map_or_else(Array::default, listed)
        }),
        records: Some(Records::external(outcome.bytes())),
        ..Default::default()
    }
}

fn listed(aborted: &AbortedList) -> Array<'_, AbortedTransaction> {
    Array::from(&aborted.transactions[..])
}
