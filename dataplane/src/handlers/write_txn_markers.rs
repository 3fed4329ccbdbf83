//! WriteTxnMarkers: lets an operator abort an open transaction in a partition, as `kafka-transactions abort` does (KIP-664).
//!
//! Coordinators do not use this API. A commit is refused, because only a coordinator may decide one. The request's coordinator epoch
//! is ignored: the marker keeps the producer's last transaction number.

use super::audit;
use super::partitions;
use super::staleness::Staleness;
use crate::io::{Gather, Instant, Io};
use crate::partition::placement::routes::PartitionKey;
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use crate::task::pace::Pace;
use control_api::audit::Change;
use control_api::security::acl::{CLUSTER_NAME, Operation, ResourceType};
use control_api::transactions::Producer;
use wire::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerPartitionResult, WritableTxnMarkerResult,
    WritableTxnMarkerTopicResult, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use wire::{Array, ErrorCode};

/// Partitions are aborted one after another, and none is started after this long.
const REQUEST_MS_MAX: u64 = 30_000;

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 1..=2;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &WriteTxnMarkersRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let access = &context.access;
    let is_allowed = access.may_silently(Operation::Alter, ResourceType::Cluster, CLUSTER_NAME)
        || access.allows_cluster();
    let deadline = services.io.now().after_ms(REQUEST_MS_MAX);
    let mut pace = Pace::default();
    let mut results = Vec::with_capacity(request.markers.len());
    for marker in &request.markers {
        pace.step().await;
        let mut topics = Vec::with_capacity(marker.topics.len());
        for topic in &marker.topics {
            pace.step().await;
            let mut partitions = Vec::with_capacity(topic.partition_indexes.len());
            for partition_index in topic.partition_indexes {
                pace.step().await;
                let partition = (topic.name, partition_index);
                let result = match is_allowed {
                    true => abort(services, context, &marker, partition, deadline).await,
                    false => Err(ErrorCode::ClusterAuthorizationFailed),
                };
                partitions.push(WritableTxnMarkerPartitionResult {
                    partition_index,
                    error_code: result.err().unwrap_or(ErrorCode::None) as i16,
                });
            }
            topics.push((topic.name, partitions));
        }
        results.push((marker.producer_id, topics));
    }
    let mut topics = Vec::with_capacity(results.len());
    for (producer_id, results) in &results {
        pace.steps(1 + results.len()).await;
        let results = results.iter();
        let results = results.map(|(name, partitions)| WritableTxnMarkerTopicResult {
            name,
            partitions: Array::from(partitions),
        });
        topics.push((*producer_id, results.collect::<Vec<_>>()));
    }
    let markers: Vec<_> = topics
        .iter()
        .map(|(producer_id, topics)| WritableTxnMarkerResult {
            producer_id: *producer_id,
            topics: Array::from(topics),
        })
        .collect();
    let response = WriteTxnMarkersResponse {
        markers: Array::from(&markers),
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

async fn abort<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    marker: &WritableTxnMarker<'_>,
    (name, partition): (&str, i32),
    deadline: Instant,
) -> Result<(), ErrorCode> {
    Staleness::of(services).check_leader()?;
    let found = services.with_image(|image| partitions::find(image, name, partition));
    let (topic, _) = found.ok_or(ErrorCode::UnknownTopicOrPartition)?;
    if marker.transaction_result {
        return Err(ErrorCode::InvalidRequest);
    }
    if services.io.now() > deadline {
        return Err(ErrorCode::RequestTimedOut);
    }
    let producer = Producer {
        id: marker.producer_id,
        epoch: marker.producer_epoch,
    };
    let result = services
        .transaction_router
        .abort_by_operator(PartitionKey { topic, partition }, producer)
        .await;
    audit::log(&context.access, &result, || {
        let details = format!("producer_id={}", producer.id);
        Change::new("abort_transaction", format!("{name}-{partition}"), details)
    });
    result?;
    Ok(())
}
