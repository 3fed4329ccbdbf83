//! AlterShareGroupOffsets: sets the start offsets of an empty share group, and drops its other state in those partitions (KIP-932).

use super::arena::Arena;
use super::audit;
use super::staleness::Staleness;
use super::{groups, rosters};
use crate::io::{Gather, Io};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use crate::task::pace::Pace;
use control_api::audit::Change;
use control_api::security::acl::{Operation, ResourceType};
use control_api::share::{NO_START, ShareReset};
use std::collections::BTreeMap;
use wire::messages::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse,
    AlterShareGroupOffsetsResponsePartition as Partition,
    AlterShareGroupOffsetsResponseTopic as Topic,
};
use wire::{ErrorCode, Uuid};

pub(crate) const VERSIONS: Versions = 0..=0;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &AlterShareGroupOffsetsRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let arena = Arena::default();
    let result = alter(services, context, request, &arena)
        .await
        .map_err(|error| rosters::offsets_refusal(request.group_id, error));
    let response = match &result {
        Ok(topics) => AlterShareGroupOffsetsResponse {
            responses: topics.into(),
            ..Default::default()
        },
        Err(refusal) => AlterShareGroupOffsetsResponse {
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

async fn alter<'a, I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &AlterShareGroupOffsetsRequest<'a>,
    arena: &'a Arena,
) -> Result<Vec<Topic<'a>>, ErrorCode> {
    groups::authorize(&context.access, request.group_id)?;
    Staleness::of_coordinator(services).check_coordinator()?;
    groups::report_owner(services, context, request.group_id).await;
    let (image, mut pace) = (services.image(), Pace::default());
    let (mut topics, mut starts) = (Vec::new(), BTreeMap::new());
    for topic in request.topics.iter() {
        pace.steps(1 + topic.partitions.len()).await;
        let record =
            match context
                .access
                .may(Operation::Read, ResourceType::Topic, topic.topic_name)
            {
                true => image
                    .topic(topic.topic_name)
                    .ok_or(ErrorCode::UnknownTopicOrPartition),
                false => Err(ErrorCode::TopicAuthorizationFailed),
            };
        let partitions = topic.partitions.iter().map(|partition| {
            let error = match (record, u32::try_from(partition.partition_index)) {
                (Err(error), _) => error,
                (Ok(_), _) if partition.start_offset < NO_START => ErrorCode::InvalidRequest,
                (Ok(record), Ok(number)) if (number as usize) < record.partitions.len() => {
                    starts.insert((record.id, number), partition.start_offset);
                    ErrorCode::None
                }
                (Ok(_), _) => ErrorCode::UnknownTopicOrPartition,
            };
            Partition {
                partition_index: partition.partition_index,
                error_code: error as i16,
                error_message: rosters::offsets_message(error),
            }
        });
        let topic_id = record.map_or(Uuid::ZERO, |it| Uuid(it.id.0));
        topics.push(Topic {
            topic_name: topic.topic_name,
            topic_id,
            partitions: arena.array(partitions),
        });
    }
    if starts.is_empty() {
        // This creates no group, but an existing one must allow a reset.
        match rosters::require_empty_share_group(services, request.group_id).await {
            Ok(()) | Err(ErrorCode::GroupIdNotFound) => {}
            Err(error) => return Err(error),
        }
    }
    for starts in groups::portions(Vec::from_iter(starts), |_| 0) {
        let reset = ShareReset {
            starts: starts.clone(),
            ..ShareReset::default()
        };
        let result = rosters::reset_shares(services, request.group_id, reset).await;
        for ((topic, partition), start) in starts {
            pace.steps(audit::STEPS_PER_LINE).await;
            audit::log(&context.access, &result, || {
                let topic = image.topics.get(&topic).map_or("", |it| &it.name);
                let details = format!("{topic}-{partition} start={start}");
                Change::new("reset_share_offset", request.group_id, details)
            });
        }
        result?;
    }
    Ok(topics)
}
