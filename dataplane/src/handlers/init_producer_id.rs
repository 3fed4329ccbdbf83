//! InitProducerId: gives a producer its id and epoch (KIP-98, KIP-360).
//!
//! The control plane hands out blocks of ids, so most idempotent producers get theirs without a round trip. A transactional
//! producer gets its id from its coordinator.

use super::transactions::{self, UNEXPECTED_RESPONSE};
use crate::io::{Gather, Io};
use crate::messages::transaction::{CoordinatorRequest, CoordinatorResponse};
use crate::request::access::Access;
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::later::{Handled, Later};
use crate::request::respond::AnswerTo;
use crate::request::respond::respond;
use crate::shard::owner_reports;
use crate::shard::services::Services;
use crate::transactions::producer_ids::{ProducerIds, producer_id};
use control_api::owners::Subject;
use control_api::security::acl::{Operation, ResourceType};
use control_api::transactions::Producer;
use std::cell::RefCell;
use std::rc::Rc;
use wire::ErrorCode;
use wire::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};

/// What a request of version 3 or later holds when the producer has no id yet.
const NO_PRODUCER_ID: i64 = -1;
const NO_PRODUCER_EPOCH: i16 = -1;

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=5;

pub(crate) async fn handle<I: Io>(
    services: &Rc<Services<I>>,
    ids: &Rc<RefCell<ProducerIds>>,
    context: &RequestContext<'_>,
    request: &InitProducerIdRequest<'_>,
    answer: &mut Gather,
) -> Result<Handled, RequestError> {
    let allowed = authorize(&context.access, request).await;
    let checked = allowed.and(check(request));
    if let (Ok(()), Some(id)) = (checked, request.transactional_id) {
        owner_reports::report(services, context.peer, Subject::TransactionalId(id)).await;
        let producer = init_transactional(services, context, request, id).await;
        encode(context.to, producer, answer)?;
        return Ok(Handled::Answered);
    }
    let at_once = match checked {
        Ok(()) if services.metadata.is_complete() => ids.borrow_mut().take().map(Ok),
        Ok(()) => None,
        Err(error) => Some(Err(error)),
    };
    if let Some(id) = at_once {
        encode(context.to, id.map(idempotent), answer)?;
        return Ok(Handled::Answered);
    }
    // What the client sends behind this does not wait for the control plane.
    let (services, ids, to) = (services.clone(), ids.clone(), context.to);
    Ok(Handled::Later(Later::new(async move {
        let id = producer_id(
            &services.io,
            services.broker,
            &services.metadata,
            &services.peers,
            &ids,
        )
        .await;
        // After an error code, librdkafka keeps asking the same broker.
        if id.is_err() && services.lease.is_replaced() {
            return Err(RequestError::Superseded);
        }
        let mut answer = Gather::default();
        encode(to, id.map(idempotent), &mut answer)?;
        Ok(answer)
    })))
}

fn encode(
    to: AnswerTo,
    producer: Result<Producer, ErrorCode>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let response = match producer {
        Ok(producer) => InitProducerIdResponse {
            producer_id: producer.id,
            producer_epoch: producer.epoch,
            ..Default::default()
        },
        Err(error) => InitProducerIdResponse {
            error_code: error as i16,
            producer_id: NO_PRODUCER_ID,
            producer_epoch: NO_PRODUCER_EPOCH,
            ..Default::default()
        },
    };
    respond(answer, to, |writer, version| {
        response.encode(writer, version)
    })
}

async fn authorize(
    access: &Access<'_>,
    request: &InitProducerIdRequest<'_>,
) -> Result<(), ErrorCode> {
    let (is_allowed, error) = match request.transactional_id {
        Some(id) => (
            access.may(Operation::Write, ResourceType::TransactionalId, id),
            ErrorCode::TransactionalIdAuthorizationFailed,
        ),
        None => (
            access.may_write_idempotently().await,
            ErrorCode::ClusterAuthorizationFailed,
        ),
    };
    if is_allowed { Ok(()) } else { Err(error) }
}

/// An idempotent producer that names the id it has is given a new one all the same, as in Kafka: without a transactional id nobody keeps
/// track of epochs.
fn check(request: &InitProducerIdRequest<'_>) -> Result<(), ErrorCode> {
    if request.transactional_id == Some("") {
        return Err(ErrorCode::InvalidRequest);
    }
    let has_id = request.producer_id != NO_PRODUCER_ID;
    let has_epoch = request.producer_epoch != NO_PRODUCER_EPOCH;
    if has_id != has_epoch {
        return Err(ErrorCode::InvalidRequest);
    }
    Ok(())
}

/// Fences earlier instances of the producer, and aborts their open transaction.
async fn init_transactional<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &InitProducerIdRequest<'_>,
    transactional_id: &str,
) -> Result<Producer, ErrorCode> {
    let init = CoordinatorRequest::Init {
        transactional_id: transactional_id.to_owned(),
        timeout_ms: request.transaction_timeout_ms,
        current: (request.producer_id != NO_PRODUCER_ID).then_some(Producer {
            id: request.producer_id,
            epoch: request.producer_epoch,
        }),
        connection: context.peer.number,
    };
    let response = transactions::ask(services, transactional_id, init).await?;
    let CoordinatorResponse::Producer(producer) = response else {
        return Err(UNEXPECTED_RESPONSE);
    };
    Ok(producer)
}

fn idempotent(id: i64) -> Producer {
    Producer { id, epoch: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(transactional_id: Option<&str>) -> InitProducerIdRequest<'_> {
        InitProducerIdRequest {
            transactional_id,
            ..Default::default()
        }
    }

    #[test]
    fn a_transactional_id_may_be_absent_but_not_empty() {
        assert_eq!(check(&request(None)), Ok(()));
        assert_eq!(check(&request(Some(""))), Err(ErrorCode::InvalidRequest));
        assert_eq!(check(&request(Some("t"))), Ok(()));
    }

    #[test]
    fn an_id_and_an_epoch_come_together_or_not_at_all() {
        let with = |producer_id, producer_epoch| InitProducerIdRequest {
            producer_id,
            producer_epoch,
            ..request(None)
        };
        assert_eq!(check(&with(5, 0)), Ok(()));
        assert_eq!(check(&with(5, -1)), Err(ErrorCode::InvalidRequest));
        assert_eq!(check(&with(-1, 0)), Err(ErrorCode::InvalidRequest));
    }
}
