//! Which partitions of a fetch the client may read.

use super::sessions::{FetchTarget, FetchTopicName};
use crate::io::Io;
use crate::partition::partitions::Partitions;
use crate::request::access::Access;
use crate::task::pace::Pace;
use control_api::ids::TopicId;
use control_api::security::acl::{CLUSTER_NAME, Operation, ResourceType};
use wire::ErrorCode;

/// For each target, the error that keeps it from being read, if any. An unknown id is refused here too: were its topic to appear before
/// the read, nothing would have checked it.
pub(super) async fn refusals<I: Io>(
    partitions: &Partitions<I>,
    access: &Access<'_>,
    targets: &[FetchTarget],
) -> Vec<Option<ErrorCode>> {
    let check = |name: &str| (!access.allows(name)).then_some(ErrorCode::TopicAuthorizationFailed);
    let mut refusals = Vec::with_capacity(targets.len());
    let mut pace = Pace::default();
    for of_topic in targets.chunk_by(|one, other| one.topic == other.topic) {
        pace.step().await;
        let refusal = match &of_topic[0].topic {
            FetchTopicName::Name(name) => check(name),
            FetchTopicName::Id(id) => match partitions.topic_with_id(TopicId(id.0)) {
                Some(route) => check(route.name()),
                None => Some(ErrorCode::UnknownTopicId),
            },
        };
        refusals.resize(refusals.len() + of_topic.len(), refusal);
    }
    refusals
}

/// Whether the client may fetch with a replica id.
pub(super) fn may_replicate(access: &Access<'_>) -> bool {
    access.may(
        Operation::ClusterAction,
        ResourceType::Cluster,
        CLUSTER_NAME,
    )
}
