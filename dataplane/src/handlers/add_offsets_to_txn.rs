//! AddOffsetsToTxn: opens the producer's transaction unless it is open.
//!
//! The group is not recorded. The controllers store staged offsets with their transaction, so no marker has to reach the group.

use super::transactions;
use crate::io::{Gather, Io};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond;
use crate::shard::services::Services;
use control_api::security::acl::{Operation, ResourceType};
use control_api::transactions::Producer;
use control_api::transactions::calls::{AdmitMode, AdmitRequest};
use wire::ErrorCode;
use wire::messages::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=4;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &AddOffsetsToTxnRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let error = add(services, context, request).await.err();
    let error = error.unwrap_or(ErrorCode::None);
    let response = AddOffsetsToTxnResponse {
        error_code: error as i16,
        ..Default::default()
    };
    respond(answer, context.to, |writer, version| {
        response.encode(writer, version)
    })
}

async fn add<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &AddOffsetsToTxnRequest<'_>,
) -> Result<(), ErrorCode> {
    transactions::authorize(&context.access, request.transactional_id)?;
    if !(context.access).may(Operation::Read, ResourceType::Group, request.group_id) {
        return Err(ErrorCode::GroupAuthorizationFailed);
    }
    let admit = AdmitRequest {
        transactional_id: request.transactional_id.to_owned(),
        producer: Producer {
            id: request.producer_id,
            epoch: request.producer_epoch,
        },
        partitions: Vec::new(),
        mode: AdmitMode::Add,
    };
    transactions::admit(services, admit, Some(context.peer.number)).await?;
    Ok(())
}
