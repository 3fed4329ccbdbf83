//! RemoveRaftVoter: takes a controller out, whether it runs or not (KIP-853).

use super::quorum;
use crate::io::{Gather, Io};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::errors::control_error_code;
use crate::request::respond::respond;
use crate::shard::services::Services;
use control_api::message::{ControlError, QuorumChange};
use wire::ErrorCode;
use wire::messages::remove_raft_voter::{RemoveRaftVoterRequest, RemoveRaftVoterResponse};

/// For a change that another one is in the way of, and for the leader to hand over where it is the one to go.
const TIME_MS: u64 = 10_000;

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=0;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &RemoveRaftVoterRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let (error_code, message) = match remove(services, context, request).await {
        Ok(()) => (ErrorCode::None, None),
        Err((code, message)) => (code, Some(message)),
    };
    let response = RemoveRaftVoterResponse {
        error_code: error_code as i16,
        error_message: message.as_deref(),
        ..Default::default()
    };
    respond(answer, context.to, |writer, version| {
        response.encode(writer, version)
    })
}

async fn remove<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &RemoveRaftVoterRequest<'_>,
) -> Result<(), (ErrorCode, String)> {
    quorum::authorize_voter_change(services, &context.access)?;
    quorum::check_cluster(services, request.cluster_id)?;
    let told = |error: ControlError| (control_error_code(&error), error.to_string());
    let unknown = || {
        let text = format!(
            "Controller {} with this directory id is not a voter.",
            request.voter_id
        );
        (ErrorCode::VoterNotFound, text)
    };
    let node = u64::try_from(request.voter_id).map_err(|_| unknown())?;
    let disk = quorum::disk_of(request.voter_directory_id).map_err(|()| unknown())?;
    let votes = quorum::votes(services, node, disk).await.map_err(told)?;
    if votes == [false; 2] {
        return Err(unknown());
    }
    let change = QuorumChange::Remove { node, disk };
    quorum::change(services, &context.access, change, TIME_MS)
        .await
        .map_err(|refusal| (refusal.code, refusal.message))
}
