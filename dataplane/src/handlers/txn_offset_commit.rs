//! TxnOffsetCommit: stages a group's offsets, which are committed if the producer's transaction commits (KIP-447).
//!
//! The transaction coordinator, which may be another broker, first confirms that the transaction is open. The group coordinator then
//! checks the member and has the controllers stage the offsets for that transaction.

use super::groups::{change, sender};
use super::offset_commit::{self, ResultSlot};
use super::transactions;
use crate::coordination::ownership::check_coordinator;
use crate::io::{Gather, Io};
use crate::messages::group::{Change, Commit, Transaction};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use crate::task::pace::Pace;
use control_api::groups::PartitionOffset;
use control_api::security::acl::{Operation, ResourceType};
use control_api::transactions::Producer;
use control_api::transactions::calls::{AdmitMode, AdmitRequest};
use wire::messages::offset_commit::OffsetCommitRequestPartition;
use wire::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
};
use wire::{Array, ErrorCode};

/// The first version that needs no AddOffsetsToTxn (KIP-890).
const IMPLICIT_ADD_VERSION: i16 = 5;

/// The first version with topic ids, GROUP_ID_NOT_FOUND and STALE_MEMBER_EPOCH (KIP-1319).
const TOPIC_ID_VERSION: i16 = 6;

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=6;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &TxnOffsetCommitRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let version = context.version();
    let allowed = authorize(context, request).and_then(|()| transactions::check_current(services));
    let image = services.image();
    let timestamp_ms = services.io.clock().latest_ms;
    let (mut commits, mut topics) = (Vec::new(), Vec::new());
    let mut pace = Pace::default();
    for topic in &request.topics {
        pace.step().await;
        let id = (version >= TOPIC_ID_VERSION).then_some(topic.topic_id);
        let known =
            allowed.and_then(|()| offset_commit::find(&image, &context.access, topic.name, id));
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in &topic.partitions {
            pace.step().await;
            let plain = OffsetCommitRequestPartition {
                partition_index: partition.partition_index,
                committed_offset: partition.committed_offset,
                committed_leader_epoch: partition.committed_leader_epoch,
                committed_metadata: partition.committed_metadata,
            };
            let error = match offset_commit::commit(known, &plain) {
                Ok(mut commit) => {
                    commit.timestamp_ms = timestamp_ms;
                    commits.push(((topics.len(), partitions.len()), commit));
                    ErrorCode::None
                }
                Err(error) => error,
            };
            partitions.push(TxnOffsetCommitResponsePartition {
                partition_index: partition.partition_index,
                error_code: error as i16,
            });
        }
        if known.is_err() || !partitions.is_empty() {
            topics.push((topic.name, topic.topic_id, partitions));
        }
    }
    if !commits.is_empty() {
        super::groups::report_owner(services, context, request.group_id).await;
    }
    for ((topic, partition), error) in stage(services, version, request, commits).await {
        topics[topic].2[partition].error_code = error as i16;
    }
    let topics: Vec<_> = topics
        .iter()
        .map(
            |(name, topic_id, partitions)| TxnOffsetCommitResponseTopic {
                name,
                topic_id: *topic_id,
                partitions: Array::from(partitions),
            },
        )
        .collect();
    let response = TxnOffsetCommitResponse {
        topics: Array::from(&topics),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

fn authorize(
    context: &RequestContext<'_>,
    request: &TxnOffsetCommitRequest<'_>,
) -> Result<(), ErrorCode> {
    transactions::authorize(&context.access, request.transactional_id)?;
    match (context.access).may(Operation::Read, ResourceType::Group, request.group_id) {
        true => Ok(()),
        false => Err(ErrorCode::GroupAuthorizationFailed),
    }
}

/// Stages the offsets and returns those that failed.
async fn stage<I: Io>(
    services: &Services<I>,
    version: i16,
    request: &TxnOffsetCommitRequest<'_>,
    commits: Vec<(ResultSlot, PartitionOffset)>,
) -> Vec<(ResultSlot, ErrorCode)> {
    if commits.is_empty() {
        return Vec::new();
    }
    let transaction = match admit(services, version, request).await {
        Ok(transaction) => transaction,
        Err(error) => return commits.iter().map(|(slot, _)| (*slot, error)).collect(),
    };
    let sender = sender(
        request.member_id,
        request.group_instance_id,
        request.generation_id_or_member_epoch,
    );
    let mut failed = Vec::new();
    for (slots, offsets) in offset_commit::in_portions(commits) {
        let commit = Change::Commit(Commit {
            sender: sender.clone(),
            offsets,
            knows_member_epochs: version >= TOPIC_ID_VERSION,
            transaction: Some(Box::new(transaction.clone())),
        });
        if let Err(error) = change(services, request.group_id, commit).await {
            failed.extend(slots.into_iter().map(|slot| (slot, error)));
        }
    }
    failed
}

/// The producer's open transaction.
async fn admit<I: Io>(
    services: &Services<I>,
    version: i16,
    request: &TxnOffsetCommitRequest<'_>,
) -> Result<Transaction, ErrorCode> {
    if request.group_id.is_empty() {
        return Err(ErrorCode::InvalidGroupId);
    }
    services.with_image(|image| check_coordinator(image, services.broker, request.group_id))?;
    if request.transactional_id.is_empty() {
        return Err(ErrorCode::InvalidRequest);
    }
    let producer = Producer {
        id: request.producer_id,
        epoch: request.producer_epoch,
    };
    let admit = AdmitRequest {
        transactional_id: request.transactional_id.to_owned(),
        producer,
        partitions: Vec::new(),
        mode: match version {
            IMPLICIT_ADD_VERSION.. => AdmitMode::AddImplicitly,
            _ => AdmitMode::Verify,
        },
    };
    let admitted = services.transaction_router.admit(admit).await;
    Ok(Transaction {
        transactional_id: request.transactional_id.to_owned(),
        producer,
        number: admitted.map_err(admission_error)?.number,
    })
}

/// Translates an error of the transaction coordinator.
fn admission_error(error: ErrorCode) -> ErrorCode {
    match error {
        // The client would take these to be about the group's coordinator, or would not retry them.
        ErrorCode::NotCoordinator
        | ErrorCode::CoordinatorNotAvailable
        | ErrorCode::ConcurrentTransactions
        | ErrorCode::NetworkException
        | ErrorCode::RequestTimedOut => ErrorCode::CoordinatorLoadInProgress,
        ErrorCode::InvalidTxnState => ErrorCode::TransactionAbortable,
        error => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_the_transaction_coordinator_become_those_that_the_client_handles() {
        use ErrorCode::*;
        for (error, version, expected) in [
            (NotCoordinator, 2, CoordinatorLoadInProgress),
            (ConcurrentTransactions, 6, CoordinatorLoadInProgress),
            (NotCoordinator, 1, CoordinatorNotAvailable),
            (InvalidTxnState, 3, InvalidTxnState),
            (InvalidTxnState, 4, TransactionAbortable),
            (TransactionAbortable, 0, InvalidTxnState),
            (ProducerFenced, 6, InvalidProducerEpoch),
            (InvalidProducerIdMapping, 6, InvalidProducerIdMapping),
        ] {
            let sent = admission_error(error).for_version(wire::ApiKey::TxnOffsetCommit, version);
            assert_eq!(sent, expected);
        }
    }
}
