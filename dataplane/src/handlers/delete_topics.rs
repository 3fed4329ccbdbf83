//! DeleteTopics: by name, or from version 6 on by id.

use super::admin::{self, Refusal, outcome};
use super::mutation_quota;
use super::staleness::Staleness;
use crate::io::{Gather, Io};
use crate::limits::ADMIN_ITEMS_MAX;
use crate::request::access::Access;
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond;
use crate::shard::metadata::reconcile::configs_of_broker;
use crate::shard::services::Services;
use crate::task::pace::Pace;
use config_tables::topic_config::{DELETE_TOPIC_ENABLE, broker_value};
use control_api::calls::{DeleteTopics, DeleteTopicsAs};
use control_api::ids::TopicId;
use control_api::image::{MetadataImage, TopicRecord};
use control_api::level::Level;
use control_api::security::acl::{CLUSTER_NAME, Operation, ResourceType};
use std::collections::{HashMap, HashSet};
use wire::messages::delete_topics::{
    DeletableTopicResult, DeleteTopicState, DeleteTopicsRequest, DeleteTopicsResponse,
};
use wire::{Array, ErrorCode, Uuid};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 1..=6;

pub(crate) const SMOKE_TOPIC_PREFIX: &str = kafka_client::smoke::TOPIC_PREFIX;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &DeleteTopicsRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let by_name = request.topic_names.iter().map(|name| DeleteTopicState {
        name: Some(name),
        topic_id: Uuid::ZERO,
    });
    let topics: Vec<DeleteTopicState<'_>> = request.topics.iter().chain(by_name).collect();
    let access = &context.access;
    let may_delete_any =
        access.may_silently(Operation::Delete, ResourceType::Cluster, CLUSTER_NAME);
    if topics.len() <= ADMIN_ITEMS_MAX {
        let names = topics.iter().filter_map(|topic| topic.name);
        match may_delete_any {
            true => admin::wait_for_topics(services, &names.collect::<Vec<_>>()).await,
            false => {
                admin::wait_for_permitted_topics(services, access, Operation::Describe, names).await
            }
        }
    }

    let stale = Staleness::of(services);
    let image = services.image();
    let (topics, denied) = match may_delete_any {
        true => (topics, Vec::new()),
        false => split_by_permission(&image, access, topics).await,
    };
    let twice = named_twice(&image, &topics);
    let mut planned = plan(&image, &topics);
    if is_disabled(services) {
        refuse_deletions(&topics, &mut planned, context.to.version);
    }
    let planned = planned.into_iter();
    let mut planned: Vec<_> = planned.map(|it| stale.check_admin().and(it)).collect();
    let mutations = |id: &TopicId| {
        image
            .topics
            .get(id)
            .map_or(0, |it| it.partitions.len() as u64)
    };
    let charged = mutation_quota::charge(services, context, &mut planned, mutations).await;
    let (ids, verdicts) = admin::split(planned);
    let asked = ids.len();
    let timeout_ms = request.timeout_ms;
    let answers = if image.feature_level >= Level::GUARDED_RESTORES {
        let deletion = DeleteTopicsAs {
            topics: ids,
            by: access.actor().deleter(),
        };
        admin::ask_topics_within(services, access, deletion, asked, timeout_ms).await
    } else {
        let deletion = DeleteTopics { topics: ids };
        admin::ask_topics_within(services, access, deletion, asked, timeout_ms).await
    };
    charged.refund_refused(services, &answers);
    let results = admin::merge(verdicts, answers);
    let deleted = || results.iter().flatten();
    let seen = |image: &MetadataImage| {
        deleted().all(|topic: &TopicRecord| !image.topics.contains_key(&topic.id))
    };
    let wait_ms = context.ms_left(services.io.now());
    admin::catch_up(services, wait_ms, seen).await;
    admin::wait_until_ready(services, std::iter::empty()).await;

    let mut responses: Vec<DeletableTopicResult<'_>> = topics
        .iter()
        .zip(&results)
        .map(|(topic, result)| topic_answer(&image, &twice, topic, result))
        .chain(denied)
        .collect();
    // What is named twice is refused once.
    let mut refused = HashSet::new();
    responses.retain(|one| one.error_code == 0 || refused.insert((one.name, one.topic_id)));
    let response = DeleteTopicsResponse {
        responses: Array::from(&responses),
        ..Default::default()
    };
    respond(answer, context.to, |writer, version| {
        response.encode(writer, version)
    })
}

pub(super) fn is_disabled<I: Io>(services: &Services<I>) -> bool {
    let configs = services.with_image(|image| configs_of_broker(image, services.broker));
    broker_value(&configs, DELETE_TOPIC_ENABLE) == "false"
}

/// `smoke` may still delete its test topics, or each run would leave one behind.
fn refuse_deletions(
    topics: &[DeleteTopicState<'_>],
    planned: &mut [Result<TopicId, Refusal>],
    version: i16,
) {
    // Clients before version 3 do not know the specific code.
    let code = match version >= 3 {
        true => ErrorCode::TopicDeletionDisabled,
        false => ErrorCode::InvalidRequest,
    };
    let is_exempt = |name: &str| name.starts_with(SMOKE_TOPIC_PREFIX);
    for (topic, verdict) in topics.iter().zip(planned) {
        if !topic.name.is_some_and(is_exempt) {
            *verdict = Err(Refusal::new(code, "Topic deletion is disabled."));
        }
    }
}

/// The topics that no missing permission is in the way of, and the responses for the others.
async fn split_by_permission<'a>(
    image: &'a MetadataImage,
    access: &Access<'_>,
    topics: Vec<DeleteTopicState<'a>>,
) -> (Vec<DeleteTopicState<'a>>, Vec<DeletableTopicResult<'a>>) {
    let (mut allowed, mut denied) = (Vec::new(), Vec::new());
    let mut pace = Pace::default();
    for topic in topics {
        pace.step().await;
        match denial(image, access, &topic) {
            Some(response) => denied.push(response),
            None => allowed.push(topic),
        }
    }
    (allowed, denied)
}

/// A client that may not describe a topic learns neither whether a name exists nor which name an id has.
fn denial<'a>(
    image: &'a MetadataImage,
    access: &Access<'_>,
    topic: &DeleteTopicState<'a>,
) -> Option<DeletableTopicResult<'a>> {
    let may_describe = |name: &str| access.may(Operation::Describe, ResourceType::Topic, name);
    let (code, message) = admin::denial(ResourceType::Topic);
    let denied = |name: Option<&'a str>| DeletableTopicResult {
        name,
        topic_id: topic.topic_id,
        error_code: code as i16,
        error_message: Some(message),
    };
    match (topic.name, topic.topic_id == Uuid::ZERO) {
        (Some(name), true) => {
            let exists = image.topic_ids.contains_key(name);
            let is_denied = !may_describe(name) || (exists && !access.allows(name));
            is_denied.then(|| denied(Some(name)))
        }
        (None, false) => {
            let name = image.topics.get(&TopicId(topic.topic_id.0))?.name.as_str();
            (!access.allows(name)).then(|| denied(may_describe(name).then_some(name)))
        }
        // `find` refuses these.
        (Some(_), false) | (None, true) => None,
    }
}

/// The id of each topic that may be deleted. One that is named twice, in whichever way, is not.
fn plan(image: &MetadataImage, topics: &[DeleteTopicState<'_>]) -> Vec<Result<TopicId, Refusal>> {
    if topics.len() > ADMIN_ITEMS_MAX {
        return vec![Err(Refusal::too_many_items()); topics.len()];
    }
    let found: Vec<Result<TopicId, Refusal>> =
        topics.iter().map(|topic| find(image, topic)).collect();
    let mut counts: HashMap<TopicId, usize> = HashMap::new();
    for id in found.iter().flatten() {
        *counts.entry(*id).or_default() += 1;
    }
    let twice = named_twice(image, topics);
    let once = found.into_iter().zip(topics).map(|(found, topic)| {
        let id = found?;
        let why = match topic.name {
            _ if counts[&id] == 1 => return Ok(id),
            _ if twice.contains(&id) => {
                "The provided topic name maps to an ID that was already supplied."
            }
            Some(_) => "Duplicate topic name.",
            None => "Duplicate topic id.",
        };
        Err(Refusal::invalid_request(why))
    });
    once.collect()
}

/// The topics that are named in both ways. They are answered once, in both ways too.
fn named_twice(image: &MetadataImage, topics: &[DeleteTopicState<'_>]) -> HashSet<TopicId> {
    let ids = topics.iter().filter(|topic| topic.name.is_none());
    let ids: HashSet<TopicId> = ids.map(|topic| TopicId(topic.topic_id.0)).collect();
    let names = topics.iter().filter_map(|topic| topic.name);
    let named = names.filter_map(|name| image.topic_ids.get(name).copied());
    named.filter(|id| ids.contains(id)).collect()
}

fn find(image: &MetadataImage, topic: &DeleteTopicState<'_>) -> Result<TopicId, Refusal> {
    let id = TopicId(topic.topic_id.0);
    match (topic.name, id == TopicId::ZERO) {
        (None, true) => Err(Refusal::invalid_request(
            "Neither topic name nor id were specified.",
        )),
        (Some(_), false) => Err(Refusal::invalid_request(
            "You may not specify both topic name and topic id.",
        )),
        (Some(name), true) => {
            let id = image.topic_ids.get(name).copied();
            id.ok_or_else(Refusal::unknown_topic)
        }
        (None, false) if image.topics.contains_key(&id) => Ok(id),
        (None, false) => Err(Refusal::new(
            ErrorCode::UnknownTopicId,
            "This server does not host this topic ID.",
        )),
    }
}

fn topic_answer<'a>(
    image: &'a MetadataImage,
    twice: &HashSet<TopicId>,
    topic: &DeleteTopicState<'a>,
    result: &'a Result<TopicRecord, Refusal>,
) -> DeletableTopicResult<'a> {
    let (error_code, error_message) = outcome(result);
    let (name, topic_id) = match result {
        Ok(deleted) => (Some(&*deleted.name), Uuid(deleted.id.0)),
        Err(_) => {
            let found = find(image, topic).ok().filter(|id| twice.contains(id));
            let record = found.and_then(|id| image.topics.get(&id));
            record.map_or((topic.name, topic.topic_id), |record| {
                (Some(&*record.name), Uuid(record.id.0))
            })
        }
    };
    DeletableTopicResult {
        name,
        topic_id,
        error_code,
        error_message,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image() -> MetadataImage {
        let mut image = MetadataImage::default();
        for (name, id) in [("a", TopicId([1; 16])), ("b", TopicId([2; 16]))] {
            let record = TopicRecord {
                id,
                name: name.to_owned(),
                partitions: Vec::new(),
                configs: Default::default(),
            };
            image.topic_ids.insert(name.to_owned(), id);
            image.topics.insert(id, record);
        }
        image
    }

    fn topic(name: Option<&str>, id: u8) -> DeleteTopicState<'_> {
        DeleteTopicState {
            name,
            topic_id: Uuid([id; 16]),
        }
    }

    fn codes(topics: &[DeleteTopicState<'_>]) -> Vec<Result<TopicId, ErrorCode>> {
        let planned = plan(&image(), topics).into_iter();
        planned
            .map(|found| found.map_err(|refusal| refusal.code))
            .collect()
    }

    #[test]
    fn topics_are_found_by_name_and_by_id() {
        let found = codes(&[topic(Some("a"), 0), topic(None, 2)]);
        assert_eq!(found, [Ok(TopicId([1; 16])), Ok(TopicId([2; 16]))]);
    }

    #[test]
    fn what_cannot_be_deleted_is_told_apart() {
        let found = codes(&[
            topic(Some("c"), 0),
            topic(None, 9),
            topic(None, 0),
            topic(Some("a"), 1),
        ]);
        let expected = [
            Err(ErrorCode::UnknownTopicOrPartition),
            Err(ErrorCode::UnknownTopicId),
            Err(ErrorCode::InvalidRequest),
            Err(ErrorCode::InvalidRequest),
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn a_topic_named_by_name_and_by_id_is_not_deleted() {
        let found = codes(&[topic(Some("a"), 0), topic(None, 1), topic(Some("b"), 0)]);
        let duplicate = Err(ErrorCode::InvalidRequest);
        assert_eq!(found, [duplicate, duplicate, Ok(TopicId([2; 16]))]);
    }
}
