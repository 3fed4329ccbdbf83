//! OffsetCommit: stores how far the readers of a group are.
//!
//! The group's coordinator has that done, if the sender may commit now. A commit is answered once the control plane's Raft log has it.
//! Meanwhile its connection may begin further commits, which then share a flush.

use super::commit_pipeline::{CommitPipeline, Permit};
use super::groups::{authorize, change, change_result, report_owner, send_change, sender};
use super::staleness::Staleness;
use crate::groups::changes::bytes_of_offset;
use crate::io::{Gather, Io};
use crate::messages::group::{Change, ChangeAnswer, Commit};
use crate::request::access::Access;
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::later::{Handled, Later};
use crate::request::respond::{AnswerTo, respond_in_turns};
use crate::shard::services::Services;
use crate::task::calls::Call;
use crate::task::pace::Pace;
use control_api::groups::PartitionOffset;
use control_api::ids::TopicId;
use control_api::image::{MetadataImage, TopicRecord};
use control_api::security::acl::{Operation, ResourceType};
use futures::channel::oneshot;
use std::rc::Rc;
use wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitResponse,
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use wire::{Array, ErrorCode, Uuid};

/// Kafka's `offset.metadata.max.bytes`.
const METADATA_BYTES_MAX: usize = 4096;

/// A request with more bytes of commits than that becomes several.
const COMMIT_BYTES_MAX: usize = 256 * 1024;

/// A larger commit is not pipelined, because no memory budget counts those that are.
const PIPELINED_BYTES_MAX: usize = 32 * 1024;

/// The first version that has member epochs (KIP-848).
const MEMBER_EPOCH_VERSION: i16 = 9;

/// The first version that names topics by id.
const TOPIC_ID_VERSION: i16 = 10;

/// Where a commit's result goes: the positions of its topic and its partition in the request.
pub(super) type ResultSlot = (usize, usize);

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 2..=10;

struct TopicResult {
    name: String,
    id: Uuid,
    partitions: Vec<OffsetCommitResponsePartition>,
}

/// A response whose commits may still fail.
struct Response {
    to: AnswerTo,
    topics: Vec<TopicResult>,
}

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    pipeline: &Rc<CommitPipeline>,
    context: &RequestContext<'_>,
    request: &OffsetCommitRequest<'_>,
    answer: &mut Gather,
) -> Result<Handled, RequestError> {
    let may_commit = authorize(&context.access, request.group_id);
    let stale = Staleness::of_coordinator(services);
    let image = services.image();
    let now_ms = services.io.clock().latest_ms;
    let mut commits: Vec<(ResultSlot, PartitionOffset)> = Vec::new();
    let mut topics: Vec<TopicResult> = Vec::new();
    let mut pace = Pace::default();
    for topic in &request.topics {
        let topic_place = topics.len();
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        let id = (context.version() >= TOPIC_ID_VERSION).then_some(topic.topic_id);
        let known = may_commit.and_then(|()| find(&image, &context.access, topic.name, id));
        pace.step().await;
        for (place, partition) in topic.partitions.iter().enumerate() {
            pace.step().await;
            let commit = stale.check_coordinator().and(commit(known, &partition));
            let error = match commit {
                Ok(commit) => {
                    let commit = PartitionOffset {
                        timestamp_ms: now_ms,
                        retention_ms: request.retention_time_ms,
                        ..commit
                    };
                    commits.push(((topic_place, place), commit));
                    ErrorCode::None
                }
                Err(error) => error,
            };
            partitions.push(OffsetCommitResponsePartition {
                partition_index: partition.partition_index,
                error_code: error as i16,
            });
        }
        // Without partitions Kafka names unknown topics only.
        if known.is_err() || !partitions.is_empty() {
            topics.push(TopicResult {
                name: topic.name.to_owned(),
                id: topic.topic_id,
                partitions,
            });
        }
    }
    if !commits.is_empty() {
        report_owner(services, context, request.group_id).await;
    }
    let mut response = Response {
        to: context.to,
        topics,
    };
    let bytes = response.bytes() + commit_bytes(request, &commits);
    let may_pipeline = bytes <= PIPELINED_BYTES_MAX;
    const {
        assert!(
            PIPELINED_BYTES_MAX < COMMIT_BYTES_MAX,
            "a pipelined commit is one portion"
        )
    };
    for (slots, offsets) in in_portions(commits) {
        let commit = change_of(request, context.version(), offsets);
        let stored = if may_pipeline && let Some(permit) = pipeline.try_enter(context.peer) {
            match send_change(services, request.group_id, commit).await {
                Ok(call) => return Ok(response.after(&services.io, call, permit, slots)),
                Err(error) => Err(error),
            }
        } else {
            change(services, request.group_id, commit).await
        };
        response.record(&slots, stored);
    }
    response.encode(answer).await?;
    Ok(Handled::Answered)
}

impl Response {
    fn bytes(&self) -> usize {
        let bytes =
            |it: &TopicResult| size_of_val(it) + it.name.len() + size_of_val(&*it.partitions);
        self.topics.iter().map(bytes).sum()
    }

    /// A portion of commits is stored whole or not at all.
    fn record(&mut self, slots: &[ResultSlot], stored: Result<(), ErrorCode>) {
        let Err(error) = stored else { return };
        for &(topic, partition) in slots {
            self.topics[topic].partitions[partition].error_code = error as i16;
        }
    }

    /// A task awaits the call, so that a client that reads no responses holds no call or permit.
    fn after<I: Io>(
        mut self,
        io: &I,
        call: Call<ChangeAnswer>,
        permit: Permit,
        slots: Vec<ResultSlot>,
    ) -> Handled {
        let (sender, receiver) = oneshot::channel();
        io.spawn(async move {
            let _may_be_closed = sender.send(change_result(call.await));
            drop(permit);
        });
        let bytes = self.bytes() + size_of_val(&*slots);
        let mut later = Later::new(async move {
            let stored = receiver
                .await
                .unwrap_or(Err(ErrorCode::CoordinatorNotAvailable));
            self.record(&slots, stored);
            let mut answer = Gather::default();
            self.encode(&mut answer).await?;
            Ok(answer)
        });
        later.bytes = bytes;
        Handled::Later(later)
    }

    async fn encode(&self, answer: &mut Gather) -> Result<(), RequestError> {
        let topics = self.topics.iter().map(|topic| OffsetCommitResponseTopic {
            name: &topic.name,
            topic_id: topic.id,
            partitions: Array::from(&topic.partitions),
        });
        let topics: Vec<_> = topics.collect();
        let response = OffsetCommitResponse {
            topics: Array::from(&topics),
            ..Default::default()
        };
        respond_in_turns(answer, self.to, async |writer, version| {
            response.encode_in_turns(writer, version).await
        })
        .await
    }
}

fn commit_bytes(
    request: &OffsetCommitRequest<'_>,
    commits: &[(ResultSlot, PartitionOffset)],
) -> usize {
    let names = request.group_id.len()
        + request.member_id.len()
        + request.group_instance_id.map_or(0, str::len);
    let offsets = commits.iter().map(|(_, offset)| bytes_of_offset(offset));
    names + offsets.sum::<usize>()
}

/// The topic, if the client may read it. Whether a name exists is looked at only then.
pub(super) fn find<'a>(
    image: &'a MetadataImage,
    access: &Access<'_>,
    name: &str,
    id: Option<Uuid>,
) -> Result<&'a TopicRecord, ErrorCode> {
    let name: &str = match id {
        Some(id) => {
            let known = image.topics.get(&TopicId(id.0));
            &known.ok_or(ErrorCode::UnknownTopicId)?.name
        }
        None => name,
    };
    if !access.may(Operation::Read, ResourceType::Topic, name) {
        return Err(ErrorCode::TopicAuthorizationFailed);
    }
    image.topic(name).ok_or(ErrorCode::UnknownTopicOrPartition)
}

/// One partition's commit, whose times are still to be filled in.
pub(super) fn commit(
    topic: Result<&TopicRecord, ErrorCode>,
    partition: &OffsetCommitRequestPartition<'_>,
) -> Result<PartitionOffset, ErrorCode> {
    let unknown = ErrorCode::UnknownTopicOrPartition;
    let topic = topic?;
    let number = u32::try_from(partition.partition_index).map_err(|_| unknown)?;
    if number as usize >= topic.partitions.len() {
        return Err(unknown);
    }
    let metadata = partition.committed_metadata.unwrap_or_default();
    if metadata.len() > METADATA_BYTES_MAX {
        return Err(ErrorCode::OffsetMetadataTooLarge);
    }
    Ok(PartitionOffset {
        topic: topic.id,
        partition: number,
        offset: partition.committed_offset,
        leader_epoch: partition.committed_leader_epoch,
        metadata: metadata.to_owned(),
        timestamp_ms: 0,
        retention_ms: -1,
    })
}

/// A reader that assigns partitions to itself names no generation. It may still name itself (the Java client sends
/// `group.instance.id` either way), which Kafka overlooks in a group without members, and so does the coordinator.
fn change_of(
    request: &OffsetCommitRequest<'_>,
    version: i16,
    offsets: Vec<PartitionOffset>,
) -> Change {
    Change::Commit(Commit {
        sender: sender(
            request.member_id,
            request.group_instance_id,
            request.generation_id_or_member_epoch,
        ),
        offsets,
        knows_member_epochs: version >= MEMBER_EPOCH_VERSION,
        transaction: None,
    })
}

/// Splits commits into portions of about [`COMMIT_BYTES_MAX`] at most.
pub(super) fn in_portions(
    commits: Vec<(ResultSlot, PartitionOffset)>,
) -> impl Iterator<Item = (Vec<ResultSlot>, Vec<PartitionOffset>)> {
    let mut commits = commits.into_iter().peekable();
    std::iter::from_fn(move || {
        commits.peek()?;
        let mut bytes = 0;
        let (mut places, mut offsets) = (Vec::new(), Vec::new());
        while let Some((place, commit)) = commits.next_if(|_| bytes < COMMIT_BYTES_MAX) {
            bytes += bytes_of_offset(&commit);
            places.push(place);
            offsets.push(commit);
        }
        Some((places, offsets))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::ids::{BrokerId, LeaderEpoch, PartitionEpoch};
    use control_api::image::PartitionRecord;

    const ME: BrokerId = BrokerId(1);

    /// Topic "t" with one partition.
    fn image() -> MetadataImage {
        let mut image = MetadataImage::default();
        let id = TopicId([1; 16]);
        let partition = PartitionRecord {
            replicas: vec![ME],
            in_sync: vec![ME],
            leader: Some(ME),
            leader_epoch: LeaderEpoch(0),
            partition_epoch: PartitionEpoch(0),
        };
        let topic = TopicRecord {
            id,
            name: "t".to_owned(),
            partitions: vec![partition],
            configs: Default::default(),
        };
        image.topic_ids.insert("t".to_owned(), id);
        image.topics.insert(id, topic);
        image
    }

    #[test]
    fn each_partition_is_checked_for_itself() {
        let image = image();
        let code = |topic, partition_index, metadata| {
            let partition = OffsetCommitRequestPartition {
                partition_index,
                committed_metadata: metadata,
                ..Default::default()
            };
            let topic = image.topic(topic).ok_or(ErrorCode::UnknownTopicId);
            commit(topic, &partition).map(|commit| commit.metadata)
        };
        let unknown = Err(ErrorCode::UnknownTopicOrPartition);
        assert_eq!(code("t", 0, None), Ok(String::new()));
        assert_eq!(code("t", 1, None), unknown);
        assert_eq!(code("t", -1, None), unknown);
        assert_eq!(code("u", 0, None), Err(ErrorCode::UnknownTopicId));
        let longest = "m".repeat(METADATA_BYTES_MAX);
        assert_eq!(code("t", 0, Some(&longest)), Ok(longest.clone()));
        let longer = "m".repeat(METADATA_BYTES_MAX + 1);
        let too_large = Err(ErrorCode::OffsetMetadataTooLarge);
        assert_eq!(code("t", 0, Some(&longer)), too_large);
    }
}
