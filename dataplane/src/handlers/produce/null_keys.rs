//! The error message for a batch that a compacted topic rejects because a record has no key.

use super::{PendingProduce, TopicName};
use crate::io::Io;
use std::iter::repeat_n;
use wire::ErrorCode;
use wire::messages::produce::PartitionProduceResponse;

const MESSAGE: &str = "Compacted topic cannot accept message without key";

/// Adds the message to the responses that it applies to. `responses` are in the order of the request.
#[cold]
pub(super) fn explain<I: Io>(
    pending: &PendingProduce<I>,
    responses: &mut [PartitionProduceResponse<'static>],
) {
    let compacted = pending.topics.iter().flat_map(|topic| {
        let is_compacted =
            matches!(&topic.name, TopicName::Known(route) if route.config.compaction.is_some());
        repeat_n(is_compacted, topic.partitions)
    });
    let partitions = pending.partitions.iter().zip(compacted);
    for (response, (partition, is_compacted)) in responses.iter_mut().zip(partitions) {
        let is_invalid = response.error_code == ErrorCode::InvalidRecord as i16;
        if is_invalid && is_compacted && partition.has_null_key {
            response.error_message = Some(MESSAGE);
        }
    }
}
