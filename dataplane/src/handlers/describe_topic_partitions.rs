//! DescribeTopicPartitions: the partitions of some topics or of all, in the order of their names, a page at a time (KIP-966). An answer
//! that does not say everything ends with a cursor, from which the next request goes on.

use super::metadata::{PartitionAnswer, View, partition_answer};
use super::partitions::PartitionId;
use super::staleness::Staleness;
use super::{authorized_operations, new_topics};
use crate::io::{Gather, Io};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use crate::task::pace::Pace;
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::offsets_topic::is_offsets_topic;
use control_api::security::acl::{Operation, ResourceType};
use std::collections::{BTreeMap, BTreeSet};
use wire::messages::describe_topic_partitions::{
    Cursor, DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse,
    DescribeTopicPartitionsResponsePartition, DescribeTopicPartitionsResponseTopic,
};
use wire::{Array, ErrorCode, Uuid};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=0;

/// Partitions that an answer has at most, as by Kafka's `max.request.partition.size.limit`.
pub(super) const PARTITIONS_MAX: usize = 2_000;

/// What Metadata says of a partition from this version on is what is said here.
const METADATA_VERSION: i16 = 1;

/// The topics of one answer, and where the next one begins.
#[derive(Default)]
struct Page<'a> {
    topics: Vec<Topic<'a>>,
    next: Option<Cursor<'a>>,
}

struct Topic<'a> {
    error: ErrorCode,
    name: &'a str,
    id: TopicId,
    partitions: Vec<PartitionAnswer>,
}

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &DescribeTopicPartitionsRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let stale = Staleness::of(services);
    let image = services.image();
    let mut pace = Pace::default();
    let access = &context.access;
    let may_describe = |name: &str| match request.topics.is_empty() {
        true => access.may_silently(Operation::Describe, ResourceType::Topic, name),
        false => access.allows(name),
    };
    let view = View {
        listener: &context.peer.listener.name,
        version: METADATA_VERSION,
        successors: services.lease.successors().if_any(),
    };
    let page = page(&image, request, view, may_describe, &mut pace).await;
    let eligible = eligible(&image, &page);
    let mut partitions = Vec::with_capacity(page.topics.len());
    for topic in &page.topics {
        pace.steps(1 + topic.partitions.len()).await;
        let answers = topic.partitions.iter().map(|partition| {
            let eligible = eligible.get(&(topic.id, partition.number as u32));
            partition_response(partition, eligible.map_or(&[], Vec::as_slice))
        });
        partitions.push(answers.collect::<Vec<_>>());
    }
    let topics = page.topics.iter().zip(&partitions);
    let topics = topics.map(|(topic, partitions)| DescribeTopicPartitionsResponseTopic {
        error_code: stale.of_topic(topic.error) as i16,
        name: Some(topic.name),
        topic_id: Uuid(topic.id.0),
        is_internal: is_offsets_topic(topic.name, topic.id),
        partitions: Array::from(partitions),
        topic_authorized_operations: authorized_operations::of_topic(
            access,
            topic.name,
            !matches!(
                topic.error,
                ErrorCode::InvalidRequest | ErrorCode::TopicAuthorizationFailed
            ),
        ),
    });
    let topics: Vec<DescribeTopicPartitionsResponseTopic<'_>> = topics.collect();
    let response = DescribeTopicPartitionsResponse {
        topics: Array::from(&topics),
        next_cursor: page.next,
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

/// The eligible leader replicas of the partitions that have any.
fn eligible(image: &MetadataImage, page: &Page<'_>) -> BTreeMap<PartitionId, Vec<i32>> {
    let partitions = page.topics.iter().flat_map(|topic| {
        let partitions = topic.partitions.iter();
        let shrunk = partitions.filter(|it| it.in_sync.len() < it.replicas.len());
        shrunk.map(|it| (topic.id, it.number as u32))
    });
    let found = partitions.filter_map(|(topic, number)| {
        let brokers = &image.replica_state(topic, number)?.eligible;
        Some(((topic, number), brokers.iter().map(|id| id.0).collect()))
    });
    found.collect()
}

async fn page<'a>(
    image: &'a MetadataImage,
    request: &DescribeTopicPartitionsRequest<'a>,
    view: View<'_>,
    may_describe: impl Fn(&str) -> bool,
    pace: &mut Pace,
) -> Page<'a> {
    let all = request.topics.is_empty();
    let start = request.cursor.clone().unwrap_or_default();
    let asked = request.topics.iter().map(|topic| topic.name);
    let known = image.topic_ids.keys().map(String::as_str);
    let mut names = BTreeSet::new();
    for name in asked.chain(known.filter(|_| all)) {
        pace.step().await;
        if name >= start.topic_name {
            names.insert(name);
        }
    }
    let is_named = all || request.cursor.is_none() || names.contains(start.topic_name);
    let Some(first) = usize::try_from(start.partition_index)
        .ok()
        .filter(|_| is_named)
    else {
        let asked = request.topics.iter();
        let refused = asked.map(|topic| Topic::failed(ErrorCode::InvalidRequest, topic.name));
        return Page {
            topics: refused.collect(),
            next: None,
        };
    };
    let mut page = Page::default();
    let mut room = usize::try_from(request.response_partition_limit).unwrap_or(0);
    room = room.clamp(1, PARTITIONS_MAX);

    let mut denied = Vec::new();
    for name in names {
        pace.step().await;
        // This comes first, so that the cursor never names a hidden topic.
        if !may_describe(name) {
            denied.extend((!all).then(|| Topic::failed(ErrorCode::TopicAuthorizationFailed, name)));
            continue;
        }
        let from = if name == start.topic_name { first } else { 0 };
        if room == 0 {
            page.next = Some(cursor(name, 0));
            break;
        }
        let Some(topic) = image.topic(name) else {
            page.topics.push(Topic::failed(unknown(name), name));
            continue;
        };
        let numbered = (0..).zip(&topic.partitions).skip(from).take(room);
        let partitions = numbered
            .map(|(number, record)| partition_answer(image, topic.id, number, record, view));
        let partitions: Vec<PartitionAnswer> = partitions.collect();
        pace.steps(partitions.len()).await;
        let end = from.saturating_add(partitions.len());
        room -= partitions.len();
        page.topics.push(Topic {
            error: ErrorCode::None,
            name,
            id: topic.id,
            partitions,
        });
        if end < topic.partitions.len() {
            page.next = Some(cursor(name, end));
            break;
        }
    }
    page.topics.append(&mut denied);
    page
}

impl<'a> Topic<'a> {
    fn failed(error: ErrorCode, name: &'a str) -> Self {
        Topic {
            error,
            name,
            id: TopicId::ZERO,
            partitions: Vec::new(),
        }
    }
}

fn cursor(topic_name: &str, partition: usize) -> Cursor<'_> {
    Cursor {
        topic_name,
        partition_index: i32::try_from(partition).unwrap_or(i32::MAX),
    }
}

fn unknown(name: &str) -> ErrorCode {
    match new_topics::is_topic_name(name) {
        true => ErrorCode::UnknownTopicOrPartition,
        false => ErrorCode::InvalidTopicException,
    }
}

/// A partition without a leader says so by that alone.
fn partition_response<'a>(
    partition: &'a PartitionAnswer,
    eligible: &'a [i32],
) -> DescribeTopicPartitionsResponsePartition<'a> {
    DescribeTopicPartitionsResponsePartition {
        error_code: ErrorCode::None as i16,
        partition_index: partition.number,
        leader_id: partition.leader,
        leader_epoch: partition.leader_epoch,
        replica_nodes: Array::from(&partition.replicas),
        isr_nodes: Array::from(&partition.in_sync),
        eligible_leader_replicas: Some(Array::from(eligible)),
        last_known_elr: Some(Array::default()),
        offline_replicas: Array::from(&partition.offline),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::ids::{LeaderEpoch, PartitionEpoch};
    use control_api::image::{PartitionRecord, TopicRecord};
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};
    use wire::messages::describe_topic_partitions::TopicRequest;

    /// "a" has three partitions, "b" one, "c" two.
    fn image() -> MetadataImage {
        let mut image = MetadataImage::default();
        for (name, partitions) in [("a", 3), ("b", 1), ("c", 2)] {
            let partition = PartitionRecord {
                replicas: Vec::new(),
                in_sync: Vec::new(),
                leader: None,
                leader_epoch: LeaderEpoch(0),
                partition_epoch: PartitionEpoch(0),
            };
            let id = TopicId([name.as_bytes()[0]; 16]);
            let topic = TopicRecord {
                id,
                name: name.to_owned(),
                partitions: vec![partition; partitions],
                configs: Default::default(),
            };
            image.topic_ids.insert(name.to_owned(), id);
            image.topics.insert(id, topic);
        }
        image
    }

    type Shown = Vec<(String, ErrorCode, Vec<i32>)>;

    /// What an answer says, and its cursor.
    fn ask(
        names: &[&str],
        limit: i32,
        cursor: Option<(&str, i32)>,
    ) -> (Shown, Option<(String, i32)>) {
        let topics: Vec<_> = names.iter().map(|name| TopicRequest { name }).collect();
        let request = DescribeTopicPartitionsRequest {
            topics: Array::from(&topics),
            response_partition_limit: limit,
            cursor: cursor.map(|(topic_name, partition_index)| Cursor {
                topic_name,
                partition_index,
            }),
        };
        let image = image();
        let mut pace = Pace::default();
        let view = View {
            listener: "PLAINTEXT",
            version: METADATA_VERSION,
            successors: None,
        };
        let page = pin!(page(&image, &request, view, |_| true, &mut pace));
        let Poll::Ready(page) = page.poll(&mut Context::from_waker(Waker::noop())) else {
            panic!("a short loop gives way to nobody");
        };
        let shown = page.topics.iter().map(|topic| {
            let numbers = topic.partitions.iter().map(|partition| partition.number);
            (topic.name.to_owned(), topic.error, numbers.collect())
        });
        let next = page
            .next
            .map(|next| (next.topic_name.to_owned(), next.partition_index));
        (shown.collect(), next)
    }

    /// Page after page.
    #[test]
    fn the_cursors_lead_through_every_partition_once() {
        for limit in 1..8 {
            let (mut seen, mut cursor) = (Vec::new(), None);
            loop {
                let from = cursor
                    .as_ref()
                    .map(|(name, number): &(String, i32)| (&**name, *number));
                let (shown, next) = ask(&[], limit, from);
                let partitions = shown.into_iter().flat_map(|(name, _, numbers)| {
                    numbers
                        .into_iter()
                        .map(move |number| (name.clone(), number))
                });
                let before = seen.len();
                seen.extend(partitions);
                assert!(seen.len() - before <= limit as usize);
                cursor = next;
                if cursor.is_none() {
                    break;
                }
            }
            let expected = [("a", 0), ("a", 1), ("a", 2), ("b", 0), ("c", 0), ("c", 1)];
            assert_eq!(
                seen,
                expected.map(|(name, number)| (name.to_owned(), number))
            );
        }
    }

    #[test]
    fn topics_that_are_not_there_are_named_and_take_no_room() {
        let (shown, next) = ask(&["c", "bad name", "none", "c"], 1, None);
        let expected = [
            ("bad name", ErrorCode::InvalidTopicException, vec![]),
            ("c", ErrorCode::None, vec![0]),
        ];
        assert_eq!(
            shown,
            expected.map(|(name, error, numbers)| (name.to_owned(), error, numbers))
        );
        assert_eq!(next, Some(("c".to_owned(), 1)));
        let (shown, _) = ask(&["none"], 1, None);
        assert_eq!(shown[0].1, ErrorCode::UnknownTopicOrPartition);
    }

    #[test]
    fn a_cursor_that_no_answer_gave_is_refused() {
        for (names, cursor) in [(&["a"][..], ("b", 0)), (&["a"], ("a", -1))] {
            let (shown, next) = ask(names, 10, Some(cursor));
            assert_eq!(
                (shown[0].1, next),
                (ErrorCode::InvalidRequest, None),
                "{cursor:?}"
            );
        }
    }
}
