//! EndTxn: commits or aborts a transaction. The response follows the decision; the markers are written afterwards.

use super::transactions::{self, UNEXPECTED_RESPONSE};
use crate::io::{Gather, Io};
use crate::messages::transaction::{CoordinatorAnswer, CoordinatorRequest, CoordinatorResponse};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond;
use crate::shard::services::Services;
use control_api::transactions::Producer;
use wire::messages::end_txn::{EndTxnRequest, EndTxnResponse};

/// The first version that bumps the producer's epoch (KIP-890).
const EPOCH_BUMP_VERSION: i16 = 5;

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=5;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &EndTxnRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let failed = |error| EndTxnResponse {
        error_code: error as i16,
        ..Default::default()
    };
    let response = match end(services, context, request).await {
        Ok(CoordinatorResponse::Producer(producer)) => EndTxnResponse {
            producer_id: producer.id,
            producer_epoch: producer.epoch,
            ..Default::default()
        },
        Ok(CoordinatorResponse::Superseded) => return Err(RequestError::Superseded),
        Ok(
            CoordinatorResponse::Admitted(_)
            | CoordinatorResponse::Described(_)
            | CoordinatorResponse::Listed(_),
        ) => failed(UNEXPECTED_RESPONSE),
        Err(error) => failed(error),
    };
    respond(answer, context.to, |writer, version| {
        response.encode(writer, version)
    })
}

async fn end<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &EndTxnRequest<'_>,
) -> CoordinatorAnswer {
    transactions::authorize(&context.access, request.transactional_id)?;
    let end = CoordinatorRequest::End {
        transactional_id: request.transactional_id.to_owned(),
        producer: Producer {
            id: request.producer_id,
            epoch: request.producer_epoch,
        },
        commit: request.committed,
        bumps_epoch: context.version() >= EPOCH_BUMP_VERSION,
        connection: context.peer.number,
    };
    transactions::ask(services, request.transactional_id, end).await
}
