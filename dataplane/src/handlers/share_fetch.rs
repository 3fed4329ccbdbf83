//! ShareFetch: applies a member's acknowledgements, and acquires records for it (KIP-932).

use super::arena::Arena;
use super::leader_hints::LeaderHints;
use super::share::acks::Acks;
use super::share::fetching::{Fetched, Fetching};
use super::share::sessions::{self, CLOSING_EPOCH, InUse, OPENING_EPOCH, ShareSessions};
use crate::io::{Gather, Io};
use crate::limits::{FETCH_BYTES_MAX, FETCH_WAIT_MS_MAX};
use crate::messages::roster::Refusal;
use crate::messages::share::{Delivery, FetchLimit, Progress};
use crate::partition::placement::routes::PartitionKey;
use crate::partition::reading::fetch::ReadLimit;
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::{append_in_turns, respond};
use crate::shard::Shard;
use crate::task::pace::Pace;
use control_api::ids::TopicId;
use std::collections::BTreeMap;
use wire::messages::share_fetch::{
    AcquiredRecords, LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareFetchRequest,
    ShareFetchResponse, ShareFetchableTopicResponse,
};
use wire::{ErrorCode, Records, Uuid};

pub(crate) const VERSIONS: Versions = 1..=2;

/// Keeps a client from spinning on partitions that a limit refuses.
const REFUSAL_DELAY_MS: u64 = 100;
const RECORD_LIMIT_MODE: i8 = 1;

struct Outcome {
    fetched: Fetched,
    acknowledged: BTreeMap<PartitionKey, ErrorCode>,
    lock_ms: u64,
}

pub(crate) async fn handle<I: Io>(
    shard: &Shard<I>,
    sessions: &ShareSessions,
    context: &RequestContext<'_>,
    request: &ShareFetchRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let deadline = shard.io.now().after_ms(
        u64::try_from(request.max_wait_ms)
            .unwrap_or(0)
            .min(FETCH_WAIT_MS_MAX),
    );
    let (mut used, acks) = match begin(shard, sessions, context, request).await {
        Ok(begun) => begun,
        Err(refusal) => {
            // Clients retry this error at once.
            if refusal.error == ErrorCode::ShareSessionLimitReached {
                shard.io.sleep_until(deadline).await;
            }
            let response = ShareFetchResponse {
                error_code: refusal.error as i16,
                error_message: refusal.message.as_deref(),
                ..Default::default()
            };
            return respond(answer, context.to, |writer, version| {
                response.encode(writer, version)
            });
        }
    };
    let sent = acks
        .send(shard, &context.access, &used.session.caller)
        .await;
    let (epoch, limit) = (request.share_session_epoch, limit_of(request, context));
    let fetched = match epoch == CLOSING_EPOCH || request.max_records == 0 || request.max_bytes == 0
    {
        true => Fetched::new(),
        false => {
            Fetching::new(shard, &context.access, &mut used, limit)
                .run(epoch, deadline)
                .await
        }
    };
    if !fetched.is_empty()
        && fetched
            .values()
            .all(|it| matches!(it, Err(ErrorCode::UnknownServerError)))
    {
        shard
            .io
            .sleep_until(deadline.min(shard.io.now().after_ms(REFUSAL_DELAY_MS)))
            .await;
    }
    let outcome = Outcome {
        fetched,
        acknowledged: sent.results().await,
        lock_ms: used.session.config(shard).lock_ms,
    };
    if epoch == CLOSING_EPOCH {
        sessions.close(shard, &used).await;
    }
    drop(used);
    encode(shard, context, outcome, answer).await
}

/// Validates the request and applies it to its session.
async fn begin<I: Io>(
    shard: &Shard<I>,
    sessions: &ShareSessions,
    context: &RequestContext<'_>,
    request: &ShareFetchRequest<'_>,
) -> Result<(InUse, Acks), Refusal> {
    let key = sessions::key_of(context, request.group_id, request.member_id)?;
    if request.is_renew_ack
        && [
            request.max_bytes,
            request.min_bytes,
            request.max_records,
            request.max_wait_ms,
        ] != [0; 4]
    {
        return Err(Refusal::invalid(
            "A request that renews locks must set maxBytes, minBytes, maxRecords and maxWaitMs to 0.",
        ));
    }
    if !(0..=RECORD_LIMIT_MODE).contains(&request.share_acquire_mode) {
        return Err(Refusal::invalid("The acquire mode is unknown."));
    }
    let (mut acks, mut named, mut pace) =
        (Acks::new(request.is_renew_ack), Vec::new(), Pace::default());
    for topic in request.topics.iter() {
        for partition in topic.partitions.iter() {
            pace.steps(1 + partition.acknowledgement_batches.len())
                .await;
            let key = PartitionKey {
                topic: TopicId(topic.topic_id.0),
                partition: partition.partition_index,
            };
            named.push(key);
            if !partition.acknowledgement_batches.is_empty() {
                acks.add(
                    key,
                    partition
                        .acknowledgement_batches
                        .iter()
                        .map(|it| (it.first_offset, it.last_offset, it.acknowledge_types)),
                );
            }
        }
    }
    let mut used = match request.share_session_epoch {
        OPENING_EPOCH if !acks.is_empty() => {
            return Err(Refusal::invalid(
                "A request that opens a session cannot acknowledge records.",
            ));
        }
        OPENING_EPOCH => sessions.open(shard, context.peer, key)?,
        CLOSING_EPOCH => return Ok((sessions.resume(context.peer, &key, CLOSING_EPOCH)?, acks)),
        epoch => sessions.resume(context.peer, &key, epoch)?,
    };
    for key in named {
        pace.step().await;
        used.slots.add(key);
    }
    for topic in request
        .forgotten_topics_data
        .iter()
        .filter(|_| request.share_session_epoch != OPENING_EPOCH)
    {
        for partition in topic.partitions.iter() {
            pace.step().await;
            used.slots.forget(PartitionKey {
                topic: TopicId(topic.topic_id.0),
                partition,
            });
        }
    }
    sessions.admit(shard, &used).await?;
    Ok((used, acks))
}

fn limit_of(request: &ShareFetchRequest<'_>, context: &RequestContext<'_>) -> FetchLimit {
    let bytes = |bytes: i32| usize::try_from(bytes).unwrap_or(0).min(FETCH_BYTES_MAX);
    FetchLimit {
        records: request.max_records.into(),
        is_strict: request.share_acquire_mode == RECORD_LIMIT_MODE,
        unit_records: request.batch_size.into(),
        read: ReadLimit {
            bytes_max: bytes(request.max_bytes),
            at_least_one: true,
        },
        bytes_min: bytes(request.min_bytes),
        received: context.received,
    }
}

async fn encode<I: Io>(
    shard: &Shard<I>,
    context: &RequestContext<'_>,
    outcome: Outcome,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let Outcome {
        mut fetched,
        acknowledged,
        lock_ms,
    } = outcome;
    for key in acknowledged.keys() {
        fetched
            .entry(*key)
            .or_insert_with(|| Ok(Delivery::empty(Progress::CaughtUp)));
    }
    let (image, arena, mut pace) = (shard.image(), Arena::default(), Pace::default());
    let successors = shard.partitions.lease.successors();
    let mut hints = LeaderHints::new(
        &image,
        successors,
        shard.broker,
        &context.peer.listener.name,
    );
    let (mut slices, mut partitions) = (Vec::new(), Vec::new());
    for (key, result) in fetched {
        pace.step().await;
        let errors = [result.as_ref().err(), acknowledged.get(&key)]
            .map(|it| it.copied().unwrap_or(ErrorCode::None));
        let has_moved = errors.contains(&ErrorCode::NotLeaderOrFollower);
        let (leader_id, leader_epoch) = if has_moved {
            hints.leader(key.topic, key.partition).unwrap_or((-1, -1))
        } else {
            (0, 0)
        };
        let Delivery {
            acquired, records, ..
        } = result.unwrap_or_default();
        if let Some(route) = shard
            .partitions
            .topic_with_id(key.topic)
            .filter(|_| records.bytes > 0)
        {
            route.metrics.bytes_out.inc_by(records.bytes as u64);
            route.metrics.fetches.count();
        }
        slices.extend(records.slices);
        answer.charges.extend(records.charge);
        let acquired = acquired.iter().map(|it| AcquiredRecords {
            first_offset: it.offsets.start,
            last_offset: it.offsets.end - 1,
            delivery_count: it.deliveries,
        });
        let data = PartitionData {
            partition_index: key.partition,
            error_code: errors[0] as i16,
            acknowledge_error_code: errors[1] as i16,
            current_leader: LeaderIdAndEpoch {
                leader_id,
                leader_epoch,
            },
            records: Some(Records::external(records.bytes)),
            acquired_records: arena.array(acquired),
            ..Default::default()
        };
        partitions.push((key.topic, data));
    }
    let topics =
        partitions
            .chunk_by(|a, b| a.0 == b.0)
            .map(|of_topic| ShareFetchableTopicResponse {
                topic_id: Uuid(of_topic[0].0.0),
                partitions: arena.array(of_topic.iter().map(|(_, data)| data.clone())),
            });
    let nodes = hints.nodes().map(|node| NodeEndpoint {
        node_id: node.id,
        host: node.host,
        port: node.port,
        rack: node.rack,
    });
    let response = ShareFetchResponse {
        acquisition_lock_timeout_ms: lock_ms as i32,
        responses: arena.array(topics),
        node_endpoints: arena.array(nodes),
        ..Default::default()
    };
    Ok(
        append_in_turns(answer, context.to, slices, async |writer, version| {
            response.encode_in_turns(writer, version).await
        })
        .await?,
    )
}
