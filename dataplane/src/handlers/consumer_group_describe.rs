//! ConsumerGroupDescribe: state and members of groups of the consumer protocol (KIP-848). Any other group is not found, as in Kafka: tools ask
//! DescribeGroups then.

use super::authorized_operations;
use super::consumer_group_heartbeat::by_topic;
use super::groups::{self, not_found};
use crate::io::{Gather, Io};
use crate::limits::ADMIN_ITEMS_MAX;
use crate::messages::consumer_group::{ConsumerDescription, Partitions};
use crate::request::access::Access;
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use crate::task::pace::Pace;
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::security::acl::{Operation, ResourceType};
use std::collections::BTreeSet;
use wire::messages::consumer_group_describe::{
    ConsumerGroupAssignment, ConsumerGroupAssignmentTopic, ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse, DescribedConsumerGroup, DescribedConsumerGroupMember,
};
use wire::{Array, ErrorCode, Uuid};

/// Which protocol a member speaks (KIP-1099).
const CLASSIC_MEMBER: i8 = 0;
const CONSUMER_MEMBER: i8 = 1;

const HIDDEN_TOPICS: &str =
    "The group has described topic(s) that the client is not authorized to describe.";

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=1;

/// What a member has and is to have, by topic, with the topics' names.
struct Shares<'a> {
    assigned: Vec<(TopicId, &'a str, Vec<i32>)>,
    target: Vec<(TopicId, &'a str, Vec<i32>)>,
    topics: Vec<&'a str>,
}

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &ConsumerGroupDescribeRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let (access, asked) = (&context.access, request.include_authorized_operations);
    let image = services.image();
    let (names, denied) = groups::split_by_permission(access, request.group_ids.iter()).await;
    let mut found: Vec<_> = match names.len() > ADMIN_ITEMS_MAX {
        true => {
            let refused = names.iter().map(|_| Err(ErrorCode::PolicyViolation));
            refused.collect()
        }
        false => find(services, &names).await,
    };
    if access.has_authorizer() {
        refuse_groups_with_hidden_topics(&image, access, &mut found).await;
    }
    let texts: Vec<String> = names.iter().map(|name| not_found(name)).collect();
    let shares: Vec<Vec<Shares<'_>>> = found.iter().map(|found| shares(&image, found)).collect();
    let assignments: Vec<Vec<_>> = shares
        .iter()
        .map(|of| of.iter().map(assignments).collect())
        .collect();
    let members: Vec<Vec<DescribedConsumerGroupMember<'_>>> = found
        .iter()
        .zip(shares.iter().zip(&assignments))
        .map(|(found, (shares, assignments))| members(found, shares, assignments))
        .collect();
    let groups = names.iter().zip(&texts).zip(found.iter().zip(&members));
    let groups = groups.map(|((name, text), (found, members))| match found {
        Ok(group) => DescribedConsumerGroup {
            group_id: name,
            group_state: group.state,
            group_epoch: group.epoch,
            assignment_epoch: group.assignment_epoch,
            assignor_name: group.assignor,
            members: Array::from(members),
            authorized_operations: authorized_operations::of_group(access, name, asked),
            ..Default::default()
        },
        Err(error) => DescribedConsumerGroup {
            error_code: *error as i16,
            error_message: match error {
                ErrorCode::GroupIdNotFound => Some(text.as_str()),
                ErrorCode::TopicAuthorizationFailed => Some(HIDDEN_TOPICS),
                _ => None,
            },
            group_id: name,
            ..Default::default()
        },
    });
    let denied = denied.iter().map(|group_id| DescribedConsumerGroup {
        error_code: ErrorCode::GroupAuthorizationFailed as i16,
        group_id,
        ..Default::default()
    });
    let groups: Vec<DescribedConsumerGroup<'_>> = denied.chain(groups).collect();
    let response = ConsumerGroupDescribeResponse {
        groups: Array::from(&groups),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

/// An assignment names topics, so the client must be allowed to describe them all (KAFKA-18813).
async fn refuse_groups_with_hidden_topics(
    image: &MetadataImage,
    access: &Access<'_>,
    found: &mut [Result<ConsumerDescription, ErrorCode>],
) {
    let mut pace = Pace::default();
    for group in found {
        let mut topics = BTreeSet::new();
        for member in group.iter().flat_map(|group| &group.members) {
            pace.steps(1 + member.assigned.len() + member.target.len())
                .await;
            topics.extend(member.assigned.union(&member.target).map(|(id, _)| *id));
        }
        for topic in topics.iter().filter_map(|id| image.topics.get(id)) {
            pace.step().await;
            if !access.may(Operation::Describe, ResourceType::Topic, &topic.name) {
                *group = Err(ErrorCode::TopicAuthorizationFailed);
                break;
            }
        }
    }
}

/// Only the control plane knows whether a group without members exists, and which type it has.
async fn find<I: Io>(
    services: &Services<I>,
    names: &[&str],
) -> Vec<Result<ConsumerDescription, ErrorCode>> {
    let mut found = groups::describe_consumers(services, names).await;
    let is_empty = |group: &ConsumerDescription| group.members.is_empty();
    let places = (0..names.len()).filter(|place| found[*place].as_ref().is_ok_and(is_empty));
    let places: Vec<usize> = places.collect();
    let empty = places.iter().map(|place| names[*place].to_owned());
    let stored = groups::stored(services, empty.collect()).await;
    for (place, stored) in places.into_iter().zip(stored) {
        match stored {
            _ if names[place].is_empty() => found[place] = Err(ErrorCode::InvalidGroupId),
            Ok(group) if group.group_type() == "consumer" => {}
            Ok(_) => found[place] = Err(ErrorCode::GroupIdNotFound),
            Err(error) => found[place] = Err(error),
        }
    }
    found
}

fn shares<'a>(
    image: &'a MetadataImage,
    found: &'a Result<ConsumerDescription, ErrorCode>,
) -> Vec<Shares<'a>> {
    let named = |partitions: &Partitions| {
        let topics = by_topic(partitions).into_iter();
        // One that was deleted a moment ago has no name any more.
        let named = topics.filter_map(|(topic, numbers)| {
            let name = image.topics.get(&topic)?.name.as_str();
            Some((topic, name, numbers))
        });
        named.collect()
    };
    let members = found.iter().flat_map(|group| &group.members);
    let shares = members.map(|member| Shares {
        assigned: named(&member.assigned),
        target: named(&member.target),
        topics: member.topics.iter().map(String::as_str).collect(),
    });
    shares.collect()
}

type Topics<'a> = Vec<ConsumerGroupAssignmentTopic<'a>>;

fn assignments<'a>(shares: &'a Shares<'a>) -> (Topics<'a>, Topics<'a>) {
    let topics = |of: &'a [(TopicId, &'a str, Vec<i32>)]| {
        let topics = of.iter();
        let topics = topics.map(
            |(topic, topic_name, partitions)| ConsumerGroupAssignmentTopic {
                topic_id: Uuid(topic.0),
                topic_name,
                partitions: Array::from(partitions),
            },
        );
        topics.collect()
    };
    (topics(&shares.assigned), topics(&shares.target))
}

fn members<'a>(
    found: &'a Result<ConsumerDescription, ErrorCode>,
    shares: &'a [Shares<'a>],
    assignments: &'a [(Topics<'a>, Topics<'a>)],
) -> Vec<DescribedConsumerGroupMember<'a>> {
    let members = found.iter().flat_map(|group| &group.members);
    let members = members.zip(shares.iter().zip(assignments));
    let members =
        members.map(
            |(member, (shares, (assigned, target)))| DescribedConsumerGroupMember {
                member_id: &member.member_id,
                instance_id: member.instance_id.as_deref(),
                rack_id: member.rack.as_deref(),
                member_epoch: member.epoch,
                client_id: &member.client_id,
                client_host: &member.client_host,
                subscribed_topic_names: Array::from(&shares.topics),
                subscribed_topic_regex: Some(member.regex.as_deref().unwrap_or_default()),
                assignment: ConsumerGroupAssignment {
                    topic_partitions: Array::from(assigned),
                },
                target_assignment: ConsumerGroupAssignment {
                    topic_partitions: Array::from(target),
                },
                member_type: match member.speaks_classic {
                    true => CLASSIC_MEMBER,
                    false => CONSUMER_MEMBER,
                },
            },
        );
    members.collect()
}
