//! Requests to a group's coordinator: its members and its committed offsets.

use crate::error::{check, code_of};
use crate::offsets::{Offsets, TopicPartition};
use crate::request::BatchedOffsetFetch;
use crate::{Client, Coordinator};
use anyhow::{Context, Result, ensure};
use control_api::groups::StoredMembers;
use control_api::image::MetadataImage;
use control_api::succession::Succession;
use std::collections::BTreeMap;
use wire::messages::consumer_group_describe::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse,
};
use wire::messages::describe_groups::{DescribeGroupsRequest, DescribeGroupsResponse};
use wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use wire::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchResponse, OffsetFetchResponseGroup,
};
use wire::messages::{DeleteGroupsRequest, ListGroupsRequest};
use wire::{Array, ErrorCode, Reader};

/// Committed offsets with their metadata.
pub type Commits = BTreeMap<TopicPartition, (i64, String)>;

pub struct Group {
    pub state: String,
    /// The rebalance protocol: `classic`, `consumer`, `share` or `streams`.
    pub kind: &'static str,
    pub assignor: String,
    pub members: Vec<Member>,
}

pub struct ListedGroup {
    pub state: String,
    pub kind: String,
    pub coordinator: i32,
}

pub struct Member {
    pub id: String,
    pub client_id: String,
    pub host: String,
    pub assignment: Vec<TopicPartition>,
}

impl Client {
    /// `None` if the group does not exist. Each rebalance protocol has its own request, which knows only its own groups.
    pub async fn describe_group(&mut self, group: &str) -> Result<Option<Group>> {
        let names = [group];
        let request = ConsumerGroupDescribeRequest {
            group_ids: Array::from(&names),
            ..Default::default()
        };
        let described =
            self.call_coordinator(Coordinator::Group(group), &request, decode_consumer_group);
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
        let described =
            self.call_coordinator(Coordinator::Group(group), &request, decode_classic_group);
        match described.await {
            Ok(described) if described.state != "Dead" => Ok(Some(described)),
            Err(error) if code_of(&error) != Some(ErrorCode::GroupIdNotFound) => Err(error),
            _ => self.describe_share_or_streams_group(group).await,
        }
    }

    pub async fn delete_group(&mut self, group: &str) -> Result<()> {
        let names = [group];
        let request = DeleteGroupsRequest {
            groups_names: Array::from(&names),
        };
        let response = self.call_coordinator(Coordinator::Group(group), &request, |response| {
            let mut results = response.results.iter();
            results.try_for_each(|result| check(result.error_code, None))
        });
        response.await
    }

    /// Each broker lists the groups that it coordinates.
    pub async fn list_groups(&mut self) -> Result<BTreeMap<String, ListedGroup>> {
        let mut groups = BTreeMap::new();
        for (coordinator, address) in self.metadata(Some(&[])).await?.brokers {
            let request = ListGroupsRequest::default();
            let response = self.call(&address, &request, |response| {
                for group in response.groups.iter() {
                    let listed = ListedGroup {
                        state: group.group_state.to_owned(),
                        kind: group.group_type.to_owned(),
                        coordinator,
                    };
                    groups.insert(group.group_id.to_owned(), listed);
                }
                check(response.error_code, None)
            });
            response.await?;
        }
        Ok(groups)
    }

    /// Only a group without members accepts commits from outside.
    pub async fn require_no_members(&mut self, group: &str) -> Result<()> {
        self.type_of_empty_group(group).await.map(drop)
    }

    /// As [`Client::require_no_members`]. `None` if the group does not exist.
    pub async fn type_of_empty_group(&mut self, group: &str) -> Result<Option<&'static str>> {
        let described = match self.describe_group(group).await {
            // A broker without DescribeGroups stores offsets, but has no members.
            Err(error) if code_of(&error) == Some(ErrorCode::UnsupportedVersion) => None,
            described => described?,
        };
        ensure!(
            described
                .as_ref()
                .is_none_or(|group| group.members.is_empty()),
            "group {group} has active members; stop them first"
        );
        Ok(described.map(|group| group.kind))
    }

    pub async fn committed(&mut self, group: &str) -> Result<Offsets> {
        let commits = self.commits(group, false).await?;
        Ok(commits
            .into_iter()
            .map(|(key, (offset, _))| (key, offset))
            .collect())
    }

    /// With `require_stable`, it fails while an open transaction has offsets of the group.
    pub async fn commits(&mut self, group: &str, require_stable: bool) -> Result<Commits> {
        let request = OffsetFetchRequest {
            group_id: group,
            topics: None,
            require_stable,
            ..Default::default()
        };
        let fetched = self.call_coordinator(Coordinator::Group(group), &request, decode_committed);
        let fetched = fetched.await;
        fetched.with_context(|| format!("cannot read the offsets of group {group}"))
    }

    /// As [`Client::commits`], for several groups of the coordinator at `address`. A group with any error is left out.
    pub async fn commits_of_groups(
        &mut self,
        address: &str,
        groups: &[&str],
        require_stable: bool,
    ) -> Result<BTreeMap<String, Commits>> {
        let groups = Vec::from_iter(groups.iter().map(|group_id| OffsetFetchRequestGroup {
            group_id,
            topics: None,
            ..Default::default()
        }));
        let request = BatchedOffsetFetch(OffsetFetchRequest {
            groups: Array::from(&groups),
            require_stable,
            ..Default::default()
        });
        let fetched = self.call(address, &request, |response| {
            let served = response.groups.iter().filter(|it| it.error_code == 0);
            Ok(served
                .filter_map(|it| Some((it.group_id.to_owned(), decode_group(&it)?)))
                .collect())
        });
        fetched
            .await
            .context("cannot read the offsets of the groups")
    }

    /// `member` is the id and the epoch of a member, or `None` for a commit from outside the group.
    pub async fn commit(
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
        let committed = self.call_coordinator(Coordinator::Group(group), &request, |response| {
            let topics = response.topics.iter();
            let mut partitions = topics.flat_map(|topic| topic.partitions.iter());
            partitions.try_for_each(|partition| check(partition.error_code, None))
        });
        let committed = committed.await;
        committed.with_context(|| format!("cannot commit the offsets of group {group}"))
    }
}

fn decode_consumer_group(response: ConsumerGroupDescribeResponse<'_>) -> Result<Group> {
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

fn decode_classic_group(response: DescribeGroupsResponse<'_>) -> Result<Group> {
    let group = response.groups.iter().next();
    let group = group.context("the response has no group")?;
    check(group.error_code, group.error_message)?;
    let members = group.members.iter().map(|member| Member {
        id: member.member_id.to_owned(),
        client_id: member.client_id.to_owned(),
        host: member.client_host.to_owned(),
        // The bytes are empty during a rebalance, and opaque for other protocol types.
        assignment: match group.protocol_type {
            "consumer" => assignment(member.member_assignment).unwrap_or_default(),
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

fn decode_committed(response: OffsetFetchResponse<'_>) -> Result<Commits> {
    check(response.error_code, None)?;
    let mut offsets = Commits::new();
    for topic in response.topics.iter() {
        for partition in topic.partitions.iter() {
            check(partition.error_code, None)?;
            if partition.committed_offset >= 0 {
                let key = (topic.name.to_owned(), partition.partition_index);
                let metadata = partition.metadata.unwrap_or_default().to_owned();
                offsets.insert(key, (partition.committed_offset, metadata));
            }
        }
    }
    Ok(offsets)
}

fn decode_group(group: &OffsetFetchResponseGroup<'_>) -> Option<Commits> {
    let mut commits = Commits::new();
    for topic in group.topics.iter() {
        for partition in topic.partitions.iter() {
            check(partition.error_code, None).ok()?;
            if partition.committed_offset >= 0 {
                let metadata = partition.metadata.unwrap_or_default().to_owned();
                commits.insert(
                    (topic.name.to_owned(), partition.partition_index),
                    (partition.committed_offset, metadata),
                );
            }
        }
    }
    Some(commits)
}

/// Decodes a `ConsumerProtocolAssignment`, which begins in the same way in every version.
pub fn assignment(bytes: &[u8]) -> Result<Vec<TopicPartition>> {
    let (mut reader, mut partitions) = (Reader::new(bytes), Vec::new());
    reader.read_i16()?;
    for _ in 0..reader.read_i32()? {
        let length = usize::try_from(reader.read_i16()?).unwrap_or(0);
        let topic = String::from_utf8_lossy(reader.read_bytes(length)?);
        for _ in 0..reader.read_i32()? {
            partitions.push((topic.to_string(), reader.read_i32()?));
        }
    }
    Ok(partitions)
}

/// Whether a `ConsumerProtocolSubscription` names the topic.
fn subscribes_to(bytes: &[u8], topic: &str) -> Result<bool> {
    let mut reader = Reader::new(bytes);
    reader.read_i16()?;
    for _ in 0..reader.read_i32()? {
        let length = usize::try_from(reader.read_i16()?).unwrap_or(0);
        if reader.read_bytes(length)? == topic.as_bytes() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether members of the group may hold positions in the logs that had the name before.
pub fn has_old_positions(
    members: &StoredMembers,
    image: &MetadataImage,
    name: &str,
    succession: &Succession,
) -> bool {
    match members {
        StoredMembers::Classic(generation) => {
            let mut members = generation.members.iter();
            // Other protocols, such as that of Connect, have assignments of their own.
            let assignments = (members.clone()).filter_map(|it| assignment(&it.assignment).ok());
            // kafka-python can miss an empty assignment, and then keeps its positions.
            assignments.flatten().any(|(topic, _)| topic == name)
                || members.any(|it| subscribes_to(&it.metadata, name).unwrap_or(false))
        }
        StoredMembers::Consumer(consumers) => {
            let members = consumers.members.iter();
            let mut owned = members.flat_map(|it| it.assigned.iter().chain(&it.revoking));
            // Until its next heartbeat, a member that owns the restored topic itself reads whichever
            // log has the name. The name of a purged topic is no longer known.
            owned.any(|(topic, _)| {
                let live = image.topics.get(topic).map(|it| it.name.as_str());
                live.or_else(|| image.deleted_name(*topic)) == Some(name)
                    || succession.predecessors.contains(topic)
                    || !image.is_live_or_retained(*topic)
            })
        }
        // A share group has no topology, and its members have no positions.
        StoredMembers::Roster(roster) => {
            let mut inputs = roster
                .topology
                .iter()
                .flat_map(|it| &it.subtopologies)
                .flat_map(|it| it.inputs());
            !roster.members.is_empty() && inputs.any(|topic| topic == name)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_assignment_is_read_whatever_follows_it() {
        let said = b"\x00\x01\x00\x00\x00\x01\x00\x01t\x00\x00\x00\x02\x00\x00\x00\x00\x00\x00\x00\x05\xff\xff\xff\xff";
        let expected = vec![("t".to_owned(), 0), ("t".to_owned(), 5)];
        assert_eq!(assignment(said).unwrap(), expected);
        assert!(assignment(&said[..12]).is_err());
    }
}
