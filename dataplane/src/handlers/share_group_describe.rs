//! ShareGroupDescribe: the state and the members of share groups (KIP-932).

use super::arena::Arena;
use super::consumer_group_heartbeat::by_topic;
use super::{authorized_operations, rosters};
use crate::io::{Gather, Io};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use control_api::groups::roster::{Roster, RosterKind, RosterMember, ShareMember};
use control_api::image::MetadataImage;
use std::collections::BTreeSet;
use wire::Uuid;
use wire::messages::share_group_describe::{
    Assignment, DescribedGroup, Member, ShareGroupDescribeRequest, ShareGroupDescribeResponse,
    TopicPartitions,
};

pub(crate) const VERSIONS: Versions = 1..=1;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &ShareGroupDescribeRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let (access, image, arena) = (&context.access, services.image(), Arena::default());
    let topics_of = |roster: &Roster| {
        let ids = BTreeSet::from_iter(
            members(roster)
                .flat_map(|it| &it.assigned)
                .map(|(id, _)| id),
        );
        ids.into_iter()
            .filter_map(|id| Some(image.topics.get(id)?.name.clone()))
            .collect()
    };
    let described = rosters::describe(
        services,
        access,
        request.group_ids.iter(),
        RosterKind::Share,
        topics_of,
    )
    .await;
    let groups = described.iter().map(|(group_id, result)| match result {
        Ok(group) => DescribedGroup {
            group_id,
            group_state: group.state,
            group_epoch: group.roster.epoch,
            assignment_epoch: group.assignment_epoch,
            assignor_name: "simple",
            members: arena.array(members(&group.roster).map(|it| member(&arena, &image, it))),
            authorized_operations: authorized_operations::of_group(
                access,
                group_id,
                request.include_authorized_operations,
            ),
            ..Default::default()
        },
        Err(refusal) => DescribedGroup {
            error_code: refusal.error as i16,
            error_message: refusal.message.as_deref(),
            group_id,
            ..Default::default()
        },
    });
    let response = ShareGroupDescribeResponse {
        groups: arena.array(groups),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

fn members(roster: &Roster) -> impl Iterator<Item = &ShareMember> {
    roster.members.iter().filter_map(|member| match member {
        RosterMember::Share(member) => Some(member),
        RosterMember::Streams(_) => None,
    })
}

fn member<'a>(arena: &'a Arena, image: &'a MetadataImage, member: &'a ShareMember) -> Member<'a> {
    let topics = by_topic(&member.assigned)
        .into_iter()
        .filter_map(|(id, numbers)| {
            Some(TopicPartitions {
                topic_id: Uuid(id.0),
                topic_name: &image.topics.get(&id)?.name,
                partitions: arena.array(numbers),
            })
        });
    Member {
        member_id: &member.info.id,
        rack_id: member.info.rack.as_deref(),
        member_epoch: member.info.epoch,
        client_id: &member.info.client_id,
        client_host: &member.info.client_host,
        subscribed_topic_names: arena.names(member.topics.iter()),
        assignment: Assignment {
            topic_partitions: arena.array(topics),
        },
    }
}
