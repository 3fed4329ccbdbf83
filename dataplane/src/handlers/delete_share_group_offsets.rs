//! DeleteShareGroupOffsets: deletes an empty share group's state for some topics (KIP-932).

use super::audit;
use super::{groups, rosters};
use crate::io::{Gather, Io};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use crate::task::pace::Pace;
use control_api::audit::Change;
use control_api::security::acl::{Operation, ResourceType};
use control_api::share::ShareReset;
use std::collections::BTreeSet;
use wire::messages::delete_share_group_offsets::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse,
    DeleteShareGroupOffsetsResponseTopic as Topic,
};
use wire::{ErrorCode, Uuid};

pub(crate) const VERSIONS: Versions = 0..=0;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &DeleteShareGroupOffsetsRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let result = delete(services, context, request)
        .await
        .map_err(|error| rosters::offsets_refusal(request.group_id, error));
    let response = match &result {
        Ok(topics) => DeleteShareGroupOffsetsResponse {
            responses: topics.into(),
            ..Default::default()
        },
        Err(refusal) => DeleteShareGroupOffsetsResponse {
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

async fn delete<'a, I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &DeleteShareGroupOffsetsRequest<'a>,
) -> Result<Vec<Topic<'a>>, ErrorCode> {
    let group = request.group_id;
    groups::authorize(&context.access, group)?;
    rosters::require_empty_share_group(services, group).await?;
    let known = BTreeSet::from_iter(
        rosters::share_summaries(services, group)
            .await?
            .into_keys()
            .map(|(topic, _)| topic),
    );
    let (image, mut pace) = (services.image(), Pace::default());
    let (mut topics, mut deleted) = (Vec::new(), BTreeSet::new());
    for topic_name in request.topics.iter().map(|topic| topic.topic_name) {
        pace.step().await;
        let failure = |error: ErrorCode, message: Option<&'static str>| Topic {
            topic_name,
            error_code: error as i16,
            error_message: message.or(rosters::offsets_message(error)),
            ..Default::default()
        };
        topics.push(match image.topic(topic_name) {
            _ if !context
                .access
                .may(Operation::Read, ResourceType::Topic, topic_name) =>
            {
                failure(ErrorCode::TopicAuthorizationFailed, None)
            }
            None => failure(ErrorCode::UnknownTopicOrPartition, None),
            Some(record) if !known.contains(&record.id) => failure(
                ErrorCode::UnknownTopicOrPartition,
                Some("There is no offset information to delete."),
            ),
            Some(record) => {
                deleted.insert(record.id);
                Topic {
                    topic_name,
                    topic_id: Uuid(record.id.0),
                    ..Default::default()
                }
            }
        });
    }
    for deleted_topics in groups::portions(Vec::from_iter(deleted), |_| 0) {
        let reset = ShareReset {
            deleted_topics: deleted_topics.clone(),
            ..ShareReset::default()
        };
        let result = rosters::reset_shares(services, group, reset).await;
        for topic in deleted_topics {
            pace.steps(audit::STEPS_PER_LINE).await;
            audit::log(&context.access, &result, || {
                let topic = image.topics.get(&topic).map_or("", |it| &it.name);
                Change::new("delete_share_offsets", group, format!("topic={topic}"))
            });
        }
        result?;
    }
    Ok(topics)
}
