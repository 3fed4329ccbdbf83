//! StreamsGroupHeartbeat: a Kafka Streams thread joins, stays or leaves, and learns its tasks (KIP-1071).

use super::arena::Arena;
use super::auto_create::UnderWay;
use super::groups;
use super::rosters::{self, Sender};
use super::streams::internal_topics;
use super::streams::topology::{self, text};
use crate::io::{Gather, Io};
use crate::messages::roster::{
    AWAY, HeartbeatBody, HeartbeatReply, JOINING, NamedTasks, Refusal, RosterAnswer,
    StreamsHeartbeat, StreamsStatus,
};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::Shard;
use crate::shard::services::Services;
use std::rc::Rc;
use wire::Array;
use wire::messages::streams_group_heartbeat::{
    Endpoint, EndpointToPartitions, Status, StreamsGroupHeartbeatRequest,
    StreamsGroupHeartbeatResponse, TaskIds, TaskOffset, TopicPartition,
};

pub(crate) const VERSIONS: Versions = 0..=1;

/// Kafka's defaults.
const TASK_OFFSET_INTERVAL_MS: i32 = 60_000;
const ACCEPTABLE_RECOVERY_LAG: i64 = 10_000;

pub(crate) async fn handle<I: Io>(
    shard: &Rc<Shard<I>>,
    under_way: &UnderWay,
    context: &RequestContext<'_>,
    request: &StreamsGroupHeartbeatRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let mut result = heartbeat(&shard.services, context, request).await;
    if let Ok(HeartbeatReply { streams, .. }) = &mut result {
        let missing = std::mem::take(&mut streams.missing_topics);
        if !missing.is_empty()
            && let Some(failure) = internal_topics::create(shard, under_way, context, missing).await
        {
            let statuses = streams
                .statuses
                .iter_mut()
                .filter(|(status, _)| *status == StreamsStatus::MissingInternalTopics);
            statuses.for_each(|(_, detail)| detail.push_str(&failure));
        }
        // Clients of version 0 fail on a status that they do not know.
        streams.statuses.retain(|(status, _)| {
            context.version() > 0 || *status != StreamsStatus::MissingClientTags
        });
    }
    let arena = Arena::default();
    let response = match &result {
        Ok(reply) => response_of(&arena, request.member_id, reply),
        Err(refusal) => StreamsGroupHeartbeatResponse {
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
    request: &StreamsGroupHeartbeatRequest<'_>,
) -> RosterAnswer {
    groups::authorize(&context.access, request.group_id)?;
    let topics = request
        .topology
        .as_ref()
        .map(topology::topics)
        .unwrap_or_default();
    topology::check_names(&topics)?;
    rosters::authorize_topics(&context.access, topics.iter()).await?;
    let sender = Sender {
        group: request.group_id,
        member: request.member_id,
        epoch: request.member_epoch,
        rack: request.rack_id,
    };
    sender.check()?;
    check(request)?;
    sender
        .send(
            services,
            context,
            HeartbeatBody::Streams(Box::new(convert(request)?)),
        )
        .await
}

fn check(request: &StreamsGroupHeartbeatRequest<'_>) -> Result<(), Refusal> {
    rosters::check_id("InstanceId", request.instance_id)?;
    let owned = [
        &request.active_tasks,
        &request.standby_tasks,
        &request.warmup_tasks,
    ];
    let problem = match request.member_epoch {
        JOINING if request.rebalance_timeout_ms == -1 => {
            "RebalanceTimeoutMs must be provided in first request."
        }
        JOINING
            if owned
                .iter()
                .any(|it| it.as_ref().is_none_or(|tasks| !tasks.is_empty())) =>
        {
            "The task lists must be empty when (re-)joining."
        }
        JOINING if request.topology.is_none() => "Topology must be non-null when (re-)joining.",
        JOINING => return Ok(()),
        AWAY if request.instance_id.is_none() => "InstanceId can't be null.",
        ..AWAY => "MemberEpoch must be greater than or equal to -2.",
        _ if owned.iter().any(|it| it.is_some() != owned[0].is_some()) => {
            "If one task-type is non-null, all must be non-null."
        }
        _ if request.topology.is_some() => "Topology can only be provided when (re-)joining.",
        _ => return Ok(()),
    };
    Err(Refusal::invalid(problem))
}

fn convert(request: &StreamsGroupHeartbeatRequest<'_>) -> Result<StreamsHeartbeat, Refusal> {
    let tasks = |tasks: &Option<Array<'_, TaskIds<'_>>>| {
        let tasks = tasks.iter().flatten();
        NamedTasks::from_iter(
            tasks.map(|it| (it.subtopology_id.to_owned(), it.partitions.iter().collect())),
        )
    };
    let offsets = |offsets: &Array<'_, TaskOffset<'_>>| {
        offsets
            .iter()
            .map(|it| (it.subtopology_id.to_owned(), it.partition, it.offset))
            .collect()
    };
    let tags = request.client_tags.as_ref().map(|tags| {
        tags.iter()
            .map(|it| Ok((text(it.key)?, text(it.value)?)))
            .collect::<Result<_, Refusal>>()
    });
    let endpoint = request
        .user_endpoint
        .as_ref()
        .map(|it| text(it.host).map(|host| (host, it.port)));
    Ok(StreamsHeartbeat {
        instance_id: request.instance_id.map(str::to_owned),
        rebalance_ms: u64::try_from(request.rebalance_timeout_ms).ok(),
        topology: request
            .topology
            .as_ref()
            .map(topology::convert)
            .transpose()?,
        owned: request.active_tasks.is_some().then(|| {
            [
                &request.active_tasks,
                &request.standby_tasks,
                &request.warmup_tasks,
            ]
            .map(tasks)
        }),
        process_id: request.process_id.map(text).transpose()?,
        endpoint: endpoint.transpose()?,
        tags: tags.transpose()?,
        task_offsets: request.task_offsets.as_ref().map(offsets),
        task_end_offsets: request.task_end_offsets.as_ref().map(offsets),
        requests_shutdown: request.shutdown_application,
        endpoint_epoch: request.endpoint_information_epoch,
    })
}

fn response_of<'a>(
    arena: &'a Arena,
    member_id: &'a str,
    reply: &'a HeartbeatReply,
) -> StreamsGroupHeartbeatResponse<'a> {
    let streams = &reply.streams;
    let tasks = |tasks: &'a NamedTasks| {
        arena.array(tasks.iter().map(|(id, partitions)| TaskIds {
            subtopology_id: id,
            partitions: partitions.into(),
        }))
    };
    let partitions = |topics: &'a NamedTasks| {
        arena.array(topics.iter().map(|(topic, partitions)| TopicPartition {
            topic,
            partitions: partitions.into(),
        }))
    };
    let endpoints = streams.endpoints.as_ref().map(|endpoints| {
        arena.array(endpoints.iter().map(|it| EndpointToPartitions {
            user_endpoint: Endpoint {
                host: &it.endpoint.0,
                port: it.endpoint.1,
            },
            active_partitions: partitions(&it.partitions[0]),
            standby_partitions: partitions(&it.partitions[1]),
        }))
    });
    let statuses = streams.statuses.iter().map(|(status, detail)| Status {
        status_code: *status as i8,
        status_detail: detail,
    });
    let is_member = reply.epoch > JOINING;
    StreamsGroupHeartbeatResponse {
        member_id,
        member_epoch: reply.epoch,
        heartbeat_interval_ms: reply.interval_ms as i32,
        task_offset_interval_ms: if is_member {
            TASK_OFFSET_INTERVAL_MS
        } else {
            0
        },
        acceptable_recovery_lag: if is_member {
            ACCEPTABLE_RECOVERY_LAG
        } else {
            -1
        },
        status: Some(arena.array(statuses)),
        active_tasks: streams.tasks.as_ref().map(|[active, _]| tasks(active)),
        standby_tasks: streams.tasks.as_ref().map(|[_, standby]| tasks(standby)),
        warmup_tasks: streams.tasks.as_ref().map(|_| Array::default()),
        endpoint_information_epoch: streams.endpoint_epoch,
        partitions_by_user_endpoint: endpoints,
        ..Default::default()
    }
}
