//! DescribeProducers: which idempotent producers the leader of a partition remembers, and how far they have come (KIP-664).

use super::admin;
use super::new_topics::is_topic_name;
use super::staleness::Staleness;
use crate::io::{Gather, Io};
use crate::partition::ActiveProducer;
use crate::partition::placement::routes::{PartitionKey, Place, Readable, TopicRoute};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::Shard;
use crate::shard::calls::question::Question;
use crate::task::pace::Pace;
use control_api::security::acl::ResourceType;
use wire::messages::describe_producers::{
    DescribeProducersRequest, DescribeProducersResponse, PartitionResponse, ProducerState,
    TopicResponse,
};
use wire::{Array, ErrorCode};

/// A partition, its producers, and the message of an error that concerns its whole topic.
type Described = (
    i32,
    Result<Vec<ProducerState>, ErrorCode>,
    Option<&'static str>,
);

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=0;

pub(crate) async fn handle<I: Io>(
    shard: &Shard<I>,
    context: &RequestContext<'_>,
    request: &DescribeProducersRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let mut pace = Pace::default();
    let mut described = Vec::with_capacity(request.topics.len());
    for topic in &request.topics {
        pace.step().await;
        let stale = Staleness::of(&shard.services);
        let route = shard.partitions.topic_named(topic.name);
        let refusal = if !is_topic_name(topic.name) {
            Some((ErrorCode::InvalidTopicException, "Topic name is invalid."))
        } else if !context.access.allows(topic.name) {
            Some(admin::denial(ResourceType::Topic))
        } else if route.is_none() && stale.check_leader().is_ok() {
            let message = "This server does not host this topic-partition.";
            Some((ErrorCode::UnknownTopicOrPartition, message))
        } else {
            None
        };
        let (error, message) = refusal.unzip();
        let mut partitions = Vec::with_capacity(topic.partition_indexes.len());
        for partition in topic.partition_indexes {
            let producers = match error.map_or(stale.check_leader(), Err) {
                Ok(()) => producers(shard, route.as_deref(), partition).await,
                Err(error) => Err(error),
            };
            pace.steps(1 + producers.as_ref().map_or(0, Vec::len)).await;
            partitions.push((partition, producers.map(|all| states(&all)), message));
        }
        described.push((topic.name, partitions));
    }
    let topics: Vec<(&str, Vec<PartitionResponse<'_>>)> = described
        .iter()
        .map(|(name, partitions)| (*name, partitions.iter().map(partition_response).collect()))
        .collect();
    let topics: Vec<TopicResponse<'_>> = topics
        .iter()
        .map(|(name, partitions)| TopicResponse {
            name,
            partitions: Array::from(partitions),
        })
        .collect();
    let response = DescribeProducersResponse {
        topics: Array::from(&topics),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

async fn producers<I: Io>(
    shard: &Shard<I>,
    route: Option<&TopicRoute<I>>,
    partition: i32,
) -> Result<Vec<ActiveProducer>, ErrorCode> {
    let route = route.ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let key = PartitionKey {
        topic: route.id,
        partition,
    };
    let ask_owner = async || {
        // A move replaces the route.
        let route = shard.partitions.topic_with_id(key.topic);
        let route = route.ok_or(ErrorCode::UnknownTopicOrPartition)?;
        match route.replica(partition, &Readable::any())? {
            Place::Here(partition) => Ok(partition.log().producer_table().producers()),
            Place::There(other) => {
                let ask = |call| Question::Producers(call, key);
                shard.peers.ask(other, ask).await.flatten()
            }
        }
    };
    shard.partitions.move_gate.retry(key, ask_owner).await
}

fn states(producers: &[ActiveProducer]) -> Vec<ProducerState> {
    let states = producers.iter().map(|producer| ProducerState {
        producer_id: producer.id,
        producer_epoch: i32::from(producer.epoch),
        last_sequence: producer.last_sequence,
        last_timestamp: producer.last_ms,
        // Markers carry the transaction number in this field.
        coordinator_epoch: producer.marker_number.unwrap_or(-1),
        current_txn_start_offset: producer.first_offset.map_or(-1, |offset| offset.0),
    });
    states.collect()
}

fn partition_response(
    (partition_index, states, error_message): &Described,
) -> PartitionResponse<'_> {
    let error = states.as_ref().err().copied().unwrap_or(ErrorCode::None);
    PartitionResponse {
        partition_index: *partition_index,
        error_code: error as i16,
        error_message: *error_message,
        active_producers: states.as_ref().map_or(Array::default(), Array::from),
    }
}
