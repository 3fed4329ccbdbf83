//! ListGroups: the groups that this broker coordinates: those with members, of which its shards know, and those that have committed
//! anything, of which the control plane does.

use super::groups::{CLASSIC, EMPTY, error_code};
use super::staleness::Staleness;
use crate::coordination::ownership::check_coordinator;
use crate::groups::subscription::CONSUMER;
use crate::io::{Gather, Io};
use crate::messages::group::{GroupQuestion, ListedGroup as LiveGroup, ListedGroups, Name};
use crate::partition::placement::routes::ShardId;
use crate::request::access::Access;
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use crate::task::pace::Pace;
use control_api::calls::ListGroups;
use control_api::groups::{GroupSummaries, GroupSummary};
use control_api::image::MetadataImage;
use control_api::security::acl::{CLUSTER_NAME, Operation, ResourceType};
use std::collections::BTreeMap;
use wire::messages::list_groups::{ListGroupsRequest, ListGroupsResponse, ListedGroup};
use wire::{Array, ErrorCode};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=5;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &ListGroupsRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let (groups, error) = match coordinated(services, &services.image()).await {
        Ok(groups) => (visible(&context.access, groups).await, ErrorCode::None),
        Err(error) => (BTreeMap::new(), error),
    };
    let listed = groups.values().map(|group| ListedGroup {
        group_id: &group.name,
        protocol_type: group.protocol_type.as_deref().unwrap_or_default(),
        group_state: group.state,
        group_type: match group.is_consumer {
            true => group.protocol_type.as_deref().unwrap_or(CONSUMER),
            false => CLASSIC,
        },
    });
    let wanted = listed.filter(|group| {
        asks_for(&request.states_filter, group.group_state)
            && asks_for(&request.types_filter, group.group_type)
    });
    let listed: Vec<ListedGroup<'_>> = wanted.collect();
    let response = ListGroupsResponse {
        error_code: error as i16,
        groups: Array::from(&listed),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

/// Describe on the cluster shows every group.
async fn visible(
    access: &Access<'_>,
    groups: BTreeMap<String, LiveGroup>,
) -> BTreeMap<String, LiveGroup> {
    if access.may_silently(Operation::Describe, ResourceType::Cluster, CLUSTER_NAME) {
        return groups;
    }
    let mut pace = Pace::default();
    let mut visible = BTreeMap::new();
    for (name, group) in groups {
        pace.step().await;
        if access.may_silently(Operation::Describe, ResourceType::Group, &name) {
            visible.insert(name, group);
        }
    }
    visible
}

/// An empty filter asks for all; capitals make no difference.
fn asks_for(filter: &Array<'_, &str>, value: &str) -> bool {
    let mut filter = filter.iter();
    filter.len() == 0 || filter.any(|wanted| wanted.eq_ignore_ascii_case(value))
}

/// By name.
async fn coordinated<I: Io>(
    services: &Services<I>,
    image: &MetadataImage,
) -> Result<BTreeMap<String, LiveGroup>, ErrorCode> {
    Staleness::of_coordinator(services).check_coordinator()?;
    let mut groups: BTreeMap<String, LiveGroup> = BTreeMap::new();
    let mut after = None;
    loop {
        let page = services.peers.call_controller(ListGroups { after }).await;
        let GroupSummaries(known) = page.map_err(|error| error_code(&error))?;
        let Some(last) = known.last() else {
            break;
        };
        after = Some(last.name.clone());
        let own = known.into_iter();
        let own =
            own.filter(|group| check_coordinator(image, services.broker, &group.name).is_ok());
        groups.extend(own.map(|group| (group.name.clone(), without_members(group))));
    }
    for home in (0..services.peers.count()).map(ShardId) {
        let ListedGroups(live) = services
            .peers
            .ask_coordinator(home, GroupQuestion::List)
            .await?;
        for mut group in live {
            // A group that a JoinGroup has just brought into memory has the protocol type of its last stored generation.
            let stored = groups
                .remove(&group.name)
                .filter(|stored| !stored.is_consumer);
            let stored_type = stored.and_then(|stored| stored.protocol_type);
            group.protocol_type = group.protocol_type.or(stored_type);
            groups.insert(group.name.clone(), group);
        }
    }
    Ok(groups)
}

fn without_members(group: GroupSummary) -> LiveGroup {
    LiveGroup {
        name: group.name,
        is_consumer: group.is_consumer,
        state: EMPTY,
        protocol_type: group.protocol_type.map(Name::from),
    }
}
