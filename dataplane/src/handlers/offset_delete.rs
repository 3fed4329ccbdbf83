//! OffsetDelete: removes what a group has committed for some partitions (KIP-496).

use super::audit;
use super::groups::{self, EMPTY};
use super::rosters;
use super::staleness::Staleness;
use crate::groups::subscription::{self, CONSUMER};
use crate::io::{Gather, Io};
use crate::messages::group::{Change, Description};
use crate::messages::roster::RosterDescription;
use crate::request::access::Access;
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use crate::task::pace::{Pace, give_way};
use control_api::audit::Change as AuditedChange;
use control_api::groups::topology::Subtopology;
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::security::acl::{Operation, ResourceType};
use std::collections::{BTreeMap, BTreeSet};
use topic_pattern::TopicPattern;
use wire::messages::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteRequestTopic, OffsetDeleteResponse,
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use wire::{Array, ErrorCode};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=0;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &OffsetDeleteRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let stale = Staleness::of_coordinator(services);
    let image = services.image();
    let access = &context.access;
    let may_delete = groups::authorize(access, request.group_id);
    let mut topics = Vec::new();
    let mut pace = Pace::default();
    for topic in request.topics.iter().filter(|_| may_delete.is_ok()) {
        pace.step().await;
        let may_read = access.may(Operation::Read, ResourceType::Topic, topic.name);
        topics.push(checked(&image, &topic, may_read));
    }
    topics.retain(|topic| !topic.partitions.is_empty());
    let error = match may_delete.and(stale.check_coordinator()) {
        Ok(()) => delete(services, request.group_id, &mut topics).await,
        Err(error) => Err(error),
    };
    log_deletion(access, request.group_id, &topics, error).await;
    let named: Vec<OffsetDeleteResponseTopic<'_>> = topics
        .iter()
        .map(|topic| OffsetDeleteResponseTopic {
            name: topic.name,
            partitions: Array::from(&topic.partitions),
        })
        .collect();
    // An error of the whole group stands alone.
    let response = match error {
        Ok(()) => OffsetDeleteResponse {
            topics: Array::from(&named),
            ..Default::default()
        },
        Err(error) => OffsetDeleteResponse {
            error_code: error as i16,
            ..Default::default()
        },
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

/// Writes one audit line, however often the request names a topic.
async fn log_deletion(
    access: &Access<'_>,
    group: &str,
    topics: &[Checked<'_>],
    result: Result<(), ErrorCode>,
) {
    let mut deleted: BTreeMap<&str, BTreeSet<u32>> = BTreeMap::new();
    let mut pace = Pace::default();
    for topic in topics {
        for (_, number) in &topic.known {
            pace.step().await;
            deleted.entry(topic.name).or_default().insert(*number);
        }
    }
    if deleted.is_empty() {
        return;
    }
    audit::log(access, &result, || {
        let details = (deleted.iter()).map(|(name, numbers)| {
            format!("topic={name} partitions={:?}", Vec::from_iter(numbers))
        });
        AuditedChange::new("delete_offsets", group, Vec::from_iter(details).join(" "))
    });
}

/// One topic's answer, unless the group is refused, and those of its partitions that exist.
struct Checked<'a> {
    name: &'a str,
    partitions: Vec<OffsetDeleteResponsePartition>,
    known: Vec<(TopicId, u32)>,
}

fn checked<'a>(
    image: &MetadataImage,
    topic: &OffsetDeleteRequestTopic<'a>,
    may_read: bool,
) -> Checked<'a> {
    let record = image.topic(topic.name).filter(|_| may_read);
    let mut checked = Checked {
        name: topic.name,
        partitions: Vec::with_capacity(topic.partitions.len()),
        known: Vec::new(),
    };
    for partition in topic.partitions.iter() {
        let index = partition.partition_index;
        let exists = record.and_then(|record| {
            let number = u32::try_from(index).ok()?;
            ((number as usize) < record.partitions.len()).then_some((record.id, number))
        });
        checked.known.extend(exists);
        // A partition that nothing is committed for is deleted as well as one that something is.
        let error = match exists {
            Some(_) => ErrorCode::None,
            None if may_read => ErrorCode::UnknownTopicOrPartition,
            None => ErrorCode::TopicAuthorizationFailed,
        };
        checked.partitions.push(OffsetDeleteResponsePartition {
            partition_index: index,
            error_code: error as i16,
        });
    }
    checked
}

/// Deletes what no member reads on from; of the rest it notes that in the topics' answers.
async fn delete<I: Io>(
    services: &Services<I>,
    group: &str,
    topics: &mut [Checked<'_>],
) -> Result<(), ErrorCode> {
    // The one request that Kafka refuses for the empty name, which it keeps for clients of old elsewhere.
    if group.is_empty() {
        return Err(ErrorCode::InvalidGroupId);
    }
    for live in groups::describe(services, &[group]).await {
        match live {
            Ok(Some(live)) if live.state != EMPTY => keep_subscribed(&live, topics).await?,
            Ok(_) => {}
            // Its members speak the consumer protocol.
            Err(ErrorCode::GroupIdNotFound) => keep_read(services, group, topics).await?,
            Err(error) => return Err(error),
        }
    }
    let partitions = topics.iter().flat_map(|topic| topic.known.iter().copied());
    let mut portions = groups::portions(partitions.collect(), |_| 0);
    if portions.is_empty() {
        // Whether there is such a group.
        portions.push(Vec::new());
    }
    for partitions in portions {
        groups::change(services, group, Change::DeleteOffsets(partitions)).await?;
    }
    Ok(())
}

async fn keep_subscribed(live: &Description, topics: &mut [Checked<'_>]) -> Result<(), ErrorCode> {
    if live.protocol_type.as_deref() != Some(CONSUMER) {
        // What such members commit for, only they know.
        return Err(ErrorCode::NonEmptyGroup);
    }
    let Some(subscriptions) = &live.subscriptions else {
        keep(topics, |_| true);
        return Ok(());
    };
    for metadata in subscriptions {
        give_way().await;
        // `None` for all topics, if a member does not say.
        let subscribed = subscription::topics(metadata);
        keep(topics, |name| {
            subscribed.as_ref().is_none_or(|all| all.contains(name))
        });
    }
    Ok(())
}

async fn keep_read<I: Io>(
    services: &Services<I>,
    group: &str,
    topics: &mut [Checked<'_>],
) -> Result<(), ErrorCode> {
    if let Some(Ok(RosterDescription { roster, .. })) = rosters::ask(services, &[group]).await.pop()
    {
        let topology = roster
            .topology
            .iter()
            .filter(|_| !roster.members.is_empty());
        let inputs = topology
            .flat_map(|it| &it.subtopologies)
            .flat_map(Subtopology::inputs);
        let inputs = BTreeSet::from_iter(inputs.map(String::as_str));
        keep(topics, |name| inputs.contains(name));
        return Ok(());
    }
    for live in groups::describe_consumers(services, &[group]).await {
        let mut patterns = BTreeSet::new();
        for member in live?.members {
            give_way().await;
            let text = member.regex.filter(|text| patterns.insert(text.clone()));
            let pattern = text.and_then(|text| TopicPattern::new(&text).ok());
            keep(topics, |name| {
                let named = member.topics.binary_search_by(|own| own.as_str().cmp(name));
                named.is_ok()
                    || pattern
                        .as_ref()
                        .is_some_and(|pattern| pattern.matches(name))
            });
        }
    }
    Ok(())
}

fn keep(topics: &mut [Checked<'_>], is_read: impl Fn(&str) -> bool) {
    for topic in topics
        .iter_mut()
        .filter(|topic| !topic.known.is_empty() && is_read(topic.name))
    {
        topic.known.clear();
        let partitions = topic.partitions.iter_mut();
        for partition in partitions.filter(|one| one.error_code == ErrorCode::None as i16) {
            partition.error_code = ErrorCode::GroupSubscribedToTopic as i16;
        }
    }
}
