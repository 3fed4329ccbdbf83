//! OffsetForLeaderEpoch: where a leader epoch ends in this broker's log, so that a reader finds out whether what it has read
//! was cut off since (KIP-320).

use super::staleness::Staleness;
use crate::io::{Gather, Io};
use crate::partition::placement::routes::{PartitionKey, Place, TopicRoute};
use crate::partition::{EpochEnd, EpochQuery};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::Shard;
use crate::shard::calls::question::Question;
use crate::task::pace::Pace;
use control_api::security::acl::{CLUSTER_NAME, Operation, ResourceType};
use wire::messages::offset_for_leader_epoch::{
    EpochEndOffset, OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition, OffsetForLeaderTopicResult,
};
use wire::{Array, ErrorCode};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 2..=4;

pub(crate) async fn handle<I: Io>(
    shard: &Shard<I>,
    context: &RequestContext<'_>,
    request: &OffsetForLeaderEpochRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let access = &context.access;
    let may_see_all = access.may_silently(
        Operation::ClusterAction,
        ResourceType::Cluster,
        CLUSTER_NAME,
    );
    let mut found = Vec::with_capacity(request.topics.len());
    let mut pace = Pace::default();
    for topic in &request.topics {
        let is_allowed = may_see_all || access.allows(topic.topic);
        // Looked up once: the name may be as long as all of its partitions together.
        let stale = Staleness::of(&shard.services);
        let route = shard.partitions.topic_named(topic.topic);
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        pace.step().await;
        for partition in &topic.partitions {
            pace.step().await;
            let result = match is_allowed {
                true => epoch_end(shard, route.as_deref(), &partition).await,
                false => Err(ErrorCode::TopicAuthorizationFailed),
            };
            partitions.push(partition_response(
                partition.partition,
                result.map_err(|it| stale.of_partition(it)),
            ));
        }
        found.push((topic.topic, partitions));
    }
    let topics: Vec<OffsetForLeaderTopicResult<'_>> = found
        .iter()
        .map(|(topic, partitions)| OffsetForLeaderTopicResult {
            topic,
            partitions: Array::from(partitions),
        })
        .collect();
    let response = OffsetForLeaderEpochResponse {
        topics: Array::from(&topics),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

async fn epoch_end<I: Io>(
    shard: &Shard<I>,
    route: Option<&TopicRoute<I>>,
    partition: &OffsetForLeaderPartition,
) -> Result<EpochEnd, ErrorCode> {
    let route = route.ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let key = PartitionKey {
        topic: route.id,
        partition: partition.partition,
    };
    let query = EpochQuery {
        current_leader_epoch: partition.current_leader_epoch,
        epoch: partition.leader_epoch,
    };
    let ask_owner = async || match shard.partitions.place_of(key) {
        Ok(Place::Here(_)) => shard.partitions.epoch_end(key, query),
        Ok(Place::There(other)) => {
            let ask = |call| Question::EpochEnd(call, key, query);
            shard.peers.ask(other, ask).await.flatten()
        }
        Err(error) => Err(error),
    };
    shard.partitions.move_gate.retry(key, ask_owner).await
}

fn partition_response(partition: i32, result: Result<EpochEnd, ErrorCode>) -> EpochEndOffset {
    match result {
        Ok(end) => EpochEndOffset {
            error_code: ErrorCode::None as i16,
            partition,
            leader_epoch: end.leader_epoch,
            end_offset: end.end_offset,
        },
        Err(error) => EpochEndOffset {
            error_code: error as i16,
            partition,
            ..Default::default()
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_comes_without_an_epoch_or_offset() {
        let failed = partition_response(3, Err(ErrorCode::FencedLeaderEpoch));
        assert_eq!((failed.leader_epoch, failed.end_offset), (-1, -1));
        assert_eq!((failed.partition, failed.error_code), (3, 74));
    }
}
