//! StreamsGroupDescribe: the topology and the members of Streams groups (KIP-1071).

use super::arena::Arena;
use super::{authorized_operations, rosters};
use crate::io::{Gather, Io};
use crate::messages::roster::{RosterDescription, TaskProgress, name_tasks};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use control_api::groups::roster::{Roster, RosterKind, RosterMember, StreamsMember, Task};
use control_api::groups::topology::{self as stored, InternalTopic};
use std::collections::BTreeMap;
use wire::Array;
use wire::messages::streams_group_describe::{
    Assignment, DescribedGroup, Endpoint, KeyValue, Member, StreamsGroupDescribeRequest,
    StreamsGroupDescribeResponse, Subtopology, TaskIds, TaskOffset, TopicInfo, Topology,
};

pub(crate) const VERSIONS: Versions = 0..=1;

/// The status of a topology description. Kafka stores descriptions only with a plug-in.
const NOT_STORED: i8 = 1;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &StreamsGroupDescribeRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let (access, arena) = (&context.access, Arena::default());
    let topics_of = |roster: &Roster| {
        roster
            .topology
            .iter()
            .flat_map(stored::Topology::topics)
            .cloned()
            .collect()
    };
    let described = rosters::describe(
        services,
        access,
        request.group_ids.iter(),
        RosterKind::Streams,
        topics_of,
    )
    .await;
    let groups = described.iter().map(|(group_id, result)| match result {
        Ok(group) => DescribedGroup {
            group_id,
            group_state: group.state,
            group_epoch: group.roster.epoch,
            assignment_epoch: group.assignment_epoch,
            topology: group
                .roster
                .topology
                .as_ref()
                .map(|it| topology(&arena, it)),
            members: members(&arena, group),
            authorized_operations: authorized_operations::of_group(
                access,
                group_id,
                request.include_authorized_operations,
            ),
            topology_description_status: if request.include_topology_description {
                NOT_STORED
            } else {
                0
            },
            assignor_name: Some("sticky"),
            ..Default::default()
        },
        Err(refusal) => DescribedGroup {
            error_code: refusal.error as i16,
            error_message: refusal.message.as_deref(),
            group_id,
            ..Default::default()
        },
    });
    let response = StreamsGroupDescribeResponse {
        groups: arena.array(groups),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

fn topology<'a>(arena: &'a Arena, topology: &'a stored::Topology) -> Topology<'a> {
    let topics = |topics: &'a [InternalTopic]| {
        arena.array(topics.iter().map(|it| TopicInfo {
            name: &it.name,
            partitions: it.partitions,
            replication_factor: it.replication_factor,
            topic_configs: pairs(arena, &it.configs),
        }))
    };
    let subtopologies = topology.subtopologies.iter().map(|it| Subtopology {
        subtopology_id: &it.id,
        source_topics: arena.names(&it.sources),
        repartition_sink_topics: arena.names(&it.repartition_sinks),
        state_changelog_topics: topics(&it.changelogs),
        repartition_source_topics: topics(&it.repartition_sources),
    });
    Topology {
        epoch: topology.epoch,
        subtopologies: Some(arena.array(subtopologies)),
    }
}

fn members<'a>(arena: &'a Arena, group: &'a RosterDescription) -> Array<'a, Member<'a>> {
    let members = group.roster.members.iter().zip(&group.progress);
    arena.array(members.filter_map(|(it, progress)| match it {
        RosterMember::Streams(it) => {
            Some(member(arena, group.roster.topology.as_ref()?, it, progress))
        }
        RosterMember::Share(_) => None,
    }))
}

fn member<'a>(
    arena: &'a Arena,
    topology: &'a stored::Topology,
    member: &'a StreamsMember,
    progress: &TaskProgress,
) -> Member<'a> {
    let tasks = |tasks: &mut dyn Iterator<Item = &Task>| {
        let named = name_tasks(topology, tasks).into_iter();
        arena.array(named.map(|(id, partitions)| TaskIds {
            subtopology_id: arena.text(&id),
            partitions: arena.array(partitions),
        }))
    };
    let offsets = |offsets: &BTreeMap<Task, i64>| {
        arena.array(offsets.iter().filter_map(|((index, partition), offset)| {
            let subtopology_id = &topology.subtopologies.get(*index as usize)?.id;
            Some(TaskOffset {
                subtopology_id,
                partition: *partition as i32,
                offset: *offset,
            })
        }))
    };
    let (assigned, target) = (&member.assigned, &progress.target);
    Member {
        member_id: &member.info.id,
        member_epoch: member.info.epoch,
        instance_id: member.instance_id.as_deref(),
        rack_id: member.info.rack.as_deref(),
        client_id: &member.info.client_id,
        client_host: &member.info.client_host,
        topology_epoch: member.topology_epoch,
        process_id: &member.process_id,
        user_endpoint: member
            .endpoint
            .as_ref()
            .map(|(host, port)| Endpoint { host, port: *port }),
        client_tags: pairs(arena, &member.tags),
        task_offsets: offsets(&progress.offsets),
        task_end_offsets: offsets(&progress.end_offsets),
        assignment: Assignment {
            active_tasks: tasks(&mut assigned.active.keys()),
            standby_tasks: tasks(&mut assigned.standby.iter()),
            ..Default::default()
        },
        target_assignment: Assignment {
            active_tasks: tasks(&mut target.active.iter()),
            standby_tasks: tasks(&mut target.standby.iter()),
            ..Default::default()
        },
        is_classic: false,
    }
}

fn pairs<'a>(arena: &'a Arena, map: &'a BTreeMap<String, String>) -> Array<'a, KeyValue<'a>> {
    arena.array(map.iter().map(|(key, value)| KeyValue { key, value }))
}
