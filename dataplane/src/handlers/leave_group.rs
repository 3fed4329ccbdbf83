//! LeaveGroup: members leave their group, of themselves or because an operator says so (KIP-345).

use super::groups::{ask_about_members, authorize};
use crate::io::{Gather, Io};
use crate::messages::group::{GroupQuestion, LeaveAnswer, Leaving, Name};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use wire::messages::leave_group::{
    LeaveGroupRequest, LeaveGroupResponse, MemberIdentity, MemberResponse,
};
use wire::{Array, ErrorCode};

/// The first version that names several members.
const BATCHED_VERSION: i16 = 3;

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=5;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &LeaveGroupRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let is_batched = context.version() >= BATCHED_VERSION;
    let members: Vec<MemberIdentity<'_>> = match is_batched {
        true => request.members.iter().collect(),
        false => vec![MemberIdentity {
            member_id: request.member_id,
            ..Default::default()
        }],
    };
    let leaving = members.iter().map(|member| Leaving {
        member_id: Name::from(member.member_id),
        instance_id: member.group_instance_id.map(Name::from),
    });
    let leaving = leaving.collect();
    let question = |call, group| GroupQuestion::Leave(call, group, leaving);
    let left: Result<LeaveAnswer, ErrorCode> = match authorize(&context.access, request.group_id) {
        Ok(()) => ask_about_members(services, request.group_id, question).await,
        Err(error) => Err(error),
    };
    let (error, results) = match left.flatten() {
        Ok(results) => (ErrorCode::None, results),
        Err(error) => (error, Vec::new()),
    };
    let code = |result: &Result<(), ErrorCode>| result.err().unwrap_or(ErrorCode::None);
    let members: Vec<MemberResponse<'_>> = members
        .iter()
        .zip(&results)
        .map(|(member, result)| MemberResponse {
            member_id: member.member_id,
            group_instance_id: member.group_instance_id,
            error_code: code(result) as i16,
        })
        .collect();
    let response = match is_batched {
        true => LeaveGroupResponse {
            error_code: error as i16,
            members: Array::from(&members),
            ..Default::default()
        },
        false => LeaveGroupResponse {
            error_code: results.first().map_or(error, code) as i16,
            ..Default::default()
        },
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}
