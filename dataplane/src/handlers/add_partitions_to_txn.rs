//! AddPartitionsToTxn: adds partitions to a transaction, either all of them or none.
//!
//! Producers send versions 0 to 3. Kafka's brokers use the later versions among themselves, so those need ClusterAction. Our brokers
//! use their own calls instead.

use super::partitions::{self, PartitionId};
use super::transactions;
use crate::io::{Gather, Io};
use crate::limits::ADMIN_ITEMS_MAX;
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use crate::task::pace::Pace;
use control_api::security::acl::{CLUSTER_NAME, Operation, ResourceType};
use control_api::transactions::Producer;
use control_api::transactions::calls::{AdmitMode, AdmitRequest};
use std::collections::BTreeSet;
use wire::messages::add_partitions_to_txn::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    AddPartitionsToTxnResult, AddPartitionsToTxnTopicResult, AddPartitionsToTxnTransaction,
};
use wire::{Array, ErrorCode};

/// The first version that is for brokers, with several transactions in one request (KIP-890).
const BROKER_VERSION: i16 = 4;

/// The results of one transaction, by topic.
type Results<'a> = Vec<(&'a str, Vec<AddPartitionsToTxnPartitionResult>)>;

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=5;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &AddPartitionsToTxnRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    if context.version() >= BROKER_VERSION {
        return handle_batch(services, context, request, answer).await;
    }
    let transaction = AddPartitionsToTxnTransaction {
        transactional_id: request.v3_and_below_transactional_id,
        producer_id: request.v3_and_below_producer_id,
        producer_epoch: request.v3_and_below_producer_epoch,
        verify_only: false,
        topics: request.v3_and_below_topics.clone(),
    };
    let results = add(services, context, &transaction, &mut Pace::default()).await;
    let topics = topic_results(&results);
    let response = AddPartitionsToTxnResponse {
        results_by_topic_v3_and_below: Array::from(&topics),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

async fn handle_batch<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &AddPartitionsToTxnRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let (operation, kind) = (Operation::ClusterAction, ResourceType::Cluster);
    let mut results = Vec::new();
    let error = if !context.access.may(operation, kind, CLUSTER_NAME) {
        ErrorCode::ClusterAuthorizationFailed
    } else if request.transactions.len() > ADMIN_ITEMS_MAX {
        ErrorCode::InvalidRequest
    } else {
        let mut pace = Pace::default();
        for transaction in &request.transactions {
            pace.step().await;
            let added = add(services, context, &transaction, &mut pace).await;
            results.push((transaction.transactional_id, added));
        }
        ErrorCode::None
    };
    let topics: Vec<_> = results
        .iter()
        .map(|(id, results)| (*id, topic_results(results)))
        .collect();
    let by_transaction: Vec<_> = topics
        .iter()
        .map(|(transactional_id, topics)| AddPartitionsToTxnResult {
            transactional_id,
            topic_results: Array::from(topics),
        })
        .collect();
    let response = AddPartitionsToTxnResponse {
        error_code: error as i16,
        results_by_transaction: Array::from(&by_transaction),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

async fn add<'a, I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    transaction: &AddPartitionsToTxnTransaction<'a>,
    pace: &mut Pace,
) -> Results<'a> {
    let is_producer = context.version() < BROKER_VERSION;
    let allowed = match is_producer {
        true => transactions::authorize(&context.access, transaction.transactional_id),
        false => Ok(()),
    };
    let current = transactions::check_current(services);
    let image = services.image();
    let mut topics = Vec::with_capacity(transaction.topics.len());
    let (mut valid, mut is_valid) = (BTreeSet::new(), allowed.and(current).is_ok());
    for topic in &transaction.topics {
        pace.step().await;
        let may_write = || (context.access).may(Operation::Write, ResourceType::Topic, topic.name);
        let allowed = allowed.and_then(|()| match !is_producer || may_write() {
            true => current,
            false => Err(ErrorCode::TopicAuthorizationFailed),
        });
        let mut checked = Vec::with_capacity(topic.partitions.len());
        for index in topic.partitions {
            pace.step().await;
            let found = partitions::find(&image, topic.name, index);
            let found = allowed.and(found.ok_or(ErrorCode::UnknownTopicOrPartition));
            // A marker would take one of the source's offsets.
            let found = found.and_then(|it| match image.mirrors.is_read_only(it.0) {
                true => Err(ErrorCode::PolicyViolation),
                false => Ok(it),
            });
            is_valid &= found.is_ok();
            valid.extend(found.ok());
            checked.push((index, found));
        }
        topics.push((topic.name, checked));
    }
    let missing = match is_valid {
        true => admit(services, context, transaction, valid).await,
        false => Err(ErrorCode::OperationNotAttempted),
    };
    let mut results = Vec::with_capacity(topics.len());
    // Kafka leaves out a topic without partitions only if it refuses a partition.
    topics.retain(|(_, checked)| is_valid || !checked.is_empty());
    for (name, checked) in topics {
        pace.steps(checked.len()).await;
        let result = |(partition_index, found)| AddPartitionsToTxnPartitionResult {
            partition_index,
            partition_error_code: outcome(found, &missing) as i16,
        };
        results.push((name, checked.into_iter().map(result).collect()));
    }
    results
}

/// Returns the partitions that a verification did not find in the transaction.
async fn admit<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    transaction: &AddPartitionsToTxnTransaction<'_>,
    partitions: BTreeSet<PartitionId>,
) -> Result<BTreeSet<PartitionId>, ErrorCode> {
    let is_producer = context.version() < BROKER_VERSION;
    let request = AdmitRequest {
        transactional_id: transaction.transactional_id.to_owned(),
        producer: Producer {
            id: transaction.producer_id,
            epoch: transaction.producer_epoch,
        },
        partitions: partitions.into_iter().collect(),
        mode: if transaction.verify_only && !is_producer {
            AdmitMode::Verify
        } else {
            AdmitMode::Add
        },
    };
    let connection = is_producer.then_some(context.peer.number);
    match transactions::admit(services, request, connection).await {
        Ok(admitted) => Ok(admitted.missing.into_iter().collect()),
        Err(ErrorCode::InvalidTxnState) if transaction.verify_only => {
            Err(ErrorCode::TransactionAbortable)
        }
        Err(error) => Err(error),
    }
}

/// A partition's own error takes precedence over the transaction's.
fn outcome(
    found: Result<PartitionId, ErrorCode>,
    missing: &Result<BTreeSet<PartitionId>, ErrorCode>,
) -> ErrorCode {
    match (found, missing) {
        (Err(error), _) | (Ok(_), &Err(error)) => error,
        (Ok(id), Ok(missing)) if missing.contains(&id) => ErrorCode::TransactionAbortable,
        (Ok(_), Ok(_)) => ErrorCode::None,
    }
}

fn topic_results<'a>(results: &'a Results<'_>) -> Vec<AddPartitionsToTxnTopicResult<'a>> {
    let topics = results.iter();
    let topics = topics.map(|(name, partitions)| AddPartitionsToTxnTopicResult {
        name,
        results_by_partition: Array::from(partitions),
    });
    topics.collect()
}
