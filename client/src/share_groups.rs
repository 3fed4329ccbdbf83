//! Requests for share groups (KIP-932) and Streams groups (KIP-1071).

use crate::error::{check, code_of};
use crate::groups::{Group, Member};
use crate::offsets::{Offsets, TopicPartition};
use crate::{Client, Coordinator};
use anyhow::{Context, Result};
use std::collections::BTreeMap;
use wire::messages::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition,
    AlterShareGroupOffsetsRequestTopic,
};
use wire::messages::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup,
};
use wire::messages::{
    ShareGroupDescribeRequest, ShareGroupDescribeResponse, StreamsGroupDescribeRequest,
    StreamsGroupDescribeResponse,
};
use wire::{Array, ErrorCode};

/// The type of a share group.
pub const SHARE: &str = "share";

/// A share group's progress in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareOffset {
    /// Every record below it is finished.
    pub start: i64,
    /// `None` if the partition has no leader.
    pub lag: Option<i64>,
}

impl ShareOffset {
    /// Whether it has finished some of the records after its start offset, but not all. A group that
    /// continues at the start offset in another cluster would get those again.
    pub fn is_partly_finished(&self, log: &std::ops::Range<i64>) -> bool {
        let after_start = log.end.saturating_sub(self.start.max(log.start));
        self.lag.is_some_and(|lag| 0 < lag && lag < after_start)
    }
}

impl Client {
    /// `None` if there is neither a share group nor a Streams group of that name.
    pub(crate) async fn describe_share_or_streams_group(
        &mut self,
        group: &str,
    ) -> Result<Option<Group>> {
        let names = [group];
        let request = ShareGroupDescribeRequest {
            group_ids: Array::from(&names),
            ..Default::default()
        };
        let described =
            self.call_coordinator(Coordinator::Group(group), &request, decode_share_group);
        if let Some(group) = if_found(described.await)? {
            return Ok(Some(group));
        }
        let request = StreamsGroupDescribeRequest {
            group_ids: Array::from(&names),
            ..Default::default()
        };
        if_found(
            self.call_coordinator(Coordinator::Group(group), &request, decode_streams_group)
                .await,
        )
    }

    /// The partitions in which the group has a start offset.
    pub async fn share_offsets(
        &mut self,
        group: &str,
    ) -> Result<BTreeMap<TopicPartition, ShareOffset>> {
        let groups = [DescribeShareGroupOffsetsRequestGroup {
            group_id: group,
            topics: None,
        }];
        let request = DescribeShareGroupOffsetsRequest {
            groups: Array::from(&groups),
        };
        let described = self.call_coordinator(Coordinator::Group(group), &request, |response| {
            let group = response
                .groups
                .iter()
                .next()
                .context("the response has no group")?;
            check(group.error_code, group.error_message)?;
            let mut offsets = BTreeMap::new();
            for topic in group.topics.iter() {
                for it in topic.partitions.iter() {
                    check(it.error_code, it.error_message)?;
                    let offset = ShareOffset {
                        start: it.start_offset,
                        lag: (it.lag >= 0).then_some(it.lag),
                    };
                    offsets.extend(
                        (offset.start >= 0)
                            .then(|| ((topic.topic_name.to_owned(), it.partition_index), offset)),
                    );
                }
            }
            Ok(offsets)
        });
        described
            .await
            .with_context(|| format!("cannot read the offsets of group {group}"))
    }

    /// The group must have no members.
    pub async fn reset_share_offsets(&mut self, group: &str, offsets: &Offsets) -> Result<()> {
        let mut by_topic: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for ((topic, index), offset) in offsets {
            by_topic
                .entry(topic)
                .or_default()
                .push(AlterShareGroupOffsetsRequestPartition {
                    partition_index: *index,
                    start_offset: *offset,
                });
        }
        let topics =
            by_topic.iter().map(
                |(topic_name, partitions)| AlterShareGroupOffsetsRequestTopic {
                    topic_name,
                    partitions: Array::from(partitions),
                },
            );
        let topics = Vec::from_iter(topics);
        let request = AlterShareGroupOffsetsRequest {
            group_id: group,
            topics: Array::from(&topics),
        };
        let altered = self.call_coordinator(Coordinator::Group(group), &request, |response| {
            check(response.error_code, response.error_message)?;
            let mut partitions = response
                .responses
                .iter()
                .flat_map(|topic| topic.partitions.iter());
            partitions.try_for_each(|it| check(it.error_code, it.error_message))
        });
        altered
            .await
            .with_context(|| format!("cannot reset the offsets of group {group}"))
    }
}

fn if_found(described: Result<Group>) -> Result<Option<Group>> {
    match described {
        Err(error)
            if matches!(
                code_of(&error),
                Some(ErrorCode::GroupIdNotFound | ErrorCode::UnsupportedVersion)
            ) =>
        {
            Ok(None)
        }
        described => described.map(Some),
    }
}

fn decode_share_group(response: ShareGroupDescribeResponse<'_>) -> Result<Group> {
    let group = response
        .groups
        .iter()
        .next()
        .context("the response has no group")?;
    check(group.error_code, group.error_message)?;
    let members = group.members.iter().map(|member| {
        let topics = member.assignment.topic_partitions.iter();
        let assignment = topics.flat_map(|topic| {
            topic
                .partitions
                .iter()
                .map(move |index| (topic.topic_name.to_owned(), index))
        });
        Member {
            id: member.member_id.to_owned(),
            client_id: member.client_id.to_owned(),
            host: member.client_host.to_owned(),
            assignment: assignment.collect(),
        }
    });
    Ok(Group {
        state: group.group_state.to_owned(),
        kind: SHARE,
        assignor: group.assignor_name.to_owned(),
        members: members.collect(),
    })
}

/// A member's assignment is the input of its active tasks.
fn decode_streams_group(response: StreamsGroupDescribeResponse<'_>) -> Result<Group> {
    let group = response
        .groups
        .iter()
        .next()
        .context("the response has no group")?;
    check(group.error_code, group.error_message)?;
    let subtopologies = group
        .topology
        .iter()
        .flat_map(|it| it.subtopologies.iter().flatten());
    let inputs = BTreeMap::from_iter(subtopologies.map(|it| {
        let repartitioned = it.repartition_source_topics.iter().map(|topic| topic.name);
        (
            it.subtopology_id,
            Vec::from_iter(it.source_topics.iter().chain(repartitioned)),
        )
    }));
    let members = group.members.iter().map(|member| {
        let mut assignment = Vec::new();
        for tasks in member.assignment.active_tasks.iter() {
            for topic in inputs.get(tasks.subtopology_id).into_iter().flatten() {
                assignment.extend(
                    tasks
                        .partitions
                        .iter()
                        .map(|index| ((*topic).to_owned(), index)),
                );
            }
        }
        Member {
            id: member.member_id.to_owned(),
            client_id: member.client_id.to_owned(),
            host: member.client_host.to_owned(),
            assignment,
        }
    });
    let assignor = group.assignor_name.unwrap_or_default().to_owned();
    Ok(Group {
        state: group.group_state.to_owned(),
        kind: "streams",
        assignor,
        members: members.collect(),
    })
}
