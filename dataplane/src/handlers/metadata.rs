//! Metadata: the brokers, and which of them lead the partitions of the topics asked for.

pub(crate) mod shared;

use self::shared::{Key, SharedResponses, TopicKey};
use super::auto_create::{self, UnderWay};
use super::describe_cluster::{advertised_controller, wait_for_a_broker};
use super::leader_hints::{Node, live_nodes};
use super::mutation_quota;
use super::staleness::Staleness;
use super::{authorized_operations, new_topics};
use crate::io::{Gather, Io};
use crate::limits::STEPS_PER_TURN_MAX;
use crate::partition::leader::successors::Successors;
use crate::partition::placement::routes::PartitionKey;
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::{AnswerTo, respond_in_turns};
use crate::shard::services::Services;
use crate::task::pace::Pace;
use control_api::ids::{BrokerId, TopicId};
use control_api::image::{MetadataImage, PartitionRecord, TopicRecord};
use control_api::offsets_topic::is_offsets_topic;
use control_api::security::acl::{CLUSTER_NAME, Operation, ResourceType};
use std::collections::{HashMap, HashSet};
use std::hash::Hash;
use std::rc::Rc;
use std::sync::Arc;
use wire::messages::metadata::{
    MetadataRequest, MetadataResponse, MetadataResponseBroker, MetadataResponsePartition,
    MetadataResponseTopic,
};
use wire::{Array, ErrorCode, Uuid};

/// The leader of a partition that has none.
const NO_LEADER: i32 = -1;

/// How long a response waits for logs that are being opened. It names their leader in any case.
const READY_WAIT_MS: u64 = 300;

/// The first version that tells a leader without the client's listener from no leader.
const LISTENER_NOT_FOUND_VERSION: i16 = 6;

/// A response with fewer partitions is built without yielding, so a shard holds only one at a time.
const SHARED_PARTITIONS_MIN: usize = STEPS_PER_TURN_MAX;

pub(crate) struct State<'a> {
    pub(crate) new_topics: &'a UnderWay,
    pub(crate) responses: &'a SharedResponses,
}

/// What a response says, before its partitions are described.
struct Outline<'a> {
    image: &'a Arc<MetadataImage>,
    view: View<'a>,
    topics: Vec<TopicAnswer<'a>>,
    cluster_operations: i32,
    /// Who asks for nothing sound is told nothing else either, as in Kafka.
    is_sound: bool,
}

/// What shapes the description of a partition.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub(super) listener: &'a str,
    pub(super) version: i16,
    pub(super) successors: Option<&'a Successors>,
}

/// Which topics a client asks for, each once.
#[derive(Debug, PartialEq)]
enum Wanted<'a> {
    All,
    Named(Vec<&'a str>),
    /// By id, as from version 12 on.
    Identified(Vec<TopicId>),
    /// Ids or nulls in a version that has no meaning for them yet.
    Invalid(Vec<(&'a str, TopicId)>),
}

/// What is known of a topic, or what is wrong with it.
struct TopicAnswer<'a> {
    error: ErrorCode,
    name: Option<&'a str>,
    id: TopicId,
    partitions: &'a [PartitionRecord],
    operations: i32,
}

pub(super) struct PartitionAnswer {
    error: ErrorCode,
    pub(super) number: i32,
    pub(super) leader: i32,
    pub(super) leader_epoch: i32,
    pub(super) replicas: Vec<i32>,
    pub(super) in_sync: Vec<i32>,
    pub(super) offline: Vec<i32>,
}

impl TopicAnswer<'_> {
    /// Whether the client has named a topic that it may describe, be it there or not.
    fn is_described(&self) -> bool {
        let is_refused = matches!(
            self.error,
            ErrorCode::TopicAuthorizationFailed | ErrorCode::InvalidRequest
        );
        self.name.is_some() && !is_refused
    }

    fn is_led_by(&self, broker: BrokerId) -> bool {
        let mut partitions = self.partitions.iter();
        partitions.any(|partition| partition.leader == Some(broker))
    }
}

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=13;

pub(crate) async fn handle<I: Io>(
    services: &Rc<Services<I>>,
    state: State<'_>,
    context: &RequestContext<'_>,
    request: &MetadataRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let (access, listener) = (&context.access, &*context.peer.listener.name);
    wait_for_a_broker(services, listener).await;
    let mut pace = Pace::default();
    let wanted = wanted(request, context.version(), &mut pace).await;
    let errors = match &wanted {
        Wanted::Named(names) if request.allow_auto_topic_creation => {
            create_missing(services, context, state.new_topics, names, &mut pace).await
        }
        Wanted::All | Wanted::Named(_) | Wanted::Identified(_) | Wanted::Invalid(_) => {
            HashMap::new()
        }
    };
    let stale = Staleness::of(services);
    let image = services.image();
    let view = View {
        listener,
        version: context.version(),
        successors: services.lease.successors().if_any(),
    };
    if matches!(wanted, Wanted::All) {
        let names = image.topics.values().map(|it| it.name.as_str());
        (access.record_listing(context.peer.address.ip(), names)).await;
    }
    let may_describe = |name: &str| match wanted {
        Wanted::All => access.may_silently(Operation::Describe, ResourceType::Topic, name),
        Wanted::Named(_) | Wanted::Identified(_) | Wanted::Invalid(_) => access.allows(name),
    };
    let mut topics = topic_answers(&image, &wanted, &errors, may_describe, &mut pace).await;
    let mut partitions = 0;
    for topic in &mut topics {
        pace.step().await;
        let asked = request.include_topic_authorized_operations && topic.is_described();
        topic.operations =
            authorized_operations::of_topic(access, topic.name.unwrap_or_default(), asked);
        topic.error = stale.of_topic(topic.error);
        partitions += topic.partitions.len();
    }
    let led = |topic: &&TopicAnswer<'_>| topic.is_led_by(services.broker);
    let led_here = topics.iter().filter(led).map(|topic| topic.id);
    services
        .readiness
        .on_every_shard(led_here, READY_WAIT_MS)
        .await;
    let is_sound = !matches!(wanted, Wanted::Invalid(_));
    let asked = request.include_cluster_authorized_operations && is_sound;
    let outline = Outline {
        image: &image,
        view,
        topics,
        cluster_operations: authorized_operations::of_cluster(access, asked),
        is_sound,
    };
    if partitions < SHARED_PARTITIONS_MIN {
        return outline.encode(context.to, answer).await;
    }
    let key = outline.key(&mut pace).await;
    let encode = async |encoded: &mut Gather| outline.encode(context.to, encoded).await;
    let responding = (state.responses).respond(&services.io, key, context.to, encode);
    *answer = responding.await?;
    Ok(())
}

impl Outline<'_> {
    /// `None` while the response also depends on successors, which change without the image.
    async fn key(&self, pace: &mut Pace) -> Option<Key> {
        if self.view.successors.is_some() {
            return None;
        }
        let mut topics = Vec::with_capacity(self.topics.len());
        for topic in &self.topics {
            pace.step().await;
            let has_failed = topic.error != ErrorCode::None;
            topics.push(TopicKey {
                error: topic.error,
                id: topic.id,
                name: topic.name.filter(|_| has_failed).map(Box::from),
                operations: topic.operations,
            });
        }
        Some(Key {
            image: Arc::downgrade(self.image),
            listener: self.view.listener.to_owned(),
            version: self.view.version,
            cluster_operations: self.cluster_operations,
            topics,
        })
    }

    async fn encode(&self, to: AnswerTo, answer: &mut Gather) -> Result<(), RequestError> {
        let image: &MetadataImage = self.image;
        let mut pace = Pace::default();
        let mut described: Vec<Vec<PartitionAnswer>> = Vec::with_capacity(self.topics.len());
        for topic in &self.topics {
            pace.steps(topic.partitions.len().max(1)).await;
            let describe =
                |(number, record)| partition_answer(image, topic.id, number, record, self.view);
            described.push((0..).zip(topic.partitions).map(describe).collect());
        }
        let mut pace = Pace::default();
        let mut partitions: Vec<Vec<MetadataResponsePartition<'_>>> =
            Vec::with_capacity(described.len());
        let mut topics = Vec::with_capacity(described.len());
        for of_topic in &described {
            pace.steps(of_topic.len().max(1)).await;
            partitions.push(of_topic.iter().map(partition_response).collect());
        }
        let mut pace = Pace::default();
        for (topic, partitions) in self.topics.iter().zip(&partitions) {
            pace.step().await;
            topics.push(MetadataResponseTopic {
                error_code: topic.error as i16,
                name: topic.name,
                topic_id: Uuid(topic.id.0),
                is_internal: topic
                    .name
                    .is_some_and(|name| is_offsets_topic(name, topic.id)),
                partitions: Array::from(partitions),
                topic_authorized_operations: topic.operations,
            });
        }
        let listener = self.view.listener;
        let brokers = live_nodes(image, listener).filter(|_| self.is_sound);
        let brokers: Vec<MetadataResponseBroker<'_>> = brokers.map(broker_response).collect();
        let response = MetadataResponse {
            brokers: Array::from(&brokers),
            cluster_id: self.is_sound.then_some(&image.cluster_id),
            controller_id: match self.is_sound {
                true => advertised_controller(image, listener),
                false => -1,
            },
            topics: Array::from(&topics),
            cluster_authorized_operations: self.cluster_operations,
            ..Default::default()
        };
        respond_in_turns(answer, to, async |writer, version| {
            response.encode_in_turns(writer, version).await
        })
        .await?;
        drop(topics);
        Pace::default().let_go(partitions, 1).await;
        Pace::default().let_go(described, 1).await;
        Ok(())
    }
}

pub(super) fn asks_for_all(request: &MetadataRequest<'_>, version: i16) -> bool {
    let topics = request.topics.as_ref();
    topics.is_none_or(|topics| version == 0 && topics.is_empty())
}

async fn wanted<'a>(request: &MetadataRequest<'a>, version: i16, pace: &mut Pace) -> Wanted<'a> {
    let topics = match &request.topics {
        Some(topics) if !asks_for_all(request, version) => topics,
        Some(_) | None => return Wanted::All,
    };
    let (mut by_id, mut nameless) = (false, false);
    for topic in topics {
        pace.step().await;
        by_id |= topic.topic_id != Uuid::ZERO;
        nameless |= topic.name.is_none();
    }
    if version < 12 && (by_id || nameless) {
        let named = topics.iter();
        let named = named.map(|topic| (topic.name.unwrap_or_default(), TopicId(topic.topic_id.0)));
        return Wanted::Invalid(named.collect());
    }
    if by_id || nameless {
        let ids = topics.iter().map(|topic| TopicId(topic.topic_id.0));
        return Wanted::Identified(each_once(ids, pace).await);
    }
    let names = topics.iter().filter_map(|topic| topic.name);
    Wanted::Named(each_once(names, pace).await)
}

async fn each_once<T: Copy + Eq + Hash>(items: impl Iterator<Item = T>, pace: &mut Pace) -> Vec<T> {
    // Made as large as they may become: to grow a large one takes long.
    let (_, most) = items.size_hint();
    let mut seen = HashSet::with_capacity(most.unwrap_or(0));
    let mut once = Vec::with_capacity(most.unwrap_or(0));
    for item in items {
        pace.step().await;
        if seen.insert(item) {
            once.push(item);
        }
    }
    once
}

/// Creates the topics that do not exist, if the configuration and the ACLs allow it.
async fn create_missing<'a, I: Io>(
    services: &Rc<Services<I>>,
    context: &RequestContext<'_>,
    under_way: &UnderWay,
    names: &[&'a str],
    pace: &mut Pace,
) -> HashMap<&'a str, ErrorCode> {
    let image = services.image();
    let access = &context.access;
    let mut missing: Vec<&str> = Vec::new();
    for name in names.iter().copied() {
        pace.step().await;
        if !image.topic_ids.contains_key(name)
            && access.may_silently(Operation::Describe, ResourceType::Topic, name)
        {
            missing.push(name);
        }
    }
    if missing.is_empty() || !auto_create::is_enabled(services) {
        return HashMap::new();
    }
    let quota = mutation_quota::of_client(services, context);
    if access.may_silently(Operation::Create, ResourceType::Cluster, CLUSTER_NAME) {
        return auto_create::create(services, under_way, access.actor(), quota, &missing, pace)
            .await;
    }
    let (mut allowed, mut errors) = (Vec::new(), HashMap::new());
    for name in missing {
        pace.step().await;
        if access.may(Operation::Create, ResourceType::Topic, name) {
            allowed.push(name);
        } else {
            errors.insert(name, ErrorCode::TopicAuthorizationFailed);
        }
    }
    errors.extend(
        auto_create::create(services, under_way, access.actor(), quota, &allowed, pace).await,
    );
    errors
}

/// `errors` say why a topic could not be created. Of a topic that it may not describe, a client learns nothing that it did not send.
async fn topic_answers<'a>(
    image: &'a MetadataImage,
    wanted: &Wanted<'a>,
    errors: &HashMap<&str, ErrorCode>,
    may_describe: impl Fn(&str) -> bool,
    pace: &mut Pace,
) -> Vec<TopicAnswer<'a>> {
    let denied = ErrorCode::TopicAuthorizationFailed;
    match wanted {
        Wanted::All => {
            let topics = image.topics.values();
            let topics = topics.map(|topic| may_describe(&topic.name).then(|| known(topic)));
            paced(topics, pace).await
        }
        Wanted::Named(names) => {
            let topics = names.iter().map(|name| match image.topic(name) {
                _ if !may_describe(name) => failed(denied, Some(name), TopicId::ZERO),
                Some(topic) => known(topic),
                None => failed(unknown_name(name, errors), Some(name), TopicId::ZERO),
            });
            paced(topics.map(Some), pace).await
        }
        Wanted::Identified(ids) => {
            let topics = ids.iter().map(|id| match image.topics.get(id) {
                Some(topic) if may_describe(&topic.name) => known(topic),
                Some(_) => failed(denied, None, *id),
                None => failed(ErrorCode::UnknownTopicId, None, *id),
            });
            paced(topics.map(Some), pace).await
        }
        Wanted::Invalid(names) => {
            let topics = names.iter();
            let topics =
                topics.map(|(name, id)| failed(ErrorCode::InvalidRequest, Some(name), *id));
            paced(topics.map(Some), pace).await
        }
    }
}

/// All answers; other tasks have their turn between them.
async fn paced<'a>(
    answers: impl Iterator<Item = Option<TopicAnswer<'a>>>,
    pace: &mut Pace,
) -> Vec<TopicAnswer<'a>> {
    let mut made = Vec::with_capacity(answers.size_hint().0);
    for answer in answers {
        pace.step().await;
        made.extend(answer);
    }
    made
}

fn unknown_name(name: &str, errors: &HashMap<&str, ErrorCode>) -> ErrorCode {
    match errors.get(name) {
        Some(code) => *code,
        None if new_topics::is_topic_name(name) => ErrorCode::UnknownTopicOrPartition,
        None => ErrorCode::InvalidTopicException,
    }
}

fn failed(error: ErrorCode, name: Option<&str>, id: TopicId) -> TopicAnswer<'_> {
    TopicAnswer {
        error,
        name,
        id,
        partitions: &[],
        operations: authorized_operations::NOT_ASKED,
    }
}

fn known(topic: &TopicRecord) -> TopicAnswer<'_> {
    TopicAnswer {
        error: ErrorCode::None,
        name: Some(&topic.name),
        id: topic.id,
        partitions: &topic.partitions,
        operations: authorized_operations::NOT_ASKED,
    }
}

pub(super) fn partition_answer(
    image: &MetadataImage,
    topic: TopicId,
    number: i32,
    record: &PartitionRecord,
    View {
        listener,
        version,
        successors,
    }: View<'_>,
) -> PartitionAnswer {
    let is_unfenced = |id: &BrokerId| image.brokers.get(id).is_some_and(|broker| !broker.fenced);
    let is_live = |id: &BrokerId| is_unfenced(id) && image.endpoint(*id, listener).is_some();
    // Version 0 has no list of offline replicas: it names only those that a client can reach, and says so by an error.
    let shown = |id: &&BrokerId| version > 0 || is_live(id);
    let numbers =
        |ids: &[BrokerId]| -> Vec<i32> { ids.iter().filter(shown).map(|id| id.0).collect() };
    let replicas = numbers(&record.replicas);
    let in_sync = numbers(&record.in_sync);
    let hidden = replicas.len() < record.replicas.len() || in_sync.len() < record.in_sync.len();
    let key = PartitionKey {
        topic,
        partition: number,
    };
    let successor = successors.and_then(|it| it.after(key, record.leader_epoch));
    let successor = successor.filter(|it| is_live(&it.broker));
    let leader = successor
        .map(|it| it.broker)
        .or(record.leader.filter(is_live));
    let error = match leader {
        None if version >= LISTENER_NOT_FOUND_VERSION
            && record.leader.as_ref().is_some_and(is_unfenced) =>
        {
            ErrorCode::ListenerNotFound
        }
        None => ErrorCode::LeaderNotAvailable,
        Some(_) if hidden => ErrorCode::ReplicaNotAvailable,
        Some(_) => ErrorCode::None,
    };
    let state = image.replica_state(topic, number as u32);
    let has_failed = |id: &BrokerId| state.is_some_and(|it| it.failed.contains(id));
    let offline = (record.replicas.iter()).filter(|id| !is_live(id) || has_failed(id));
    PartitionAnswer {
        error,
        number,
        leader: leader.map_or(NO_LEADER, |leader| leader.0),
        leader_epoch: successor.map_or(record.leader_epoch, |it| it.epoch).0,
        replicas,
        in_sync,
        offline: offline.map(|id| id.0).collect(),
    }
}

fn partition_response(partition: &PartitionAnswer) -> MetadataResponsePartition<'_> {
    MetadataResponsePartition {
        error_code: partition.error as i16,
        partition_index: partition.number,
        leader_id: partition.leader,
        leader_epoch: partition.leader_epoch,
        replica_nodes: Array::from(&partition.replicas),
        isr_nodes: Array::from(&partition.in_sync),
        offline_replicas: Array::from(&partition.offline),
    }
}

fn broker_response(node: Node<'_>) -> MetadataResponseBroker<'_> {
    MetadataResponseBroker {
        node_id: node.id,
        host: node.host,
        port: node.port,
        rack: node.rack,
    }
}

#[cfg(test)]
mod tests;
