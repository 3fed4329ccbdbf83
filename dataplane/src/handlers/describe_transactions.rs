//! DescribeTransactions: the state of transactional ids that this broker coordinates (KIP-664).

use super::transactions::{self, UNEXPECTED_RESPONSE};
use crate::io::{Gather, Io};
use crate::limits::ADMIN_ITEMS_MAX;
use crate::messages::transaction::{
    CoordinatorRequest, CoordinatorResponse, TransactionDescription,
};
use crate::request::access::Access;
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use crate::task::pace::Pace;
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::security::acl::{Operation, ResourceType};
use control_api::transactions::{PARTITIONS_MAX, PartitionId};
use std::collections::BTreeMap;
use wire::messages::describe_transactions::{
    DescribeTransactionsRequest, DescribeTransactionsResponse, TopicData, TransactionState,
};
use wire::{Array, ErrorCode};

/// Once a response has this many partitions, the remaining ids get a retriable error, and the client asks for those again.
pub(crate) const RESPONSE_PARTITIONS_MAX: usize = PARTITIONS_MAX;

/// The same after this long, because each id may need the controllers.
const DESCRIBING_MS_MAX: u64 = 10_000;

/// Partition indexes by topic name.
type Topics<'a> = Vec<(&'a str, Vec<i32>)>;

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=0;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &DescribeTransactionsRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let image = services.image();
    let mut pace = Pace::default();
    let mut described = Vec::with_capacity(request.transactional_ids.len());
    let mut partitions = 0;
    let deadline = services.io.now().after_ms(DESCRIBING_MS_MAX);
    for id in &request.transactional_ids {
        let mut description = if !context.access.allows(id) {
            Err(ErrorCode::TransactionalIdAuthorizationFailed)
        } else if described.len() >= ADMIN_ITEMS_MAX
            || partitions >= RESPONSE_PARTITIONS_MAX
            || services.io.now() >= deadline
        {
            Err(ErrorCode::CoordinatorLoadInProgress)
        } else {
            describe(services, id).await
        };
        let own = description
            .as_mut()
            .map(|it| std::mem::take(&mut it.partitions));
        let own = own.unwrap_or_default();
        partitions += own.len();
        pace.step().await;
        let topics = visible(&image, &context.access, own, &mut pace).await;
        described.push((id, description, topics));
    }
    let mut topics: Vec<Vec<TopicData<'_>>> = Vec::with_capacity(described.len());
    for (_, _, own) in &described {
        pace.steps(1 + own.len()).await;
        let own = own.iter().map(|(topic, partitions)| TopicData {
            topic,
            partitions: Array::from(partitions),
        });
        topics.push(own.collect());
    }
    let states: Vec<_> = described
        .iter()
        .zip(&topics)
        .map(|((id, description, _), topics)| state(id, description, topics))
        .collect();
    let response = DescribeTransactionsResponse {
        transaction_states: Array::from(&states),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

async fn describe<I: Io>(
    services: &Services<I>,
    id: &str,
) -> Result<TransactionDescription, ErrorCode> {
    let request = CoordinatorRequest::Describe(id.to_owned());
    let CoordinatorResponse::Described(description) =
        transactions::ask(services, id, request).await?
    else {
        return Err(UNEXPECTED_RESPONSE);
    };
    Ok(description)
}

/// Leaves out deleted topics and those that the client may not describe.
async fn visible<'a>(
    image: &'a MetadataImage,
    access: &Access<'_>,
    partitions: Vec<PartitionId>,
    pace: &mut Pace,
) -> Topics<'a> {
    let mut by_topic: BTreeMap<TopicId, Vec<i32>> = BTreeMap::new();
    for (topic, index) in partitions {
        pace.step().await;
        (by_topic.entry(topic).or_default()).extend(i32::try_from(index).ok());
    }
    let mut topics = Vec::with_capacity(by_topic.len());
    for (id, indexes) in by_topic {
        pace.step().await;
        if let Some(topic) = image.topics.get(&id)
            && access.may_silently(Operation::Describe, ResourceType::Topic, &topic.name)
        {
            topics.push((topic.name.as_str(), indexes));
        }
    }
    topics.sort_unstable_by_key(|(name, _)| *name);
    topics
}

fn state<'a>(
    transactional_id: &'a str,
    description: &Result<TransactionDescription, ErrorCode>,
    topics: &'a Vec<TopicData<'a>>,
) -> TransactionState<'a> {
    match description {
        Ok(description) => TransactionState {
            error_code: ErrorCode::None as i16,
            transactional_id,
            transaction_state: description.state,
            transaction_timeout_ms: description.timeout_ms,
            transaction_start_time_ms: description.started_ms,
            producer_id: description.producer.id,
            producer_epoch: description.producer.epoch,
            topics: Array::from(topics),
        },
        Err(error) => TransactionState {
            error_code: *error as i16,
            transactional_id,
            ..Default::default()
        },
    }
}
