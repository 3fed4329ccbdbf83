//! What a broker's own tasks ask of partition leaders, on any shard or broker: appends with `acks=all`, and high watermarks.

use super::broker_calls::CallError;
use super::question::Question;
use crate::connection::frame_memory::SharedRecords;
use crate::io::{Buffer, Io, Slice};
use crate::messages::broker::{BrokerRequest, BrokerResponse};
use crate::partition::admission::checks::{Author, check_batch, check_writable};
use crate::partition::admission::slow_steps::Prepared;
use crate::partition::admission::verdict::Verdict;
use crate::partition::leader::cross_shard_appends::{ForeignBatch, ForeignRequest};
use crate::partition::placement::routes::{PartitionKey, Place, ShardId};
use crate::partition::{Isolation, OffsetQuery};
use crate::shard::Shard;
use crate::shard::schemas::schema_ids;
use crate::task::select;
use control_api::calls::MetadataIndex;
use control_api::ids::BrokerId;
use control_api::message::ControlError;
use control_api::transactions::PartitionId;
use std::collections::BTreeMap;
use wire::{BATCH_HEADER_BYTES, ErrorCode, Records};

const APPEND_MS_MAX: u64 = 10_000;
/// A large batch gets the time that it takes at 0.8 Mbit/s, because a retry would duplicate it.
const APPEND_BYTES_PER_MS_MIN: u64 = 100;
const LIST_MS_MAX: u64 = 5_000;
/// A caller waits this much longer than the leader, so that the more precise error arrives first.
const HOP_MS_MAX: u64 = 2_000;
const METADATA_WAIT_MS_MAX: u64 = 5_000;
const PARTITIONS_PER_CALL_MAX: usize = 4_096;

/// Appends one uncompressed batch without a producer id. After an error it may still have been appended.
pub(crate) async fn append<I: Io>(
    shard: &Shard<I>,
    partition: PartitionId,
    batch: Vec<u8>,
) -> Result<(), ErrorCode> {
    let leader = leader_of(shard, partition)?;
    if leader == shard.broker {
        return append_here(shard, key_of(partition), Author::Client, batch).await;
    }
    // The batch travels to the leader, and from there to its followers.
    let wait_ms = APPEND_MS_MAX + 2 * transfer_ms(batch.len());
    let request = BrokerRequest::Append { partition, batch };
    match call(shard, leader, &request, wait_ms).await? {
        BrokerResponse::Appended => Ok(()),
        _ => Err(ErrorCode::BrokerNotAvailable),
    }
}

/// As [`append`], for a partition that this broker leads.
pub(crate) async fn append_here<I: Io>(
    shard: &Shard<I>,
    key: PartitionKey,
    author: Author,
    bytes: Vec<u8>,
) -> Result<(), ErrorCode> {
    let owner = owner_of(shard, key)?;
    let mut buffer = Buffer::allocate(bytes.len()).ok_or(ErrorCode::RequestTimedOut)?;
    buffer.extend_from_slice(&bytes);
    drop(bytes);
    let deadline = shard
        .io
        .now()
        .after_ms(APPEND_MS_MAX + transfer_ms(buffer.len()));
    let admitting = select::until(&shard.io, deadline, admit(shard, key, author, buffer));
    let request = ForeignRequest {
        batches: vec![admitting.await.ok_or(ErrorCode::RequestTimedOut)??],
        acks: -1,
        deadline,
    };
    let asking = shard
        .peers
        .ask(owner, |call| Question::Append(Some(call), request));
    let outcomes = select::until(&shard.io, deadline.after_ms(HOP_MS_MAX / 2), asking).await;
    let outcome = outcomes
        .and_then(|it| it.ok()?.pop())
        .ok_or(ErrorCode::RequestTimedOut)?;
    match outcome
        .unless_superseded(shard.partitions.lease.state(shard.io.now()))
        .error
    {
        ErrorCode::None => Ok(()),
        error => Err(error),
    }
}

/// Applies the rules of a Produce request with `acks=all`.
async fn admit<I: Io>(
    shard: &Shard<I>,
    key: PartitionKey,
    author: Author,
    buffer: Buffer,
) -> Result<ForeignBatch, ErrorCode> {
    let partitions = &shard.partitions;
    let share = |slice: Slice| SharedRecords::new(vec![slice], None, None);
    let whole = buffer.slice(0..buffer.len());
    let records = Records::from_slice(&whole);
    let mut prepared = Prepared::default();
    loop {
        let route = partitions.topic_with_id(key.topic);
        let route = route.ok_or(ErrorCode::UnknownTopicId)?;
        check_writable(&route, author)?;
        match check_batch(
            partitions,
            &route,
            key.partition,
            -1,
            &records,
            &mut prepared,
        ) {
            Ok(admitted) => {
                let compressed = admitted.recompressed;
                return Ok(ForeignBatch {
                    key,
                    records: compressed.map_or_else(|| share(whole.clone()), |it| it.share()),
                    validated: admitted.validated,
                });
            }
            Err(Verdict::Refuse(error)) => return Err(error),
            Err(Verdict::Wait(step)) => {
                let payload = share(buffer.slice(BATCH_HEADER_BYTES..buffer.len()));
                Box::pin(schema_ids::run_step(shard, *step, payload, &mut prepared)).await;
            }
        }
    }
}

/// The high watermark of each partition, in order.
pub(crate) async fn list_ends<I: Io>(
    shard: &Shard<I>,
    partitions: &[PartitionId],
) -> Vec<Result<i64, ErrorCode>> {
    let mut ends = vec![Err(ErrorCode::LeaderNotAvailable); partitions.len()];
    let mut by_leader: BTreeMap<BrokerId, Vec<usize>> = BTreeMap::new();
    for (index, partition) in partitions.iter().enumerate() {
        match leader_of(shard, *partition) {
            Ok(leader) => by_leader.entry(leader).or_default().push(index),
            Err(error) => ends[index] = Err(error),
        }
    }
    for (leader, indexes) in by_leader {
        for indexes in indexes.chunks(PARTITIONS_PER_CALL_MAX) {
            let wanted = Vec::from_iter(indexes.iter().map(|index| partitions[*index]));
            let found = match leader == shard.broker {
                true => list_ends_here(shard, &wanted).await,
                false => {
                    match call(shard, leader, &BrokerRequest::ListEnds(wanted), LIST_MS_MAX).await {
                        Ok(BrokerResponse::Ends(ends)) => {
                            ends.into_iter().map(|it| it.map_err(known)).collect()
                        }
                        Ok(_) | Err(_) => break,
                    }
                }
            };
            indexes
                .iter()
                .zip(found)
                .for_each(|(index, end)| ends[*index] = end);
        }
    }
    ends
}

/// As [`list_ends`], for partitions that this broker leads.
pub(crate) async fn list_ends_here<I: Io>(
    shard: &Shard<I>,
    partitions: &[PartitionId],
) -> Vec<Result<i64, ErrorCode>> {
    let query = OffsetQuery {
        timestamp: OffsetQuery::LATEST,
        current_leader_epoch: -1,
        isolation: Isolation::ReadUncommitted,
    };
    let mut ends = Vec::with_capacity(partitions.len());
    for key in partitions.iter().copied().map(key_of) {
        let listing = async {
            let listed = shard.peers.ask(owner_of(shard, key)?, |call| {
                Question::ListOffset(call, key, query)
            });
            Ok(listed.await??.offset)
        };
        ends.push(listing.await);
    }
    ends
}

/// Waits until this shard's metadata has every change that was acknowledged before the call.
pub(crate) async fn refresh_metadata<I: Io>(shard: &Shard<I>) -> Result<(), ControlError> {
    let index = shard.peers.call_controller(MetadataIndex).await?;
    match shard
        .metadata
        .wait_for_image(METADATA_WAIT_MS_MAX, |image| image.index >= index)
        .await
    {
        true => Ok(()),
        false => Err(ControlError::Unavailable),
    }
}

/// The shard of this broker that leads the partition.
pub(crate) fn owner_of<I: Io>(shard: &Shard<I>, key: PartitionKey) -> Result<ShardId, ErrorCode> {
    Ok(match shard.partitions.place_of(key)? {
        Place::Here(_) => shard.id,
        Place::There(owner) => owner,
    })
}

pub(crate) fn key_of((topic, partition): PartitionId) -> PartitionKey {
    let partition = i32::try_from(partition).unwrap_or(-1);
    PartitionKey { topic, partition }
}

pub(in crate::shard) fn leader_of<I: Io>(
    shard: &Shard<I>,
    (topic, partition): PartitionId,
) -> Result<BrokerId, ErrorCode> {
    shard.with_image(|image| {
        let record = image
            .topics
            .get(&topic)
            .and_then(|it| it.partitions.get(partition as usize));
        record
            .ok_or(ErrorCode::UnknownTopicOrPartition)?
            .leader
            .ok_or(ErrorCode::LeaderNotAvailable)
    })
}

pub(in crate::shard) async fn call<I: Io>(
    shard: &Shard<I>,
    broker: BrokerId,
    request: &BrokerRequest,
    wait_ms: u64,
) -> Result<BrokerResponse, ErrorCode> {
    let (router, deadline) = (
        &shard.transaction_router,
        shard.io.now().after_ms(wait_ms + HOP_MS_MAX),
    );
    match router
        .finish_call(router.begin_call(broker, request), deadline)
        .await
    {
        Ok(BrokerResponse::Failed(code)) => Err(known(code)),
        Ok(response) => Ok(response),
        Err(CallError::TooLarge) => Err(ErrorCode::MessageTooLarge),
        Err(CallError::Unreachable | CallError::Overloaded | CallError::TimedOut) => {
            Err(ErrorCode::BrokerNotAvailable)
        }
    }
}

fn transfer_ms(bytes: usize) -> u64 {
    bytes as u64 / APPEND_BYTES_PER_MS_MIN
}

fn known(code: i16) -> ErrorCode {
    ErrorCode::from_i16(code).unwrap_or(ErrorCode::BrokerNotAvailable)
}
