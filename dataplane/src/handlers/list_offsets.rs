//! ListOffsets: the first and last offsets of partitions, and offsets by timestamp.

use super::staleness::Staleness;
use crate::io::{Gather, Io};
use crate::partition::placement::routes::{PartitionKey, Place, TopicRoute};
use crate::partition::{Isolation, ListedOffset, OffsetQuery};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::Shard;
use crate::shard::calls::question::Question;
use crate::task::pace::Pace;
use futures::{StreamExt, stream};
use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use wire::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsPartitionResponse, ListOffsetsRequest, ListOffsetsResponse,
    ListOffsetsTopicResponse,
};
use wire::{Array, ErrorCode};

/// The first version whose responses carry a leader epoch.
const LEADER_EPOCH_VERSION: i16 = 4;

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 1..=11;

/// Everything, or what is committed.
const ISOLATION_LEVELS: [i8; 2] = [0, 1];

/// Each may read from the disk, or load a block from the object store (KIP-1075).
const SEARCHES_IN_FLIGHT: usize = 16;

/// A search by time, and the place of its result in the response.
struct Search<I: Io> {
    topic_index: usize,
    partition_index: usize,
    route: Rc<TopicRoute<I>>,
    partition: ListOffsetsPartition,
}

pub(crate) async fn handle<I: Io>(
    shard: &Shard<I>,
    context: &RequestContext<'_>,
    request: &ListOffsetsRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let mut pace = Pace::default();
    let repeated = repeated_partitions(request, &mut pace).await;
    // What is named twice is answered once.
    let mut refused = HashSet::new();
    let isolation = Isolation::of_level(request.isolation_level);
    let mut listed = Vec::with_capacity(request.topics.len());
    let mut searches = Vec::new();
    for topic in &request.topics {
        // Looked up once: the name may be as long as all of its partitions together.
        let topic_number = repeated.topics[topic.name];
        pace.step().await;
        let is_allowed = context.access.allows(topic.name);
        let stale = Staleness::of(&shard.services);
        let route = shard.partitions.topic_named(topic.name);
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in &topic.partitions {
            pace.step().await;
            let number = partition.partition_index;
            let result = if !is_allowed {
                Err(ErrorCode::TopicAuthorizationFailed)
            } else if repeated.partitions.contains(&(topic_number, number)) {
                if !refused.insert((topic_number, number)) {
                    continue;
                }
                Err(ErrorCode::InvalidRequest)
            } else if !ISOLATION_LEVELS.contains(&request.isolation_level) {
                Err(ErrorCode::UnknownServerError)
            } else {
                let is_search = OffsetQuery::is_search(partition.timestamp);
                if let Some(route) = route.as_ref().filter(|_| is_search) {
                    searches.push(Search {
                        topic_index: listed.len(),
                        partition_index: partitions.len(),
                        route: route.clone(),
                        partition,
                    });
                    Ok(ListedOffset::NONE)
                } else {
                    list(
                        shard,
                        route.as_deref(),
                        &partition,
                        isolation,
                        context.version(),
                    )
                    .await
                }
            };
            partitions.push(partition_response(
                number,
                result.map_err(|it| stale.of_partition(it)),
                context.version(),
            ));
        }
        if !partitions.is_empty() {
            listed.push((topic.name, partitions));
        }
    }
    let stale = Staleness::of(&shard.services);
    let version = context.version();
    let searching = stream::iter(searches).map(async |search: Search<I>| {
        let result = list(
            shard,
            Some(&search.route),
            &search.partition,
            isolation,
            version,
        )
        .await;
        (search, result)
    });
    let mut searching = searching.buffer_unordered(SEARCHES_IN_FLIGHT);
    while let Some((search, result)) = searching.next().await {
        let result = result.map_err(|it| stale.of_partition(it));
        listed[search.topic_index].1[search.partition_index] =
            partition_response(search.partition.partition_index, result, version);
    }
    let topics: Vec<ListOffsetsTopicResponse<'_>> = listed
        .iter()
        .map(|(name, partitions)| ListOffsetsTopicResponse {
            name,
            partitions: Array::from(partitions),
        })
        .collect();
    let response = ListOffsetsResponse {
        topics: Array::from(&topics),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

async fn list<I: Io>(
    shard: &Shard<I>,
    route: Option<&TopicRoute<I>>,
    partition: &ListOffsetsPartition,
    isolation: Isolation,
    version: i16,
) -> Result<ListedOffset, ErrorCode> {
    check_timestamp(partition.timestamp, version)?;
    let route = route.ok_or(ErrorCode::UnknownTopicOrPartition)?;
    let key = PartitionKey {
        topic: route.id,
        partition: partition.partition_index,
    };
    let query = OffsetQuery {
        timestamp: partition.timestamp,
        current_leader_epoch: partition.current_leader_epoch,
        isolation,
    };
    let ask_owner = async || match shard.partitions.place_of(key) {
        Ok(Place::Here(_)) => shard.partitions.list_offset(key, query).await,
        Ok(Place::There(other)) => {
            let ask = |call| Question::ListOffset(call, key, query);
            shard.peers.ask(other, ask).await.flatten()
        }
        Err(error) => Err(error),
    };
    shard.partitions.move_gate.retry(key, ask_owner).await
}

/// Each question below zero came with a version: the largest timestamp with KIP-734, the local log's start with KIP-405, the
/// end of what is tiered with KIP-1005, the start of what is to be tiered with KIP-1023.
fn check_timestamp(timestamp: i64, version: i16) -> Result<(), ErrorCode> {
    let version_min = match timestamp {
        0.. | OffsetQuery::LATEST | OffsetQuery::EARLIEST => 1,
        OffsetQuery::MAX_TIMESTAMP => 7,
        OffsetQuery::EARLIEST_LOCAL => 8,
        OffsetQuery::LATEST_TIERED => 9,
        OffsetQuery::EARLIEST_PENDING_UPLOAD => 11,
        _ => return Err(ErrorCode::UnsupportedVersion),
    };
    if version < version_min {
        return Err(ErrorCode::UnsupportedVersion);
    }
    Ok(())
}

/// The partitions that a request names more than once, by the number of their topic, so that each name is looked at once.
#[derive(Default)]
struct Repeated<'a> {
    topics: HashMap<&'a str, usize>,
    partitions: HashSet<(usize, i32)>,
}

async fn repeated_partitions<'a>(
    request: &ListOffsetsRequest<'a>,
    pace: &mut Pace,
) -> Repeated<'a> {
    let mut repeated = Repeated::default();
    let mut seen = HashSet::new();
    for topic in &request.topics {
        pace.step().await;
        let next = repeated.topics.len();
        let number = *repeated.topics.entry(topic.name).or_insert(next);
        for partition in &topic.partitions {
            pace.step().await;
            let partition = (number, partition.partition_index);
            if !seen.insert(partition) {
                repeated.partitions.insert(partition);
            }
        }
    }
    repeated
}

fn partition_response(
    partition_index: i32,
    result: Result<ListedOffset, ErrorCode>,
    version: i16,
) -> ListOffsetsPartitionResponse {
    let (error, listed) = match result {
        Ok(listed) => (ErrorCode::None, listed),
        Err(error) => (error, ListedOffset::NONE),
    };
    ListOffsetsPartitionResponse {
        partition_index,
        error_code: error as i16,
        timestamp: listed.timestamp,
        offset: listed.offset,
        leader_epoch: match version >= LEADER_EPOCH_VERSION {
            true => listed.leader_epoch,
            false => -1,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};
    use wire::messages::list_offsets::ListOffsetsTopic;

    #[test]
    fn each_question_has_its_first_version() {
        let unsupported = Err(ErrorCode::UnsupportedVersion);
        let first_versions = [
            (0, 1),
            (OffsetQuery::LATEST, 1),
            (OffsetQuery::EARLIEST, 1),
            (OffsetQuery::MAX_TIMESTAMP, 7),
            (OffsetQuery::EARLIEST_LOCAL, 8),
            (OffsetQuery::LATEST_TIERED, 9),
            (OffsetQuery::EARLIEST_PENDING_UPLOAD, 11),
        ];
        for (timestamp, first) in first_versions {
            assert_eq!(check_timestamp(timestamp, first), Ok(()), "{timestamp}");
            let before = check_timestamp(timestamp, first - 1);
            assert_eq!(before, unsupported, "{timestamp}");
        }
        assert_eq!(check_timestamp(-7, 11), unsupported);
        assert_eq!(check_timestamp(i64::MIN, 11), unsupported);
    }

    #[test]
    fn a_partition_named_twice_is_found_across_topics_entries() {
        let partition = |partition_index| ListOffsetsPartition {
            partition_index,
            ..Default::default()
        };
        let (first, second) = ([partition(0), partition(1)], [partition(1)]);
        let topic = |partitions| ListOffsetsTopic {
            name: "t",
            partitions,
        };
        let topics = [topic(Array::from(&first)), topic(Array::from(&second))];
        let request = ListOffsetsRequest {
            topics: Array::from(&topics),
            ..Default::default()
        };
        let mut pace = Pace::default();
        let repeated = pin!(repeated_partitions(&request, &mut pace));
        let Poll::Ready(repeated) = repeated.poll(&mut Context::from_waker(Waker::noop())) else {
            panic!("nothing is waited for here");
        };
        assert_eq!(repeated.partitions, HashSet::from([(0, 1)]));
        assert_eq!(repeated.topics, HashMap::from([("t", 0)]));
    }

    #[test]
    fn versions_without_a_leader_epoch_are_answered_without_one() {
        let listed = ListedOffset {
            offset: 5,
            timestamp: 6,
            leader_epoch: 7,
        };
        assert_eq!(partition_response(0, Ok(listed), 3).leader_epoch, -1);
        assert_eq!(partition_response(0, Ok(listed), 4).leader_epoch, 7);
    }
}
