//! What the handlers of share groups and Streams groups have in common: heartbeats, descriptions and offsets.

use super::admin;
use super::groups::{self, ask_about_members, ask_coordinators, error_code};
use crate::io::Io;
use crate::limits::ADMIN_ITEMS_MAX;
use crate::messages::group::{GroupAnswer, GroupQuestion};
use crate::messages::roster::{
    Heartbeat, HeartbeatBody, Refusal, RosterAnswer, RosterDescription, RosterDescriptions,
};
use crate::request::access::Access;
use crate::request::context::RequestContext;
use crate::shard::services::Services;
use crate::task::pace::Pace;
use control_api::calls::DescribeShares;
use control_api::groups::roster::{Roster, RosterKind};
use control_api::security::acl::{Operation, ResourceType};
use control_api::share::{PartitionId, ShareReset, ShareSummary};
use std::collections::{BTreeMap, BTreeSet};
use wire::ErrorCode;

/// Of an id or a name. Versions without flexible encoding cannot carry more.
pub(super) const TEXT_BYTES_MAX: usize = i16::MAX as usize;

/// What the heartbeats of both group types have.
pub(super) struct Sender<'a> {
    pub(super) group: &'a str,
    pub(super) member: &'a str,
    pub(super) epoch: i32,
    pub(super) rack: Option<&'a str>,
}

/// The groups of a describe request, with those that the client may not describe first, as in Kafka.
pub(super) type Described<'a> = Vec<(&'a str, Result<RosterDescription, Refusal>)>;

impl Sender<'_> {
    pub(super) fn check(&self) -> Result<(), Refusal> {
        check_id("MemberId", Some(self.member))?;
        check_id("GroupId", Some(self.group))?;
        check_id("RackId", self.rack)
    }

    pub(super) async fn send<I: Io>(
        &self,
        services: &Services<I>,
        context: &RequestContext<'_>,
        body: HeartbeatBody,
    ) -> RosterAnswer {
        if self.epoch == 0 {
            groups::report_owner(services, context, self.group).await;
        }
        let heartbeat = Box::new(Heartbeat {
            member_id: self.member.into(),
            epoch: self.epoch,
            rack: self.rack.map(str::to_owned),
            client_id: context.client_id.unwrap_or_default().to_owned(),
            client_host: format!("/{}", context.peer.address.ip()),
            body,
        });
        ask_about_members(services, self.group, |call, group| {
            GroupQuestion::RosterHeartbeat(call, group, heartbeat)
        })
        .await?
    }
}

pub(super) fn check_id(field: &str, id: Option<&str>) -> Result<(), Refusal> {
    match id {
        Some(id) if id.trim().is_empty() => {
            Err(Refusal::invalid(format!("{field} can't be empty.")))
        }
        Some(id) if id.len() > TEXT_BYTES_MAX => {
            Err(Refusal::invalid(format!("{field} is too long.")))
        }
        _ => Ok(()),
    }
}

/// An assignment or a topology reveals that its topics exist (KAFKA-18813).
pub(super) async fn authorize_topics(
    access: &Access<'_>,
    topics: impl Iterator<Item = impl AsRef<str>>,
) -> Result<(), ErrorCode> {
    let mut pace = Pace::default();
    for topic in topics.take_while(|_| access.has_authorizer()) {
        pace.step().await;
        if !access.may(Operation::Describe, ResourceType::Topic, topic.as_ref()) {
            return Err(ErrorCode::TopicAuthorizationFailed);
        }
    }
    Ok(())
}

/// What the coordinators have of these groups, of either type.
pub(super) async fn ask<I: Io>(
    services: &Services<I>,
    names: &[&str],
) -> Vec<Result<RosterDescription, ErrorCode>> {
    ask_coordinators(
        services,
        names,
        GroupQuestion::DescribeRosters,
        |RosterDescriptions(all)| all,
    )
    .await
}

/// A repeated name is described once. `topics_of` lists the topics that a description names.
pub(super) async fn describe<'a, I: Io>(
    services: &Services<I>,
    access: &Access<'_>,
    names: impl Iterator<Item = &'a str>,
    kind: RosterKind,
    topics_of: impl Fn(&Roster) -> BTreeSet<String>,
) -> Described<'a> {
    let hidden_topics = match kind {
        RosterKind::Share => {
            "The group has described topic(s) that the client is not authorized to describe."
        }
        RosterKind::Streams => {
            "The described group uses topics that the client is not authorized to describe."
        }
    };
    let mut seen = BTreeSet::new();
    let (names, denied) =
        groups::split_by_permission(access, names.filter(|name| seen.insert(*name))).await;
    let found = match names.len() > ADMIN_ITEMS_MAX {
        true => vec![Err(ErrorCode::PolicyViolation); names.len()],
        false => ask(services, &names).await,
    };
    let mut described = Vec::from_iter(
        denied
            .into_iter()
            .map(|name| (name, Err(ErrorCode::GroupAuthorizationFailed.into()))),
    );
    for (name, found) in names.into_iter().zip(found) {
        let result = match found {
            _ if name.is_empty() => Err(ErrorCode::InvalidGroupId.into()),
            Ok(group) if group.roster.kind == kind => {
                match authorize_topics(access, topics_of(&group.roster).iter()).await {
                    Ok(()) => Ok(group),
                    Err(error) => Err(Refusal::new(error, hidden_topics)),
                }
            }
            Ok(_) => Err(ErrorCode::GroupIdNotFound.into()),
            Err(error @ ErrorCode::GroupIdNotFound) => {
                Err(Refusal::new(error, groups::not_found(name)))
            }
            Err(error) => Err(error.into()),
        };
        described.push((name, result));
    }
    described
}

/// The stored state of each partition of a share group.
pub(super) async fn share_summaries<I: Io>(
    services: &Services<I>,
    group: &str,
) -> Result<BTreeMap<PartitionId, ShareSummary>, ErrorCode> {
    let mut summaries = BTreeMap::new();
    while group.len() <= groups::NAME_BYTES_MAX {
        let call = DescribeShares {
            group: group.to_owned(),
            after: summaries.keys().next_back().copied(),
        };
        let page = services
            .peers
            .call_controller(call)
            .await
            .map_err(|error| error_code(&error))?;
        if page.is_empty() {
            break;
        }
        summaries.extend(page.into_iter().map(|it| (it.partition, it)));
    }
    Ok(summaries)
}

pub(super) async fn require_empty_share_group<I: Io>(
    services: &Services<I>,
    group: &str,
) -> Result<(), ErrorCode> {
    match ask(services, &[group]).await.pop() {
        _ if group.is_empty() => Err(ErrorCode::InvalidGroupId),
        Some(Err(error)) => Err(error),
        Some(Ok(found)) if found.roster.kind == RosterKind::Share => found
            .roster
            .members
            .is_empty()
            .then_some(())
            .ok_or(ErrorCode::NonEmptyGroup),
        Some(Ok(_)) | None => Err(ErrorCode::GroupIdNotFound),
    }
}

/// Changes the offsets of an empty share group.
pub(super) async fn reset_shares<I: Io>(
    services: &Services<I>,
    group: &str,
    reset: ShareReset,
) -> Result<(), ErrorCode> {
    let question = |call, group| GroupQuestion::ResetShares(call, group, Box::new(reset));
    ask_about_members::<I, GroupAnswer>(services, group, question).await?
}

/// Kafka's message for an error of the requests about a share group's offsets.
pub(super) fn offsets_message(error: ErrorCode) -> Option<&'static str> {
    match error {
        ErrorCode::GroupAuthorizationFailed => Some(admin::denial(ResourceType::Group).1),
        ErrorCode::TopicAuthorizationFailed => Some(admin::denial(ResourceType::Topic).1),
        ErrorCode::UnknownTopicOrPartition => {
            Some("This server does not host this topic-partition.")
        }
        ErrorCode::NonEmptyGroup => Some("The group is not empty."),
        _ => None,
    }
}

pub(super) fn offsets_refusal(group: &str, error: ErrorCode) -> Refusal {
    match (error, offsets_message(error)) {
        (ErrorCode::GroupIdNotFound, _) => Refusal::new(error, groups::not_found(group)),
        (_, Some(message)) => Refusal::new(error, message),
        (_, None) => error.into(),
    }
}
