//! ConsumerGroupHeartbeat: a member of the consumer protocol joins, says that it is alive and what it reads, or leaves (KIP-848).

use super::groups::{self, ask_about_members};
use super::staleness::Staleness;
use crate::groups::consumer::assignors::Assignor;
use crate::io::{Gather, Io};
use crate::messages::consumer_group::{Beat, BeatAnswer, Departure, Partitions};
use crate::messages::group::{GroupQuestion, Name};
use crate::request::access::Access;
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::{respond, respond_in_turns};
use crate::shard::services::Services;
use crate::task::pace::Pace;
use control_api::ids::TopicId;
use control_api::security::acl::{Operation, ResourceType};
use std::collections::BTreeMap;
use topic_pattern::{PatternError, TopicPattern};
use wire::messages::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatAssignment, ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse, ConsumerGroupHeartbeatResponseTopicPartitions,
};
use wire::{Array, ErrorCode, Uuid};

/// The first version whose members draw their ids themselves (KIP-1082).
const OWN_ID_VERSION: i16 = 1;

/// What a member says for its epoch that leaves.
const LEAVES: i32 = -1;
/// And if it will be back with its instance id.
const RETURNS: i32 = -2;

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=1;

/// What is wrong with a request, and how Kafka says so.
type Refusal = (ErrorCode, &'static str);

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &ConsumerGroupHeartbeatRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    if let Err(error) = authorize(&context.access, request).await {
        let response = ConsumerGroupHeartbeatResponse {
            error_code: error as i16,
            ..Default::default()
        };
        return respond(answer, context.to, |writer, version| {
            response.encode(writer, version)
        });
    }
    let id = match request.member_id {
        "" => new_id(services),
        own => Name::from(own),
    };
    let beaten = match check(context.version(), request) {
        Ok(()) => {
            let fault = regex_fault(request);
            let beaten = ask(services, context, request, &id, fault.is_some()).await;
            beaten.map_err(|error| match error {
                ErrorCode::InvalidRegularExpression => (error, fault),
                _ => (error, explanation(error, request.member_epoch == 0)),
            })
        }
        Err((error, text)) => Err((error, Some(text))),
    };
    let assignment = beaten
        .as_ref()
        .ok()
        .and_then(|beaten| beaten.assignment.as_ref());
    let topics = assignment.map(by_topic);
    let topics: Option<Vec<_>> = topics.as_ref().map(|topics| {
        let topics = topics.iter();
        let topics =
            topics.map(
                |(topic, partitions)| ConsumerGroupHeartbeatResponseTopicPartitions {
                    topic_id: Uuid(topic.0),
                    partitions: Array::from(partitions),
                },
            );
        topics.collect()
    });
    let response = match &beaten {
        Ok(beaten) => ConsumerGroupHeartbeatResponse {
            member_id: Some(&id),
            member_epoch: beaten.epoch,
            heartbeat_interval_ms: i32::try_from(beaten.interval_ms).unwrap_or(i32::MAX),
            assignment: topics
                .as_ref()
                .map(|topics| ConsumerGroupHeartbeatAssignment {
                    topic_partitions: Array::from(topics),
                }),
            ..Default::default()
        },
        Err((error, text)) => ConsumerGroupHeartbeatResponse {
            error_code: *error as i16,
            error_message: *text,
            ..Default::default()
        },
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

/// An assignment would reveal that a subscribed topic exists, so the member must be allowed to describe it (KAFKA-18813). The coordinator
/// does the same for the topics that a pattern matches.
async fn authorize(
    access: &Access<'_>,
    request: &ConsumerGroupHeartbeatRequest<'_>,
) -> Result<(), ErrorCode> {
    if !access.has_authorizer() {
        return Ok(());
    }
    groups::authorize(access, request.group_id)?;
    let mut pace = Pace::default();
    for topic in request.subscribed_topic_names.iter().flatten() {
        pace.step().await;
        if !access.may(Operation::Describe, ResourceType::Topic, topic) {
            return Err(ErrorCode::TopicAuthorizationFailed);
        }
    }
    Ok(())
}

/// The messages of the errors that a group returns.
fn explanation(error: ErrorCode, joins: bool) -> Option<&'static str> {
    match error {
        ErrorCode::UnknownMemberId => Some("The member is not in the group."),
        ErrorCode::FencedMemberEpoch => Some(
            "The member epoch is not the current one. The member must abandon its partitions and rejoin.",
        ),
        ErrorCode::FencedInstanceId => Some("Another member has taken over this instance id."),
        ErrorCode::UnreleasedInstanceId => {
            Some("The member that has this instance id has not left the group.")
        }
        ErrorCode::GroupIdNotFound if !joins => {
            Some("The group does not exist, or is not a consumer group.")
        }
        ErrorCode::GroupIdNotFound => Some(
            "The group has members of the classic protocol and cannot be upgraded: they use a custom assignor or are not consumers, \
             or group.consumer.migration.policy or group.consumer.max.size forbids it.",
        ),
        ErrorCode::GroupMaxSizeReached => Some(
            "The group has reached group.consumer.max.size, or the coordinator has no capacity to store this member and its subscription.",
        ),
        _ => None,
    }
}

fn new_id<I: Io>(services: &Services<I>) -> Name {
    let random = [services.io.random_u64(), services.io.random_u64()];
    let bytes = (u128::from(random[0]) << 64) | u128::from(random[1]);
    Name::from(Uuid(bytes.to_be_bytes()).to_string())
}

/// As in Kafka's `GroupMetadataManager`.
fn check(version: i16, request: &ConsumerGroupHeartbeatRequest<'_>) -> Result<(), Refusal> {
    let invalid = |text| Err((ErrorCode::InvalidRequest, text));
    let is_blank = |text: Option<&str>| text.is_some_and(|text| text.trim().is_empty());
    let joins = request.member_epoch == 0;
    if is_blank(Some(request.group_id)) {
        return invalid("GroupId can't be empty.");
    }
    if is_blank(request.instance_id) {
        return invalid("InstanceId can't be empty.");
    }
    if is_blank(request.rack_id) {
        return invalid("RackId can't be empty.");
    }
    if (version >= OWN_ID_VERSION || !joins) && is_blank(Some(request.member_id)) {
        return invalid("MemberId can't be empty.");
    }
    if request.member_epoch < RETURNS {
        return invalid("MemberEpoch is invalid.");
    }
    if request.member_epoch == RETURNS && request.instance_id.is_none() {
        return invalid("InstanceId can't be null.");
    }
    if joins {
        if request.rebalance_timeout_ms == -1 {
            return invalid("RebalanceTimeoutMs must be provided in first request.");
        }
        if request
            .topic_partitions
            .as_ref()
            .is_none_or(|owned| !owned.is_empty())
        {
            return invalid("TopicPartitions must be empty when (re-)joining.");
        }
        if request.subscribed_topic_names.is_none() && request.subscribed_topic_regex.is_none() {
            return invalid(
                "Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining.",
            );
        }
    }
    let assignor = request.server_assignor.map(Assignor::of_name);
    if assignor == Some(None) {
        let text = "ServerAssignor is not supported. Supported assignors: uniform, range.";
        return Err((ErrorCode::UnsupportedAssignor, text));
    }
    Ok(())
}

/// The error message for an invalid pattern.
fn regex_fault(request: &ConsumerGroupHeartbeatRequest<'_>) -> Option<&'static str> {
    match TopicPattern::check(request.subscribed_topic_regex?) {
        Ok(()) => None,
        Err(PatternError::TooLarge) => {
            Some("SubscribedTopicRegex is too large or nested too deeply.")
        }
        Err(_) => Some("SubscribedTopicRegex is not a valid regular expression."),
    }
}

async fn ask<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &ConsumerGroupHeartbeatRequest<'_>,
    id: &Name,
    is_regex_invalid: bool,
) -> BeatAnswer {
    Staleness::of_coordinator(services).check_coordinator()?;
    if request.member_epoch == 0 {
        super::groups::report_owner(services, context, request.group_id).await;
    }
    let instance_id = request.instance_id.map(Name::from);
    let asked: Result<BeatAnswer, ErrorCode> = match request.member_epoch {
        LEAVES | RETURNS => {
            let departure = Departure {
                member_id: id.clone(),
                instance_id,
                returns: request.member_epoch == RETURNS,
            };
            let question = |call, group| GroupQuestion::Depart(call, group, departure);
            ask_about_members(services, request.group_id, question).await
        }
        _ => {
            let beat = Box::new(Beat {
                member_id: id.clone(),
                instance_id,
                epoch: request.member_epoch,
                rack: request.rack_id.map(str::to_owned),
                client_id: context.client_id.unwrap_or_default().to_owned(),
                client_host: format!("/{}", context.peer.address.ip()),
                rebalance_ms: u64::try_from(request.rebalance_timeout_ms).ok(),
                topics: request
                    .subscribed_topic_names
                    .as_ref()
                    .map(|names| names.iter().map(str::to_owned).collect()),
                regex: request.subscribed_topic_regex.map(str::to_owned),
                is_regex_invalid,
                viewer: context.access.viewer(),
                assignor: request.server_assignor.map(str::to_owned),
                owned: owned(request).await,
            });
            let question = |call, group| GroupQuestion::Beat(call, group, beat);
            ask_about_members(services, request.group_id, question).await
        }
    };
    asked.flatten()
}

async fn owned(request: &ConsumerGroupHeartbeatRequest<'_>) -> Option<Partitions> {
    let mut owned = Partitions::new();
    let mut pace = Pace::default();
    for topic in request.topic_partitions.as_ref()? {
        for partition in &topic.partitions {
            pace.step().await;
            owned
                .extend(u32::try_from(partition).map(|number| (TopicId(topic.topic_id.0), number)));
        }
    }
    Some(owned)
}

/// As messages have them.
pub(super) fn by_topic(partitions: &Partitions) -> BTreeMap<TopicId, Vec<i32>> {
    let mut topics: BTreeMap<TopicId, Vec<i32>> = BTreeMap::new();
    for (topic, partition) in partitions {
        topics.entry(*topic).or_default().push(*partition as i32);
    }
    topics
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_no_member_may_say_is_refused() {
        let joins = ConsumerGroupHeartbeatRequest {
            group_id: "g",
            member_id: "m",
            rebalance_timeout_ms: 1,
            subscribed_topic_names: Some(Array::default()),
            topic_partitions: Some(Array::default()),
            ..Default::default()
        };
        let code = |request: ConsumerGroupHeartbeatRequest<'_>| {
            check(1, &request).err().map(|(error, _)| error)
        };
        let invalid = Some(ErrorCode::InvalidRequest);
        assert_eq!(code(joins.clone()), None);
        let with = |change: fn(&mut ConsumerGroupHeartbeatRequest<'_>)| {
            let mut request = joins.clone();
            change(&mut request);
            code(request)
        };
        assert_eq!(with(|request| request.group_id = " "), invalid);
        assert_eq!(with(|request| request.member_id = ""), invalid);
        assert_eq!(with(|request| request.member_epoch = -3), invalid);
        assert_eq!(with(|request| request.member_epoch = RETURNS), invalid);
        assert_eq!(with(|request| request.rebalance_timeout_ms = -1), invalid);
        assert_eq!(with(|request| request.topic_partitions = None), invalid);
        assert_eq!(
            with(|request| request.subscribed_topic_names = None),
            invalid
        );
        let unknown = with(|request| request.server_assignor = Some("best"));
        assert_eq!(unknown, Some(ErrorCode::UnsupportedAssignor));
        for pattern in ["(t", "((x?){240}){240}"] {
            let request = ConsumerGroupHeartbeatRequest {
                subscribed_topic_regex: Some(pattern),
                ..joins.clone()
            };
            assert!(regex_fault(&request).is_some(), "{pattern}");
        }
        assert_eq!(regex_fault(&joins), None);
    }
}
