//! Encodes an OffsetFetch response, for one group or for several.

use super::{GroupAnswer, PartitionAnswer};
use crate::io::Gather;
use crate::request::errors::RequestError;
use crate::request::respond::{AnswerTo, respond_in_turns};
use crate::task::pace::Pace;
use wire::Array;
use wire::messages::offset_fetch::{
    OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartition,
    OffsetFetchResponsePartitions, OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};

pub(super) async fn encode_group(
    to: AnswerTo,
    group: &GroupAnswer<'_>,
    answer: &mut Gather,
    pace: &mut Pace,
) -> Result<(), RequestError> {
    let mut partitions: Vec<Vec<OffsetFetchResponsePartition<'_>>> =
        Vec::with_capacity(group.topics.len());
    for (_, answers) in &group.topics {
        let mut own = Vec::with_capacity(answers.len());
        for partition in answers {
            pace.step().await;
            own.push(OffsetFetchResponsePartition {
                partition_index: partition.number,
                committed_offset: partition.offset,
                committed_leader_epoch: partition.leader_epoch,
                metadata: Some(&partition.metadata),
                error_code: partition.error as i16,
            });
        }
        partitions.push(own);
    }
    let topics: Vec<OffsetFetchResponseTopic<'_>> = group
        .topics
        .iter()
        .zip(&partitions)
        .map(|((topic, _), partitions)| OffsetFetchResponseTopic {
            name: topic.name,
            partitions: Array::from(partitions),
        })
        .collect();
    let response = OffsetFetchResponse {
        topics: Array::from(&topics),
        error_code: group.error as i16,
        ..Default::default()
    };
    respond_in_turns(answer, to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

pub(super) async fn encode_groups(
    to: AnswerTo,
    groups: &[GroupAnswer<'_>],
    answer: &mut Gather,
    pace: &mut Pace,
) -> Result<(), RequestError> {
    let mut partitions: Vec<Vec<Vec<OffsetFetchResponsePartitions<'_>>>> =
        Vec::with_capacity(groups.len());
    for group in groups {
        let mut of_group = Vec::with_capacity(group.topics.len());
        for (_, answers) in &group.topics {
            let mut own = Vec::with_capacity(answers.len());
            for partition in answers {
                pace.step().await;
                own.push(partition_response(partition));
            }
            of_group.push(own);
        }
        partitions.push(of_group);
    }
    let mut topics: Vec<Vec<OffsetFetchResponseTopics<'_>>> = Vec::with_capacity(groups.len());
    for (group, partitions) in groups.iter().zip(&partitions) {
        pace.steps(1 + partitions.len()).await;
        let own = group.topics.iter().zip(partitions);
        let own = own.map(|((topic, _), partitions)| OffsetFetchResponseTopics {
            name: topic.name,
            topic_id: topic.id,
            partitions: Array::from(partitions),
        });
        topics.push(own.collect());
    }
    let groups: Vec<OffsetFetchResponseGroup<'_>> = groups
        .iter()
        .zip(&topics)
        .map(|(group, topics)| OffsetFetchResponseGroup {
            group_id: group.group,
            topics: Array::from(topics),
            error_code: group.error as i16,
        })
        .collect();
    let response = OffsetFetchResponse {
        groups: Array::from(&groups),
        ..Default::default()
    };
    respond_in_turns(answer, to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

fn partition_response(partition: &PartitionAnswer) -> OffsetFetchResponsePartitions<'_> {
    OffsetFetchResponsePartitions {
        partition_index: partition.number,
        committed_offset: partition.offset,
        committed_leader_epoch: partition.leader_epoch,
        metadata: Some(&partition.metadata),
        error_code: partition.error as i16,
    }
}
