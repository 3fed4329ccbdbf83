//! DescribeShareGroupOffsets: the start offsets and the lag of share groups (KIP-932, KIP-1226).

use super::arena::Arena;
use super::staleness::Staleness;
use super::{groups, rosters};
use crate::coordination::ownership::check_coordinator;
use crate::io::{Gather, Io};
use crate::request::access::Access;
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::Shard;
use crate::shard::calls::internal_client;
use crate::task::pace::Pace;
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::security::acl::{Operation, ResourceType};
use control_api::share::{NO_START, PartitionId, ShareSummary};
use std::collections::BTreeMap;
use wire::messages::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup as WantedGroup,
    DescribeShareGroupOffsetsResponse, DescribeShareGroupOffsetsResponseGroup as Group,
    DescribeShareGroupOffsetsResponsePartition as Partition,
    DescribeShareGroupOffsetsResponseTopic as Topic,
};
use wire::{ErrorCode, Uuid};

pub(crate) const VERSIONS: Versions = 0..=1;

/// A response takes no further groups once it has this many partitions.
const PARTITIONS_MAX: usize = 100_000;

struct WantedTopic<'a> {
    name: &'a str,
    /// `Ok(None)` if there is no such topic.
    id: Result<Option<TopicId>, ErrorCode>,
    partitions: Vec<i32>,
}

pub(crate) async fn handle<I: Io>(
    shard: &Shard<I>,
    context: &RequestContext<'_>,
    request: &DescribeShareGroupOffsetsRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let (stale, image, arena) = (
        Staleness::of_coordinator(&shard.services),
        shard.image(),
        Arena::default(),
    );
    let (mut groups, mut count, mut pace) = (Vec::new(), 0, Pace::default());
    for wanted in request.groups.iter() {
        pace.step().await;
        let describing = async {
            groups::authorize(&context.access, wanted.group_id)?;
            stale.check_coordinator()?;
            if wanted.group_id.is_empty() {
                return Err(ErrorCode::InvalidGroupId);
            }
            let topics = wanted.topics.iter().flatten();
            if topics.flat_map(|it| it.partitions.iter()).any(|it| it < 0) {
                return Err(ErrorCode::InvalidRequest);
            }
            if wanted.topics.is_none() {
                check_coordinator(&image, shard.broker, wanted.group_id)?;
            }
            (count < PARTITIONS_MAX)
                .then_some(())
                .ok_or(ErrorCode::PolicyViolation)?;
            let summaries = rosters::share_summaries(&shard.services, wanted.group_id).await?;
            count += summaries.len() + 1;
            let topics = wanted_topics(&context.access, &image, &wanted, &summaries);
            Ok(describe(shard, &arena, &topics, &summaries).await)
        };
        let result: Result<_, ErrorCode> = describing.await;
        let error_code = result.as_ref().err().map_or(0, |error| *error as i16);
        groups.push(Group {
            group_id: wanted.group_id,
            topics: arena.array(result.unwrap_or_default()),
            error_code,
            error_message: None,
        });
    }
    let response = DescribeShareGroupOffsetsResponse {
        groups: arena.array(groups),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

/// Without a list, those that the group has and the client may describe.
fn wanted_topics<'a>(
    access: &Access<'_>,
    image: &'a MetadataImage,
    group: &WantedGroup<'a>,
    summaries: &BTreeMap<PartitionId, ShareSummary>,
) -> Vec<WantedTopic<'a>> {
    let Some(topics) = &group.topics else {
        let all = Vec::from_iter(summaries.keys().copied());
        let topics = all.chunk_by(|a, b| a.0 == b.0).filter_map(|partitions| {
            let topic = image.topics.get(&partitions[0].0)?;
            let partitions = partitions
                .iter()
                .map(|(_, number)| *number as i32)
                .collect();
            Some(WantedTopic {
                name: &topic.name,
                id: Ok(Some(topic.id)),
                partitions,
            })
        });
        return topics
            .filter(|it| access.may_silently(Operation::Describe, ResourceType::Topic, it.name))
            .collect();
    };
    let topics = topics.iter().map(|topic| WantedTopic {
        name: topic.topic_name,
        id: match access.may(Operation::Describe, ResourceType::Topic, topic.topic_name) {
            true => Ok(image.topic(topic.topic_name).map(|it| it.id)),
            false => Err(ErrorCode::TopicAuthorizationFailed),
        },
        partitions: topic.partitions.iter().collect(),
    });
    let mut topics = Vec::from_iter(topics);
    topics.sort_by_key(|it| (it.id.is_err(), it.id == Ok(None)));
    topics
}

async fn describe<'a, I: Io>(
    shard: &Shard<I>,
    arena: &'a Arena,
    topics: &[WantedTopic<'a>],
    summaries: &BTreeMap<PartitionId, ShareSummary>,
) -> Vec<Topic<'a>> {
    let summary_of = |topic: &WantedTopic<'_>, number: i32| {
        summaries.get(&(topic.id.ok()??, u32::try_from(number).ok()?))
    };
    let found = topics.iter().flat_map(|topic| {
        topic
            .partitions
            .iter()
            .filter_map(move |number| summary_of(topic, *number))
    });
    let mut started = Vec::from_iter(
        found
            .filter(|it| it.start != NO_START)
            .map(|it| it.partition),
    );
    started.sort_unstable();
    started.dedup();
    let ends = internal_client::list_ends(shard, &started).await;
    let partition = |topic: &WantedTopic<'_>, partition_index| {
        let summary = summary_of(topic, partition_index);
        let end = summary.and_then(|it| ends[started.binary_search(&it.partition).ok()?].ok());
        Partition {
            partition_index,
            start_offset: summary.map_or(NO_START, |it| it.start),
            leader_epoch: summary.map_or(0, |it| it.leader_epoch),
            lag: summary
                .zip(end)
                .and_then(|(it, end)| it.lag(end))
                .unwrap_or(-1),
            error_code: topic.id.err().map_or(0, |error| error as i16),
            error_message: topic.id.err().and_then(rosters::offsets_message),
        }
    };
    let topics = topics.iter().map(|topic| Topic {
        topic_name: topic.name,
        topic_id: topic.id.ok().flatten().map_or(Uuid::ZERO, |id| Uuid(id.0)),
        partitions: arena.array(
            topic
                .partitions
                .iter()
                .map(|number| partition(topic, *number)),
        ),
    });
    topics.collect()
}
