//! SaslHandshake: a client chooses its mechanism, for its first login or to renew its session (KIP-43, KIP-368).

use super::sasl_login::Attempt;
use crate::io::{Gather, Io};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond;
use crate::security::sasl::{Failure, Handshake, Mechanism};
use crate::shard::services::Services;
use wire::messages::sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};
use wire::{Array, ErrorCode};

/// The versions that are served. After version 0 the SASL messages follow without Kafka headers.
pub(crate) const VERSIONS: Versions = 0..=1;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &SaslHandshakeRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let peer = context.peer;
    let (mut error, mut mechanisms) = (ErrorCode::IllegalSaslState, Vec::new());
    if let Some(server) = &peer.listener.sasl {
        let enabled = server.mechanisms();
        let named = Mechanism::from_name(request.mechanism);
        let chosen = named.filter(|mechanism| enabled.contains(mechanism));
        let (is_raw, now) = (context.version() == 0, services.io.now());
        let outcome = peer.sasl.borrow_mut().handshake(chosen, is_raw, now);
        error = match outcome {
            Handshake::Accepted => ErrorCode::None,
            Handshake::IllegalState => ErrorCode::IllegalSaslState,
            Handshake::UnsupportedMechanism => {
                let attempt = Attempt::new(services, peer, server, named);
                attempt.report(&Failure::UnsupportedMechanism, None);
                attempt.close_after_delay().await;
                ErrorCode::UnsupportedSaslMechanism
            }
        };
        if outcome != Handshake::IllegalState {
            mechanisms.extend(enabled.iter().map(|mechanism| mechanism.name()));
        }
    }
    let response = SaslHandshakeResponse {
        error_code: error as i16,
        mechanisms: Array::from(&mechanisms),
    };
    respond(answer, context.to, |writer, version| {
        response.encode(writer, version)
    })
}
