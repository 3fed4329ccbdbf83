//! ShareAcknowledge: accepts, releases, rejects or renews acquired records (KIP-932). A success is durable.

use super::arena::Arena;
use super::leader_hints::LeaderHints;
use super::share::acks::Acks;
use super::share::sessions::{self, CLOSING_EPOCH, OPENING_EPOCH, ShareSessions};
use crate::io::{Gather, Io};
use crate::messages::roster::Refusal;
use crate::partition::placement::routes::PartitionKey;
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::Shard;
use crate::task::pace::Pace;
use control_api::ids::TopicId;
use wire::messages::share_acknowledge::{
    LeaderIdAndEpoch, NodeEndpoint, PartitionData, ShareAcknowledgeRequest,
    ShareAcknowledgeResponse, ShareAcknowledgeTopicResponse,
};
use wire::{ErrorCode, Uuid};

pub(crate) const VERSIONS: Versions = 1..=2;

pub(crate) async fn handle<I: Io>(
    shard: &Shard<I>,
    sessions: &ShareSessions,
    context: &RequestContext<'_>,
    request: &ShareAcknowledgeRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let result = acknowledge(shard, sessions, context, request).await;
    let (image, arena) = (shard.image(), Arena::default());
    let successors = shard.partitions.lease.successors();
    let mut hints = LeaderHints::new(
        &image,
        successors,
        shard.broker,
        &context.peer.listener.name,
    );
    let mut partition = |(key, error): &(PartitionKey, ErrorCode)| {
        let has_moved = *error == ErrorCode::NotLeaderOrFollower;
        let (leader_id, leader_epoch) = if has_moved {
            hints.leader(key.topic, key.partition).unwrap_or((-1, -1))
        } else {
            (0, 0)
        };
        PartitionData {
            partition_index: key.partition,
            error_code: *error as i16,
            error_message: None,
            current_leader: LeaderIdAndEpoch {
                leader_id,
                leader_epoch,
            },
        }
    };
    let response = match &result {
        Ok((results, lock_ms)) => {
            let topics = results
                .chunk_by(|a, b| a.0.topic == b.0.topic)
                .map(|of_topic| ShareAcknowledgeTopicResponse {
                    topic_id: Uuid(of_topic[0].0.topic.0),
                    partitions: arena.array(of_topic.iter().map(&mut partition)),
                });
            let responses = arena.array(topics);
            let nodes = hints.nodes().map(|node| NodeEndpoint {
                node_id: node.id,
                host: node.host,
                port: node.port,
                rack: node.rack,
            });
            ShareAcknowledgeResponse {
                acquisition_lock_timeout_ms: *lock_ms as i32,
                responses,
                node_endpoints: arena.array(nodes),
                ..Default::default()
            }
        }
        Err(refusal) => ShareAcknowledgeResponse {
            error_code: refusal.error as i16,
            error_message: refusal.message.as_deref(),
            ..Default::default()
        },
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

/// The result of each partition, and the group's lock duration.
async fn acknowledge<I: Io>(
    shard: &Shard<I>,
    sessions: &ShareSessions,
    context: &RequestContext<'_>,
    request: &ShareAcknowledgeRequest<'_>,
) -> Result<(Vec<(PartitionKey, ErrorCode)>, u64), Refusal> {
    let key = sessions::key_of(context, request.group_id, request.member_id)?;
    let used = match request.share_session_epoch {
        OPENING_EPOCH => return Err(ErrorCode::InvalidShareSessionEpoch.into()),
        epoch => sessions.resume(context.peer, &key, epoch)?,
    };
    let (mut acks, mut pace) = (Acks::new(request.is_renew_ack), Pace::default());
    for topic in request.topics.iter() {
        for partition in topic
            .partitions
            .iter()
            .filter(|it| !it.acknowledgement_batches.is_empty())
        {
            pace.steps(1 + partition.acknowledgement_batches.len())
                .await;
            let key = PartitionKey {
                topic: TopicId(topic.topic_id.0),
                partition: partition.partition_index,
            };
            acks.add(
                key,
                partition
                    .acknowledgement_batches
                    .iter()
                    .map(|it| (it.first_offset, it.last_offset, it.acknowledge_types)),
            );
        }
    }
    let results = acks
        .send(shard, &context.access, &used.session.caller)
        .await
        .results()
        .await;
    if request.share_session_epoch == CLOSING_EPOCH {
        sessions.close(shard, &used).await;
    }
    Ok((Vec::from_iter(results), used.session.config(shard).lock_ms))
}
