//! SyncGroup: a member fetches its assignment, which the leader brings for all.

use super::groups::{ask_about_members, authorize, sender};
use crate::io::{Gather, Io};
use crate::messages::group::{GroupQuestion, Name, Opaque, Sync, SyncAnswer};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond;
use crate::shard::services::Services;
use crate::task::pace::Pace;
use wire::ErrorCode;
use wire::messages::sync_group::{SyncGroupRequest, SyncGroupResponse};

/// The first version that has to say which protocol the member goes by (KIP-559).
const PROTOCOL_VERSION: i16 = 5;

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=5;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &SyncGroupRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let synced = sync(services, context, request).await;
    let response = match &synced {
        Ok(synced) => SyncGroupResponse {
            protocol_type: synced.protocol_type.as_deref(),
            protocol_name: synced.protocol.as_deref(),
            assignment: &synced.assignment,
            ..Default::default()
        },
        Err(error) => SyncGroupResponse {
            error_code: *error as i16,
            ..Default::default()
        },
    };
    respond(answer, context.to, |writer, version| {
        response.encode(writer, version)
    })
}

async fn sync<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &SyncGroupRequest<'_>,
) -> SyncAnswer {
    let names_protocol = request.protocol_type.is_some() && request.protocol_name.is_some();
    if context.version() >= PROTOCOL_VERSION && !names_protocol {
        return Err(ErrorCode::InconsistentGroupProtocol);
    }
    authorize(&context.access, request.group_id)?;
    let mut assignments = Vec::with_capacity(request.assignments.len());
    let mut pace = Pace::default();
    for one in &request.assignments {
        pace.step().await;
        assignments.push((Name::from(one.member_id), Opaque::from(one.assignment)));
    }
    let sync = Sync {
        sender: sender(
            request.member_id,
            request.group_instance_id,
            request.generation_id,
        ),
        protocol_type: request.protocol_type.map(str::to_owned),
        protocol: request.protocol_name.map(str::to_owned),
        assignments,
    };
    let sync = Box::new(sync);
    ask_about_members(services, request.group_id, |call, group| {
        GroupQuestion::Sync(call, group, sync)
    })
    .await?
}
