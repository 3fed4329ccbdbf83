//! What the handlers of the transaction APIs share: the checks before a request goes to its coordinator.

use super::staleness::Staleness;
use crate::coordination::ownership::{check_coordinator, home_of};
use crate::io::Io;
use crate::messages::transaction::{CoordinatorAnswer, CoordinatorRequest, CoordinatorResponse};
use crate::request::access::Access;
use crate::shard::services::Services;
use control_api::security::acl::{Operation, ResourceType};
use control_api::transactions::calls::{AdmitRequest, Admitted};
use wire::ErrorCode;

/// For a coordinator's response that does not belong to the request.
pub(super) const UNEXPECTED_RESPONSE: ErrorCode = ErrorCode::UnknownServerError;

/// Checks that the client may produce under the transactional id.
pub(super) fn authorize(access: &Access<'_>, transactional_id: &str) -> Result<(), ErrorCode> {
    let kind = ResourceType::TransactionalId;
    match access.may(Operation::Write, kind, transactional_id) {
        true => Ok(()),
        false => Err(ErrorCode::TransactionalIdAuthorizationFailed),
    }
}

/// Checks that this broker's metadata is recent enough to say what it coordinates.
pub(super) fn check_current<I: Io>(services: &Services<I>) -> Result<(), ErrorCode> {
    Staleness::of_coordinator(services).check_coordinator()
}

/// Sends a request to the shard that coordinates the transactional id, if this broker does.
pub(super) async fn ask<I: Io>(
    services: &Services<I>,
    transactional_id: &str,
    request: CoordinatorRequest,
) -> CoordinatorAnswer {
    if transactional_id.is_empty() {
        return Err(ErrorCode::InvalidRequest);
    }
    check_current(services)?;
    services.with_image(|image| check_coordinator(image, services.broker, transactional_id))?;
    let home = home_of(transactional_id, services.peers.count());
    services
        .transaction_router
        .ask_coordinator(home, request)
        .await
}

/// Adds to or verifies a transaction that this broker coordinates. `connection` is the producer's, if it sent the request itself.
pub(super) async fn admit<I: Io>(
    services: &Services<I>,
    request: AdmitRequest,
    connection: Option<u64>,
) -> Result<Admitted, ErrorCode> {
    let transactional_id = request.transactional_id.clone();
    let request = CoordinatorRequest::Admit {
        request,
        connection,
    };
    let CoordinatorResponse::Admitted(admitted) = ask(services, &transactional_id, request).await?
    else {
        return Err(UNEXPECTED_RESPONSE);
    };
    Ok(admitted)
}
