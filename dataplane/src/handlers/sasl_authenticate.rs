//! SaslAuthenticate: one message of a SASL exchange (KIP-152). Also serves the raw messages that follow SaslHandshake v0.

use super::sasl_login::{self, Reply};
use crate::connection::peer::Peer;
use crate::io::{Gather, Io};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::{append_gather, respond};
use crate::shard::services::Services;
use wire::ErrorCode;
use wire::messages::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=2;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &SaslAuthenticateRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let reply = sasl_login::advance(services, context.peer, request.auth_bytes).await?;
    let refusal = |error: ErrorCode, message| SaslAuthenticateResponse {
        error_code: error as i16,
        error_message: Some(message),
        auth_bytes: &[],
        session_lifetime_ms: 0,
    };
    let response = match &reply {
        Reply::Message { text, session_ms } => SaslAuthenticateResponse {
            error_code: ErrorCode::None as i16,
            // Kafka sends an empty message here, not a null one.
            error_message: Some(""),
            auth_bytes: text.as_bytes(),
            session_lifetime_ms: i64::try_from(*session_ms).unwrap_or(i64::MAX),
        },
        Reply::Failed(message) => refusal(ErrorCode::SaslAuthenticationFailed, message.as_str()),
        Reply::NoExchange => refusal(
            ErrorCode::IllegalSaslState,
            "SaslAuthenticate request received after successful authentication",
        ),
    };
    respond(answer, context.to, |writer, version| {
        response.encode(writer, version)
    })
}

/// Handles a frame that is a bare SASL message. This form has no error response, so a failure only closes the connection.
pub(crate) async fn handle_raw<I: Io>(
    services: &Services<I>,
    peer: &Peer,
    token: &[u8],
    answer: &mut Gather,
) -> Result<(), RequestError> {
    match sasl_login::advance(services, peer, token).await? {
        Reply::Message { text, .. } => {
            let length = (text.len() as u32).to_be_bytes();
            append_gather(answer, Gather::of([&length[..], text.as_bytes()].concat()));
            Ok(())
        }
        Reply::Failed(_) | Reply::NoExchange => Err(RequestError::LoginAborted),
    }
}
