//! OffsetFetch: the offsets that groups have committed. Version 8 and later ask for several groups at once.

mod response;

use self::response::{encode_group, encode_groups};
use super::commit_pipeline::CommitPipeline;
use super::groups::{ask_coordinator, authorize, error_code, sender};
use super::staleness::Staleness;
use crate::coordination::ownership::check_coordinator;
use crate::io::{Gather, Io};
use crate::limits::ADMIN_ITEMS_MAX;
use crate::messages::group::{GroupQuestion, Reader, Sender};
use crate::request::access::Access;
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::shard::services::Services;
use crate::task::pace::Pace;
use control_api::calls::{FetchOffsets, FetchStableOffsets, MetadataIndex};
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::message::{CommittedOffset, OffsetSelection};
use control_api::security::acl::{Operation, ResourceType};
use control_api::transactions::{PartitionId, StableOffsets};
use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;
use wire::messages::offset_fetch::OffsetFetchRequest;
use wire::{Array, ErrorCode, Uuid};

/// The first version that asks for several groups.
const BATCHED_VERSION: i16 = 8;
/// The first version that names topics by id.
const TOPIC_ID_VERSION: i16 = 10;
/// The first version with an error code for the whole group.
const GROUP_ERROR_VERSION: i16 = 2;

/// How long a request that names an unknown topic waits for the metadata to catch up.
const METADATA_WAIT_MS: u64 = 2_000;

/// Groups of one request that are read from the controllers at a time.
const GROUPS_AT_ONCE_MAX: usize = 32;

/// A topic as the request names it: by its id from version 10 on, and by its name before.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Topic<'a> {
    name: &'a str,
    id: Uuid,
}

impl Topic<'_> {
    fn find(self, image: &MetadataImage) -> Option<TopicId> {
        match self.name {
            "" => Some(TopicId(self.id.0)).filter(|id| image.topics.contains_key(id)),
            name => image.topic_ids.get(name).copied(),
        }
    }
}

/// What a client asks of one group; without topics, all that it has committed.
struct Wanted<'a> {
    group: &'a str,
    /// Who asks, if that is a member of the consumer protocol (KIP-848).
    reader: Option<Sender>,
    topics: Option<Vec<(Topic<'a>, Vec<i32>)>>,
}

struct GroupAnswer<'a> {
    group: &'a str,
    error: ErrorCode,
    topics: Vec<(Topic<'a>, Vec<PartitionAnswer>)>,
}

#[derive(Debug, PartialEq)]
struct PartitionAnswer {
    number: i32,
    offset: i64,
    leader_epoch: i32,
    metadata: String,
    error: ErrorCode,
}

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 1..=10;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    pipeline: &Rc<CommitPipeline>,
    context: &RequestContext<'_>,
    request: &OffsetFetchRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let mut pace = Pace::default();
    let too_many = request.groups.len() > ADMIN_ITEMS_MAX;
    // Of a name that it does not know, a group has no offset either; an id may be that of a topic that this broker has yet to hear of.
    let unknown = match context.version() {
        TOPIC_ID_VERSION.. => ErrorCode::UnknownTopicId,
        _ => ErrorCode::None,
    };
    let mut groups = Vec::with_capacity(request.groups.len().max(1));
    let all = wanted(request, context.version(), &mut pace).await;
    let is_current = confirm_unknown_topics(services, &context.access, &all, &mut pace).await;
    let image = services.image();
    let fetches = all.iter().map(async |wanted| {
        let allowed = authorize(&context.access, wanted.group).and(is_current);
        if too_many {
            return Err(ErrorCode::InvalidRequest);
        }
        allowed?;
        let pace = &mut Pace::default();
        fetch(services, &image, wanted, request.require_stable, pace).await
    });
    let fetched = pipeline
        .run_all(context.peer, GROUPS_AT_ONCE_MAX, fetches)
        .await;
    for (wanted, committed) in all.into_iter().zip(fetched) {
        let group = wanted.group;
        pace.step().await;
        // librdkafka does not retry this request after COORDINATOR_NOT_AVAILABLE.
        let committed = committed.map_err(|error| match error {
            ErrorCode::CoordinatorNotAvailable => ErrorCode::CoordinatorLoadInProgress,
            error => error,
        });
        groups.push(match committed {
            Ok(StableOffsets { offsets, unstable }) => {
                let are_named = wanted.topics.is_some();
                let mut topics =
                    topic_answers(&image, wanted.topics, offsets, unknown, &mut pace).await;
                withhold_unstable(&image, &mut topics, &unstable, &mut pace).await;
                if context.access.has_authorizer() || !image.backup.loads.is_empty() {
                    topics = without_hidden(&image, context, topics, are_named, &mut pace).await;
                }
                let error = ErrorCode::None;
                GroupAnswer {
                    group,
                    error,
                    topics,
                }
            }
            Err(error) => refused(wanted, error, context.version(), &mut pace).await,
        });
    }
    if context.version() >= BATCHED_VERSION {
        encode_groups(context.to, &groups, answer, &mut pace).await
    } else {
        encode_group(context.to, &groups[0], answer, &mut pace).await
    }
}

/// "No offset" for a topic that this broker does not know is right only if its metadata is current. A broker that was paused or cut off
/// may be behind without knowing it, so it asks the controllers.
async fn confirm_unknown_topics<I: Io>(
    services: &Services<I>,
    access: &Access<'_>,
    all: &[Wanted<'_>],
    pace: &mut Pace,
) -> Result<(), ErrorCode> {
    Staleness::of_coordinator(services).check_coordinator()?;
    let image = services.image();
    for (topic, _) in all.iter().flat_map(|wanted| wanted.topics.iter().flatten()) {
        pace.step().await;
        // The delay must not reveal that a hidden topic does not exist.
        let is_hidden = || {
            !topic.name.is_empty()
                && !access.may_silently(Operation::Describe, ResourceType::Topic, topic.name)
        };
        if topic.find(&image).is_some() || is_hidden() {
            continue;
        }
        let Ok(index) = services.peers.call_controller(MetadataIndex).await else {
            return Err(ErrorCode::CoordinatorLoadInProgress);
        };
        let is_current = services
            .metadata
            .wait_for_image(METADATA_WAIT_MS, |it| it.index >= index)
            .await;
        return is_current
            .then_some(())
            .ok_or(ErrorCode::CoordinatorLoadInProgress);
    }
    Ok(())
}

/// Whether it asks for all offsets of some group.
pub(super) fn asks_for_all(request: &OffsetFetchRequest<'_>) -> bool {
    let mut groups = request.groups.iter().take(ADMIN_ITEMS_MAX);
    request.topics.is_none() || groups.any(|group| group.topics.is_none())
}

/// The groups asked for: exactly one before [`BATCHED_VERSION`].
async fn wanted<'a>(
    request: &OffsetFetchRequest<'a>,
    version: i16,
    pace: &mut Pace,
) -> Vec<Wanted<'a>> {
    if version < BATCHED_VERSION {
        let topics = match &request.topics {
            Some(topics) => {
                let named = |name| Topic {
                    name,
                    id: Uuid::ZERO,
                };
                let topics = topics.iter();
                let topics = topics.map(|topic| (named(topic.name), topic.partition_indexes));
                Some(numbers(topics, pace).await)
            }
            None => None,
        };
        let group = request.group_id;
        return vec![Wanted {
            group,
            reader: None,
            topics,
        }];
    }
    let mut groups = Vec::with_capacity(request.groups.len());
    for group in &request.groups {
        pace.step().await;
        let topics = match group.topics {
            Some(topics) => {
                let topics = topics.iter().map(|topic| {
                    let (name, id) = (topic.name, topic.topic_id);
                    (Topic { name, id }, topic.partition_indexes)
                });
                Some(numbers(topics, pace).await)
            }
            None => None,
        };
        let reader = group.member_id.or((group.member_epoch >= 0).then_some(""));
        groups.push(Wanted {
            group: group.group_id,
            reader: reader.map(|id| sender(id, None, group.member_epoch)),
            topics,
        });
    }
    groups
}

async fn numbers<'a>(
    topics: impl Iterator<Item = (Topic<'a>, Array<'a, i32>)>,
    pace: &mut Pace,
) -> Vec<(Topic<'a>, Vec<i32>)> {
    let mut named = Vec::with_capacity(topics.size_hint().0);
    for (topic, partitions) in topics {
        pace.step().await;
        let mut numbers = Vec::with_capacity(partitions.len());
        for number in partitions {
            pace.step().await;
            numbers.push(number);
        }
        named.push((topic, numbers));
    }
    named
}

async fn fetch<I: Io>(
    services: &Services<I>,
    image: &MetadataImage,
    wanted: &Wanted<'_>,
    require_stable: bool,
    pace: &mut Pace,
) -> Result<StableOffsets, ErrorCode> {
    check_coordinator(image, services.broker, wanted.group)?;
    let (group, which) = (wanted.group, selection(image, wanted, pace).await);
    if let Some(reader) = reader(image, wanted, &which) {
        let question = |call, group| GroupQuestion::CheckReader(call, group, reader.clone());
        let may_know: Result<(), ErrorCode> =
            ask_coordinator(services, wanted.group, question).await?;
        may_know?;
    }
    if require_stable {
        return fetch_stable(services, group, which, pace).await;
    }
    Ok(StableOffsets {
        offsets: fetch_committed(services, group, which).await?,
        unstable: Vec::new(),
    })
}

/// `None` if the coordinator need not hear of the request.
fn reader(image: &MetadataImage, wanted: &Wanted<'_>, which: &OffsetSelection) -> Option<Reader> {
    if let Some(sender) = &wanted.reader {
        return Some(Reader::Member(sender.clone()));
    }
    let OffsetSelection::Partitions(all) = which else {
        return None;
    };
    let is_restored = |(topic, _): &PartitionId| image.successions.contains_key(topic);
    let restored = Vec::from_iter(all.iter().copied().filter(is_restored));
    (!restored.is_empty()).then_some(Reader::Unnamed(restored))
}

/// Also returns the partitions for which an open transaction has staged an offset (KIP-447).
async fn fetch_stable<I: Io>(
    services: &Services<I>,
    group: &str,
    which: OffsetSelection,
    pace: &mut Pace,
) -> Result<StableOffsets, ErrorCode> {
    let is_all = matches!(which, OffsetSelection::All);
    let request = FetchStableOffsets {
        group: group.to_owned(),
        which,
    };
    let stable = services.peers.call_controller(request).await;
    let mut stable = stable.map_err(|error| error_code(&error))?;
    if is_all && !stable.unstable.is_empty() {
        // Kafka lists an unstable partition only if it also has a committed offset.
        let which = OffsetSelection::Partitions(stable.unstable.clone());
        let committed = fetch_committed(services, group, which).await?;
        pace.steps(stable.offsets.len() + committed.len()).await;
        stable.offsets.extend(committed);
        stable.offsets.sort_by_key(|it| (it.topic, it.partition));
    }
    Ok(stable)
}

/// Replaces the results of the partitions in `unstable`, which is sorted, with an error that clients retry.
async fn withhold_unstable(
    image: &MetadataImage,
    topics: &mut [(Topic<'_>, Vec<PartitionAnswer>)],
    unstable: &[PartitionId],
    pace: &mut Pace,
) {
    if unstable.is_empty() {
        return;
    }
    for (topic, partitions) in topics {
        pace.step().await;
        let id = topic.find(image);
        for partition in partitions {
            pace.step().await;
            let key = id.zip(u32::try_from(partition.number).ok());
            if key.is_some_and(|key| unstable.binary_search(&key).is_ok()) {
                *partition = nothing(partition.number, ErrorCode::UnstableOffsetCommit);
            }
        }
    }
}

async fn fetch_committed<I: Io>(
    services: &Services<I>,
    group: &str,
    which: OffsetSelection,
) -> Result<Vec<CommittedOffset>, ErrorCode> {
    let group = group.to_owned();
    let request = FetchOffsets { group, which };
    let committed = services.peers.call_controller(request).await;
    committed.map_err(|error| error_code(&error))
}

async fn selection(image: &MetadataImage, wanted: &Wanted<'_>, pace: &mut Pace) -> OffsetSelection {
    let Some(topics) = &wanted.topics else {
        return OffsetSelection::All;
    };
    let mut partitions = Vec::new();
    for (topic, numbers) in topics {
        pace.step().await;
        let Some(id) = topic.find(image) else {
            continue;
        };
        for number in numbers {
            pace.step().await;
            partitions.extend(u32::try_from(*number).ok().map(|number| (id, number)));
        }
    }
    OffsetSelection::Partitions(partitions)
}

/// The partitions asked for in their order, or all that have an offset.
async fn topic_answers<'a>(
    image: &'a MetadataImage,
    wanted: Option<Vec<(Topic<'a>, Vec<i32>)>>,
    committed: Vec<CommittedOffset>,
    unknown: ErrorCode,
    pace: &mut Pace,
) -> Vec<(Topic<'a>, Vec<PartitionAnswer>)> {
    let Some(wanted) = wanted else {
        return all_answers(image, committed, pace).await;
    };
    let mut by_partition: HashMap<(TopicId, i64), CommittedOffset> = HashMap::new();
    for committed in committed {
        pace.step().await;
        let partition = i64::from(committed.partition);
        by_partition.insert((committed.topic, partition), committed);
    }
    let mut topics = Vec::with_capacity(wanted.len());
    for (topic, numbers) in wanted {
        pace.step().await;
        let id = topic.find(image);
        let error = id.map_or(unknown, |_| ErrorCode::None);
        let mut partitions = Vec::with_capacity(numbers.len());
        for number in numbers {
            pace.step().await;
            let committed = id.and_then(|id| by_partition.get(&(id, i64::from(number))));
            partitions.push(match committed {
                Some(committed) => partition_answer(number, committed.clone()),
                None => nothing(number, error),
            });
        }
        topics.push((topic, partitions));
    }
    topics
}

/// A topic that the client may not describe gets an error if the request names it, and is left out otherwise.
async fn without_hidden<'a>(
    image: &MetadataImage,
    context: &RequestContext<'_>,
    topics: Vec<(Topic<'a>, Vec<PartitionAnswer>)>,
    are_named: bool,
    pace: &mut Pace,
) -> Vec<(Topic<'a>, Vec<PartitionAnswer>)> {
    let may_describe =
        |name: &str| (context.access).may(Operation::Describe, ResourceType::Topic, name);
    let (mut shown, mut denied) = (Vec::new(), Vec::new());
    for (topic, partitions) in topics {
        pace.steps(1 + partitions.len()).await;
        let name = match context.version() {
            TOPIC_ID_VERSION.. => image.topics.get(&TopicId(topic.id.0)).map(|it| &*it.name),
            _ => Some(topic.name),
        };
        if name.is_none_or(may_describe) {
            shown.push((topic, partitions));
        } else if are_named {
            let deny =
                |it: &PartitionAnswer| nothing(it.number, ErrorCode::TopicAuthorizationFailed);
            denied.push((topic, partitions.iter().map(deny).collect()));
        }
    }
    shown.append(&mut denied);
    shown
}

/// Offsets of a topic that this broker does not know, because it is new or just deleted, are left out.
async fn all_answers<'a>(
    image: &'a MetadataImage,
    committed: Vec<CommittedOffset>,
    pace: &mut Pace,
) -> Vec<(Topic<'a>, Vec<PartitionAnswer>)> {
    let mut topics: BTreeMap<&str, (Topic<'a>, Vec<PartitionAnswer>)> = BTreeMap::new();
    for committed in committed {
        pace.step().await;
        let topic = image.topics.get(&committed.topic);
        let number = i32::try_from(committed.partition);
        if let (Some(topic), Ok(number)) = (topic, number) {
            let (name, id) = (topic.name.as_str(), Uuid(topic.id.0));
            let entry = topics.entry(name);
            let (_, partitions) = entry.or_insert((Topic { name, id }, Vec::new()));
            partitions.push(partition_answer(number, committed));
        }
    }
    topics.into_values().collect()
}

fn partition_answer(number: i32, committed: CommittedOffset) -> PartitionAnswer {
    PartitionAnswer {
        number,
        offset: committed.offset,
        leader_epoch: committed.leader_epoch,
        metadata: committed.metadata,
        error: ErrorCode::None,
    }
}

/// A partition for which nothing was committed.
fn nothing(number: i32, error: ErrorCode) -> PartitionAnswer {
    PartitionAnswer {
        number,
        offset: -1,
        leader_epoch: -1,
        metadata: String::new(),
        error,
    }
}

/// An error of the whole group, which the first version has to tell of every partition.
async fn refused<'a>(
    wanted: Wanted<'a>,
    error: ErrorCode,
    version: i16,
    pace: &mut Pace,
) -> GroupAnswer<'a> {
    let told = match version < GROUP_ERROR_VERSION {
        true => wanted.topics.unwrap_or_default(),
        false => Vec::new(),
    };
    let mut topics = Vec::with_capacity(told.len());
    for (topic, numbers) in told {
        pace.steps(1 + numbers.len()).await;
        let numbers = numbers.into_iter();
        topics.push((
            topic,
            numbers.map(|number| nothing(number, error)).collect(),
        ));
    }
    GroupAnswer {
        group: wanted.group,
        error,
        topics,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::image::TopicRecord;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    const TOPIC: TopicId = TopicId([1; 16]);

    fn named(name: &str) -> Topic<'_> {
        Topic {
            name,
            id: Uuid::ZERO,
        }
    }

    fn with_id(id: TopicId) -> Topic<'static> {
        Topic {
            name: "",
            id: Uuid(id.0),
        }
    }

    /// What is short gives way to nobody.
    fn at_once<T>(future: impl Future<Output = T>) -> T {
        match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(output) => output,
            Poll::Pending => panic!("nothing is waited for here"),
        }
    }

    fn image() -> MetadataImage {
        let mut image = MetadataImage::default();
        let topic = TopicRecord {
            id: TOPIC,
            name: "t".to_owned(),
            partitions: Vec::new(),
            configs: Default::default(),
        };
        image.topic_ids.insert("t".to_owned(), TOPIC);
        image.topics.insert(TOPIC, topic);
        image
    }

    fn committed(topic: TopicId, partition: u32, offset: i64) -> CommittedOffset {
        CommittedOffset {
            topic,
            partition,
            offset,
            leader_epoch: 2,
            metadata: "m".to_owned(),
            timestamp_ms: 0,
        }
    }

    #[test]
    fn a_partition_without_a_commit_is_answered_with_minus_one_and_no_error() {
        let image = image();
        let wanted = vec![(named("t"), vec![1, 0, -1]), (named("unknown"), vec![0])];
        let answers = at_once(topic_answers(
            &image,
            Some(wanted),
            vec![committed(TOPIC, 0, 7)],
            ErrorCode::None,
            &mut Pace::default(),
        ));
        let offsets: Vec<(&str, Vec<i64>)> = answers
            .iter()
            .map(|(topic, partitions)| (topic.name, partitions.iter().map(|p| p.offset).collect()))
            .collect();
        assert_eq!(offsets, [("t", vec![-1, 7, -1]), ("unknown", vec![-1])]);
        assert_eq!(answers[0].1[0], nothing(1, ErrorCode::None));
        assert_eq!(answers[0].1[1].metadata, "m");
    }

    #[test]
    fn a_topic_may_be_named_by_its_id() {
        let image = image();
        let gone = TopicId([9; 16]);
        let wanted = vec![(with_id(TOPIC), vec![0, 1]), (with_id(gone), vec![0])];
        let known = vec![committed(TOPIC, 0, 7)];
        let unknown = ErrorCode::UnknownTopicId;
        let mut pace = Pace::default();
        let answers = at_once(topic_answers(
            &image,
            Some(wanted),
            known,
            unknown,
            &mut pace,
        ));
        assert_eq!(answers[0].1[0].offset, 7);
        assert_eq!(answers[0].1[1], nothing(1, ErrorCode::None));
        assert_eq!(answers[1], (with_id(gone), vec![nothing(0, unknown)]));
    }

    #[test]
    fn all_offsets_are_those_of_known_topics() {
        let image = image();
        let gone = committed(TopicId([9; 16]), 0, 1);
        let all = vec![committed(TOPIC, 3, 7), gone];
        let mut pace = Pace::default();
        let answers = at_once(topic_answers(&image, None, all, ErrorCode::None, &mut pace));
        assert_eq!(answers.len(), 1);
        assert_eq!((answers[0].0.name, answers[0].1[0].number), ("t", 3));
    }

    #[test]
    fn an_unstable_partition_has_an_error_and_no_offset() {
        let answer = |number| partition_answer(number, committed(TOPIC, 0, 7));
        let mut topics = [named("t"), with_id(TOPIC)].map(|it| (it, vec![answer(0), answer(1)]));
        let mut pace = Pace::default();
        at_once(withhold_unstable(
            &image(),
            &mut topics,
            &[(TOPIC, 1)],
            &mut pace,
        ));
        for (_, partitions) in topics {
            let unstable = nothing(1, ErrorCode::UnstableOffsetCommit);
            assert_eq!(partitions, [answer(0), unstable]);
        }
    }

    #[test]
    fn only_known_partitions_are_asked_for() {
        let wanted = Wanted {
            reader: None,
            group: "g",
            topics: Some(vec![(named("t"), vec![0, -1]), (named("unknown"), vec![0])]),
        };
        let expected = OffsetSelection::Partitions(vec![(TOPIC, 0)]);
        let mut pace = Pace::default();
        assert_eq!(at_once(selection(&image(), &wanted, &mut pace)), expected);
    }

    #[test]
    fn version_1_tells_an_error_of_the_group_by_its_partitions() {
        let wanted = || Wanted {
            reader: None,
            group: "g",
            topics: Some(vec![(named("t"), vec![0])]),
        };
        let error = ErrorCode::NotCoordinator;
        let told = |version| {
            let mut pace = Pace::default();
            at_once(refused(wanted(), error, version, &mut pace)).topics
        };
        assert_eq!(told(1)[0].1[0].error, error);
        assert!(told(2).is_empty());
    }
}
