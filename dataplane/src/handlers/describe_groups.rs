//! DescribeGroups: state and members of classic groups. Any other group is Dead.

use super::authorized_operations;
use super::groups::{self, DEAD, EMPTY, STABLE, not_found};
use crate::coordination::ownership::check_coordinator;
use crate::io::{Gather, Io};
use crate::limits::ADMIN_ITEMS_MAX;
use crate::messages::group::{Description, Name};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use wire::messages::describe_groups::{
    DescribeGroupsRequest, DescribeGroupsResponse, DescribedGroup, DescribedGroupMember,
};
use wire::{Array, ErrorCode};

/// The first version in which a group that does not exist is an error (KIP-1043).
const NOT_FOUND_VERSION: i16 = 6;

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=6;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &DescribeGroupsRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let (access, asked) = (&context.access, request.include_authorized_operations);
    let (names, denied) = groups::split_by_permission(access, request.groups.iter()).await;
    let found = find(services, &names).await;
    let texts: Vec<String> = names.iter().map(|name| not_found(name)).collect();
    let members: Vec<_> = found.iter().map(members_of).collect();
    let groups = names.iter().zip(&found).zip(texts.iter().zip(&members));
    let groups = groups.map(|((name, found), (text, members))| {
        let described = DescribedGroup {
            group_id: name,
            authorized_operations: authorized_operations::of_group(access, name, asked),
            ..Default::default()
        };
        match found {
            Ok(live) => DescribedGroup {
                group_state: live.state,
                protocol_type: live.protocol_type.as_deref().unwrap_or_default(),
                protocol_data: protocol(live).unwrap_or_default(),
                members: Array::from(members),
                ..described
            },
            Err(ErrorCode::GroupIdNotFound) if context.version() < NOT_FOUND_VERSION => {
                DescribedGroup {
                    group_state: DEAD,
                    ..described
                }
            }
            Err(ErrorCode::GroupIdNotFound) => DescribedGroup {
                error_code: ErrorCode::GroupIdNotFound as i16,
                error_message: Some(text),
                group_state: DEAD,
                authorized_operations: authorized_operations::NOT_ASKED,
                ..described
            },
            Err(error) => DescribedGroup {
                error_code: *error as i16,
                group_id: name,
                ..Default::default()
            },
        }
    });
    let denied = denied.iter().map(|group_id| DescribedGroup {
        error_code: ErrorCode::GroupAuthorizationFailed as i16,
        group_id,
        ..Default::default()
    });
    let groups: Vec<DescribedGroup<'_>> = denied.chain(groups).collect();
    let response = DescribeGroupsResponse {
        groups: Array::from(&groups),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

/// What the group has settled on: as in Kafka, nothing is said of it while the group does not agree.
fn protocol(live: &Description) -> Option<&str> {
    live.protocol.as_deref().filter(|_| live.state == STABLE)
}

fn members_of(found: &Result<Description, ErrorCode>) -> Vec<DescribedGroupMember<'_>> {
    let Ok(live) = found else {
        return Vec::new();
    };
    let members = live.members.iter();
    let members = members.map(|member| DescribedGroupMember {
        member_id: &member.member_id,
        group_instance_id: member.instance_id.as_deref(),
        client_id: &member.client_id,
        client_host: &member.client_host,
        member_metadata: match protocol(live) {
            Some(_) => &member.metadata,
            None => &[],
        },
        member_assignment: &member.assignment,
    });
    members.collect()
}

/// Groups with members are known to their coordinators, others to the control plane.
async fn find<I: Io>(
    services: &Services<I>,
    names: &[&str],
) -> Vec<Result<Description, ErrorCode>> {
    if names.len() > ADMIN_ITEMS_MAX {
        let refused = names.iter().map(|_| Err(ErrorCode::PolicyViolation));
        return refused.collect();
    }
    let image = services.image();
    let mut found = groups::describe(services, names).await;
    for (place, name) in names.iter().enumerate() {
        if let Err(error) = check_coordinator(&image, services.broker, name) {
            found[place] = Err(error);
        }
    }
    // A group that a JoinGroup has just brought into memory has the protocol type of its last stored generation.
    let lacks_type = |live: &Option<Description>| {
        live.as_ref()
            .is_none_or(|live| live.protocol_type.is_none())
    };
    let places = (0..names.len()).filter(|place| found[*place].as_ref().is_ok_and(lacks_type));
    let places: Vec<usize> = places.collect();
    let unknown = places.iter().map(|place| names[*place].to_owned());
    let stored = groups::stored(services, unknown.collect()).await;
    for (place, stored) in places.into_iter().zip(stored) {
        match stored {
            Ok(group) if !group.is_consumer => found[place] = Ok(Some(empty(group.protocol_type))),
            Ok(_) | Err(ErrorCode::GroupIdNotFound) => {}
            Err(error) => found[place] = Err(error),
        }
    }
    let found = found.into_iter();
    let found = found.map(|one| one?.ok_or(ErrorCode::GroupIdNotFound));
    found.collect()
}

fn empty(protocol_type: Option<String>) -> Description {
    Description {
        state: EMPTY,
        protocol_type: protocol_type.map(Name::from),
        protocol: None,
        members: Vec::new(),
        subscriptions: None,
    }
}
