//! Requests to a group's coordinator: its members and its committed offsets.

use super::error::{check, code_of};
use super::offsets::{Offsets, TopicPartition};
use super::{Client, address_of, retry};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use wire::messages::consumer_group_describe::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse,
};
use wire::messages::describe_groups::{DescribeGroupsRequest, DescribeGroupsResponse};
use wire::messages::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponse,
};
use wire::messages::offset_fetch::{OffsetFetchRequest, OffsetFetchResponse};
use wire::{ApiKey, Array, EncodeError, ErrorCode, Reader, Writer};

pub(crate) struct Group {
    pub(crate) state: String,
    /// The rebalance protocol: `classic` or `consumer`.
    pub(crate) kind: &'static str,
    pub(crate) assignor: String,
    pub(crate) members: Vec<Member>,
}

pub(crate) struct Member {
    pub(crate) id: String,
    pub(crate) client_id: String,
    pub(crate) host: String,
    pub(crate) assignment: Vec<TopicPartition>,
}

impl Client {
    /// Like `call`, sent to the group's coordinator and retried while that changes.
    pub(crate) async fn call_coordinator<R>(
        &mut self,
        group: &str,
        api: (ApiKey, i16),
        encode: impl Fn(&mut Writer<'_>, i16) -> Result<(), EncodeError>,
        decode: impl Fn(&mut Reader<'_>, i16) -> Result<R>,
    ) -> Result<R> {
        let request = FindCoordinatorRequest {
            key: group,
            ..Default::default()
        };
        retry(async || {
            let found = self.call_any(
                (ApiKey::FindCoordinator, 3),
                |out, version| request.encode(out, version),
                decode_coordinator,
            );
            let coordinator = found.await?;
            self.call(&coordinator, api, &encode, &decode).await
        })
        .await
    }

    /// `None` if the group does not exist. Each rebalance protocol has its own request, which knows only its own groups.
    pub(crate) async fn describe_group(&mut self, group: &str) -> Result<Option<Group>> {
        let names = [group];
        let request = ConsumerGroupDescribeRequest {
            group_ids: Array::from(&names),
            ..Default::default()
        };
        let described = self.call_coordinator(
            group,
            (ApiKey::ConsumerGroupDescribe, 0),
            |out, version| request.encode(out, version),
            decode_consumer_group,
        );
        let is_classic = |error: &anyhow::Error| {
            matches!(
                code_of(error),
                Some(ErrorCode::GroupIdNotFound | ErrorCode::UnsupportedVersion)
            )
        };
        match described.await {
            Err(error) if is_classic(&error) => {}
            described => return described.map(Some),
        }
        let request = DescribeGroupsRequest {
            groups: Array::from(&names),
            ..Default::default()
        };
        let described = self.call_coordinator(
            group,
            (ApiKey::DescribeGroups, 5),
            |out, version| request.encode(out, version),
            decode_classic_group,
        );
        Ok(Some(described.await?).filter(|group| group.state != "Dead"))
    }

    /// Only a group without members accepts commits from outside.
    pub(crate) async fn require_no_members(&mut self, group: &str) -> Result<()> {
        let described = match self.describe_group(group).await {
            // A broker without DescribeGroups stores offsets, but has no members.
            Err(error) if code_of(&error) == Some(ErrorCode::UnsupportedVersion) => None,
            described => described?,
        };
        ensure!(
            described.is_none_or(|group| group.members.is_empty()),
            "group {group} has active members; stop them first"
        );
        Ok(())
    }

    pub(crate) async fn committed(&mut self, group: &str) -> Result<Offsets> {
        let request = OffsetFetchRequest {
            group_id: group,
            topics: None,
            ..Default::default()
        };
        let fetched = self.call_coordinator(
            group,
            (ApiKey::OffsetFetch, 7),
            |out, version| request.encode(out, version),
            decode_committed,
        );
        let fetched = fetched.await;
        fetched.with_context(|| format!("cannot read the offsets of group {group}"))
    }

    /// `member` is the id and the epoch of a member, or `None` for a commit from outside the group.
    pub(crate) async fn commit(
        &mut self,
        group: &str,
        member: Option<(&str, i32)>,
        offsets: &Offsets,
    ) -> Result<()> {
        let (member_id, epoch) = member.unwrap_or(("", -1));
        let mut by_topic: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for ((topic, index), offset) in offsets {
            let partition = OffsetCommitRequestPartition {
                partition_index: *index,
                committed_offset: *offset,
                ..Default::default()
            };
            by_topic.entry(topic).or_default().push(partition);
        }
        let topics: Vec<_> = by_topic
            .iter()
            .map(|(name, partitions)| OffsetCommitRequestTopic {
                name,
                partitions: Array::from(partitions),
                ..Default::default()
            })
            .collect();
        let request = OffsetCommitRequest {
            group_id: group,
            member_id,
            generation_id_or_member_epoch: epoch,
            topics: Array::from(&topics),
            ..Default::default()
        };
        let committed = self.call_coordinator(
            group,
            (ApiKey::OffsetCommit, 9),
            |out, version| request.encode(out, version),
            |reader, version| {
                let topics = OffsetCommitResponse::decode(reader, version)?.topics.iter();
                let mut partitions = topics.flat_map(|topic| topic.partitions.iter());
                partitions.try_for_each(|partition| check(partition.error_code, None))
            },
        );
        let committed = committed.await;
        committed.with_context(|| format!("cannot commit the offsets of group {group}"))
    }
}

fn decode_coordinator(reader: &mut Reader<'_>, version: i16) -> Result<String> {
    let response = FindCoordinatorResponse::decode(reader, version)?;
    check(response.error_code, response.error_message)?;
    Ok(address_of(response.host, response.port))
}

fn decode_consumer_group(reader: &mut Reader<'_>, version: i16) -> Result<Group> {
    let response = ConsumerGroupDescribeResponse::decode(reader, version)?;
    let group = response.groups.iter().next();
    let group = group.context("the response has no group")?;
    check(group.error_code, group.error_message)?;
    let members = group.members.iter().map(|member| {
        let topics = member.assignment.topic_partitions.iter();
        let assignment = topics.flat_map(|topic| {
            let indexes = topic.partitions.iter();
            indexes.map(move |index| (topic.topic_name.to_owned(), index))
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
        kind: "consumer",
        assignor: group.assignor_name.to_owned(),
        members: members.collect(),
    })
}

fn decode_classic_group(reader: &mut Reader<'_>, version: i16) -> Result<Group> {
    let response = DescribeGroupsResponse::decode(reader, version)?;
    let group = response.groups.iter().next();
    let group = group.context("the response has no group")?;
    check(group.error_code, group.error_message)?;
    let members = group.members.iter().map(|member| Member {
        id: member.member_id.to_owned(),
        client_id: member.client_id.to_owned(),
        host: member.client_host.to_owned(),
        // The bytes are empty during a rebalance, and opaque for other protocol types.
        assignment: match group.protocol_type {
            "consumer" => {
                controlplane::operator::assignment(member.member_assignment).unwrap_or_default()
            }
            _ => Vec::new(),
        },
    });
    Ok(Group {
        state: group.group_state.to_owned(),
        kind: "classic",
        assignor: group.protocol_data.to_owned(),
        members: members.collect(),
    })
}

fn decode_committed(reader: &mut Reader<'_>, version: i16) -> Result<Offsets> {
    let response = OffsetFetchResponse::decode(reader, version)?;
    check(response.error_code, None)?;
    let mut offsets = Offsets::new();
    for topic in response.topics.iter() {
        for partition in topic.partitions.iter() {
            check(partition.error_code, None)?;
            if partition.committed_offset >= 0 {
                let key = (topic.name.to_owned(), partition.partition_index);
                offsets.insert(key, partition.committed_offset);
            }
        }
    }
    Ok(offsets)
}
