//! ShareGroupHeartbeat: a member of a share group joins, stays or leaves (KIP-932).

use super::arena::Arena;
use super::consumer_group_heartbeat::by_topic;
use super::groups;
use super::rosters::{self, Sender};
use super::share::sessions::MEMBER_ID_BYTES_MAX;
use crate::io::{Gather, Io};
use crate::messages::roster::{HeartbeatBody, JOINING, LEAVING, Refusal, RosterAnswer};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use wire::Uuid;
use wire::messages::share_group_heartbeat::{
    Assignment, ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse, TopicPartitions,
};

pub(crate) const VERSIONS: Versions = 1..=1;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &ShareGroupHeartbeatRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let (result, arena) = (
        heartbeat(services, context, request).await,
        Arena::default(),
    );
    let response = match &result {
        Ok(reply) => ShareGroupHeartbeatResponse {
            member_id: Some(request.member_id),
            member_epoch: reply.epoch,
            heartbeat_interval_ms: reply.interval_ms as i32,
            assignment: reply.partitions.as_ref().map(|partitions| {
                let topics = by_topic(partitions).into_iter();
                let topics = topics.map(|(id, numbers)| TopicPartitions {
                    topic_id: Uuid(id.0),
                    partitions: arena.array(numbers),
                });
                Assignment {
                    topic_partitions: arena.array(topics),
                }
            }),
            ..Default::default()
        },
        Err(refusal) => ShareGroupHeartbeatResponse {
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

async fn heartbeat<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &ShareGroupHeartbeatRequest<'_>,
) -> RosterAnswer {
    let topics = request.subscribed_topic_names.as_ref();
    groups::authorize(&context.access, request.group_id)?;
    rosters::authorize_topics(&context.access, topics.into_iter().flatten()).await?;
    let sender = Sender {
        group: request.group_id,
        member: request.member_id,
        epoch: request.member_epoch,
        rack: request.rack_id,
    };
    sender.check()?;
    if sender.member.len() > MEMBER_ID_BYTES_MAX {
        return Err(Refusal::invalid("MemberId is too long."));
    }
    if sender.epoch == JOINING && topics.is_none_or(|it| it.is_empty()) {
        return Err(Refusal::invalid(
            "SubscribedTopicNames must be set in first request.",
        ));
    }
    if sender.epoch < LEAVING {
        return Err(Refusal::invalid("MemberEpoch is invalid."));
    }
    if topics
        .into_iter()
        .flatten()
        .any(|name| name.len() > rosters::TEXT_BYTES_MAX)
    {
        return Err(Refusal::invalid("A topic name is too long."));
    }
    let topics = topics.map(|names| names.iter().map(str::to_owned).collect());
    sender
        .send(services, context, HeartbeatBody::Share { topics })
        .await
}
