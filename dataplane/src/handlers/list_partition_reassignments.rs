//! ListPartitionReassignments: the partitions whose replicas are on their way to other brokers (KIP-455).

use super::admin::{self, Refusal, outcome};
use super::staleness::Staleness;
use crate::io::{Gather, Io};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use crate::task::pace::Pace;
use control_api::calls::ListReassignments;
use control_api::ids::BrokerId;
use control_api::message::ControlError;
use control_api::partitions::OngoingReassignment;
use std::collections::HashSet;
use wire::Array;
use wire::messages::list_partition_reassignments::{
    ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
    OngoingPartitionReassignment, OngoingTopicReassignment,
};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=0;

/// The brokers of a partition: all, those that are to come, and those that are to go.
type Brokers = [Vec<i32>; 3];

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &ListPartitionReassignmentsRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    if let Err(refusal) = admin::check_cluster(&context.access) {
        return deny(context, request, &refusal, answer).await;
    }
    let wanted = wanted(request).await;
    let ongoing = ongoing(services).await.map_err(Refusal::from);
    let ongoing = Staleness::of(services).check_admin().and(ongoing);
    let (error_code, error_message) = outcome(&ongoing);
    let image = services.image();
    let partitions = ongoing.iter().flatten().filter_map(|one| {
        let topic = image.visible_topic(one.topic)?;
        let number = i32::try_from(one.partition).ok()?;
        let is_wanted = |wanted: &HashSet<_>| wanted.contains(&(&*topic.name, number));
        let listed = wanted.as_ref().is_none_or(is_wanted);
        listed.then(|| (&*topic.name, number, brokers(one)))
    });
    let partitions: Vec<(&str, i32, Brokers)> = partitions.collect();
    let by_topic = || partitions.chunk_by(|(one, _, _), (other, _, _)| one == other);
    let answers = by_topic().map(|partitions| partitions.iter().map(partition_answer).collect());
    let answers: Vec<Vec<OngoingPartitionReassignment<'_>>> = answers.collect();
    let topics = by_topic().zip(&answers);
    let topics: Vec<OngoingTopicReassignment<'_>> = topics
        .map(|(partitions, answers)| OngoingTopicReassignment {
            name: partitions[0].0,
            partitions: Array::from(answers),
        })
        .collect();
    let response = ListPartitionReassignmentsResponse {
        error_code,
        error_message,
        topics: Array::from(&topics),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

/// Kafka repeats the partitions of the request, without replicas.
async fn deny(
    context: &RequestContext<'_>,
    request: &ListPartitionReassignmentsRequest<'_>,
    refusal: &Refusal,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let asked = || request.topics.iter().flatten();
    let partition = |partition_index| OngoingPartitionReassignment {
        partition_index,
        ..Default::default()
    };
    let partitions = asked().map(|topic| topic.partition_indexes.iter().map(partition).collect());
    let partitions: Vec<Vec<OngoingPartitionReassignment<'_>>> = partitions.collect();
    let topics: Vec<OngoingTopicReassignment<'_>> = asked()
        .zip(&partitions)
        .map(|(topic, partitions)| OngoingTopicReassignment {
            name: topic.name,
            partitions: Array::from(partitions),
        })
        .collect();
    let response = ListPartitionReassignmentsResponse {
        error_code: refusal.code as i16,
        error_message: Some(&refusal.message),
        topics: Array::from(&topics),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

/// All that are under way, as the control plane knows it now. Those of a topic stand together.
pub(super) async fn ongoing<I: Io>(
    services: &Services<I>,
) -> Result<Vec<OngoingReassignment>, ControlError> {
    services.peers.call_controller(ListReassignments).await
}

/// The partitions that the request names; `None` asks for all.
async fn wanted<'a>(
    request: &ListPartitionReassignmentsRequest<'a>,
) -> Option<HashSet<(&'a str, i32)>> {
    let mut pace = Pace::default();
    let mut wanted = HashSet::new();
    for topic in request.topics.as_ref()? {
        for partition in topic.partition_indexes {
            pace.step().await;
            wanted.insert((topic.name, partition));
        }
    }
    Some(wanted)
}

fn brokers(ongoing: &OngoingReassignment) -> Brokers {
    let ids = |brokers: &[BrokerId]| brokers.iter().map(|id| id.0).collect();
    // Kafka lists an abandoned destination only as removing.
    let mut adding = ongoing.adding.clone();
    adding.retain(|id| !ongoing.removing.contains(id));
    [&ongoing.replicas, &adding, &ongoing.removing].map(|brokers| ids(brokers))
}

fn partition_answer<'a>(
    (_, partition_index, [replicas, adding, removing]): &'a (&str, i32, Brokers),
) -> OngoingPartitionReassignment<'a> {
    OngoingPartitionReassignment {
        partition_index: *partition_index,
        replicas: Array::from(replicas),
        adding_replicas: Array::from(adding),
        removing_replicas: Array::from(removing),
    }
}
