//! Heartbeat: a member says that it is alive, and learns whether it has to join again.

use super::groups::{ask_about_members, authorize, sender};
use crate::io::{Gather, Io};
use crate::messages::group::{GroupAnswer, GroupQuestion};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond;
use crate::shard::services::Services;
use wire::ErrorCode;
use wire::messages::heartbeat::{HeartbeatRequest, HeartbeatResponse};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=4;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &HeartbeatRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let sender = sender(
        request.member_id,
        request.group_instance_id,
        request.generation_id,
    );
    let question = |call, group| GroupQuestion::Heartbeat(call, group, sender);
    let beaten: Result<GroupAnswer, ErrorCode> = match authorize(&context.access, request.group_id)
    {
        Ok(()) => ask_about_members(services, request.group_id, question).await,
        Err(error) => Err(error),
    };
    let error = beaten.flatten().err().unwrap_or(ErrorCode::None);
    let response = HeartbeatResponse {
        error_code: error as i16,
        ..Default::default()
    };
    respond(answer, context.to, |writer, version| {
        response.encode(writer, version)
    })
}
