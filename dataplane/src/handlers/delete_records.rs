//! DeleteRecords: moves the start of partitions forward, so that consumers find nothing of what lies before (KIP-107).

use super::audit;
use super::commit_pipeline::CommitPipeline;
use super::staleness::Staleness;
use crate::io::{Gather, Instant, Io};
use crate::partition::placement::routes::{PartitionKey, Place, TopicRoute};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::Shard;
use crate::shard::calls::question::Question;
use crate::task::pace::Pace;
use config_tables::topic_config::Origin;
use control_api::audit::Change;
use std::collections::BTreeMap;
use std::rc::Rc;
use wire::messages::delete_records::{
    DeleteRecordsPartitionResult, DeleteRecordsRequest, DeleteRecordsResponse,
    DeleteRecordsTopicResult,
};
use wire::{Array, ErrorCode};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=2;

/// Where a log starts of which that is not known.
const NO_LOW_WATERMARK: i64 = -1;

/// A deadline that has always passed.
const NO_WAIT: Instant = Instant(0);

/// Partitions that store their new start at a time. File systems commit flushes that wait together
/// as one, but each of these also needs a file descriptor.
const DELETIONS_AT_ONCE_MAX: usize = 64;

pub(crate) async fn handle<I: Io>(
    shard: &Shard<I>,
    pipeline: &Rc<CommitPipeline>,
    context: &RequestContext<'_>,
    request: &DeleteRecordsRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let mut pace = Pace::default();
    let stale = Staleness::of(&shard.services);
    let mut named = Vec::with_capacity(request.topics.len());
    for topic in &request.topics {
        pace.steps(1 + topic.partitions.len()).await;
        let route = shard.partitions.topic_named(topic.name);
        let is_allowed = context.access.allows(topic.name);
        // Of one that is named twice the last offset counts, as in Kafka.
        let wanted = topic.partitions.iter();
        let wanted: BTreeMap<i32, i64> = wanted
            .map(|partition| (partition.partition_index, partition.offset))
            .collect();
        if !wanted.is_empty() {
            named.push((topic.name, route, is_allowed, wanted));
        }
    }
    // All partitions delete before any waits, so that their followers work at the same time and a slow one delays no other.
    let mut items = Vec::new();
    for (_, route, is_allowed, wanted) in &named {
        pace.steps(wanted.len()).await;
        items.extend(wanted.iter().map(|it| (route.as_deref(), *is_allowed, it)));
    }
    let deletions =
        items
            .into_iter()
            .map(|(route, is_allowed, (&partition, &before))| async move {
                if !is_allowed {
                    return Err(ErrorCode::TopicAuthorizationFailed);
                }
                let result = delete(shard, route, partition, before, NO_WAIT).await;
                result.map_err(|error| stale.of_partition(error))
            });
    let begun = pipeline.run_all(context.peer, DELETIONS_AT_ONCE_MAX, deletions);
    let mut begun = begun.await.into_iter();
    let mut deleted = Vec::with_capacity(named.len());
    for (name, route, _, wanted) in named {
        let (route, deadline) = (route.as_deref(), context.deadline);
        let mut partitions = Vec::with_capacity(wanted.len());
        for ((partition_index, before), mut result) in wanted.into_iter().zip(&mut begun) {
            pace.step().await;
            let first_result = result;
            if result == Err(ErrorCode::RequestTimedOut) {
                // Repeating the deletion waits for the followers.
                result = delete(shard, route, partition_index, before, deadline).await;
            }
            // The leader may have deleted, even if the wait ends with another error.
            audit::log(&context.access, &result.or(first_result), || {
                let partition = format!("{name}-{partition_index}");
                let before = result.unwrap_or(before);
                Change::new("delete_records", partition, format!("before={before}"))
            });
            partitions.push(DeleteRecordsPartitionResult {
                partition_index,
                low_watermark: result.unwrap_or(NO_LOW_WATERMARK),
                error_code: result.err().unwrap_or(ErrorCode::None) as i16,
            });
        }
        deleted.push((name, partitions));
    }
    let topics: Vec<DeleteRecordsTopicResult<'_>> = deleted
        .iter()
        .map(|(name, partitions)| DeleteRecordsTopicResult {
            name,
            partitions: Array::from(partitions),
        })
        .collect();
    let response = DeleteRecordsResponse {
        topics: Array::from(&topics),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

/// Returns where the partition's log starts then.
async fn delete<I: Io>(
    shard: &Shard<I>,
    route: Option<&TopicRoute<I>>,
    partition: i32,
    before: i64,
    deadline: Instant,
) -> Result<i64, ErrorCode> {
    let route = route.ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let key = PartitionKey {
        topic: route.id,
        partition,
    };
    // A deletion pins its partition, so one that is sent before a move cancels that move.
    if shard.partitions.move_gate.is_closed_for(key) {
        shard.partitions.move_gate.pass().await;
    }
    let place = shard.partitions.place_of(key)?;
    let config = &route.config;
    if config.is_protected || config.is_compact_only() || config.origin == Origin::Mirror {
        return Err(ErrorCode::PolicyViolation);
    }
    match place {
        Place::Here(_) => shard.partitions.delete_records(key, before, deadline).await,
        Place::There(other) => {
            let ask = |call| Question::DeleteRecords(call, key, before, deadline);
            shard.peers.ask(other, ask).await.flatten()
        }
    }
}
