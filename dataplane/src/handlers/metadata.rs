//! Metadata: the brokers, and which of them lead the partitions of the topics asked for.

use super::auto_create::{self, UnderWay};
use super::describe_cluster::{advertised_controller, wait_for_a_broker};
use super::leader_hints::{Node, live_nodes};
use super::mutation_quota;
use super::staleness::Staleness;
use super::{authorized_operations, new_topics};
use crate::io::{Gather, Io};
use crate::partition::routes::PartitionKey;
use crate::partition::successors::Successors;
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use crate::task::pace::Pace;
use control_api::ids::{BrokerId, TopicId};
use control_api::image::{MetadataImage, PartitionRecord, TopicRecord};
use control_api::offsets_topic::is_offsets_topic;
use control_api::security::acl::{CLUSTER_NAME, Operation, ResourceType};
use std::collections::{HashMap, HashSet};
use std::hash::Hash;
use std::rc::Rc;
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
    partitions: Vec<PartitionAnswer>,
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
        partitions.any(|partition| partition.leader == broker.0)
    }
}

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=13;

pub(crate) async fn handle<I: Io>(
    services: &Rc<Services<I>>,
    under_way: &UnderWay,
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
            create_missing(services, context, under_way, names, &mut pace).await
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
    let may_describe = |name: &str| match wanted {
        Wanted::All => access.may_silently(Operation::Describe, ResourceType::Topic, name),
        Wanted::Named(_) | Wanted::Identified(_) | Wanted::Invalid(_) => access.allows(name),
    };
    let topics = topic_answers(&image, &wanted, &errors, view, may_describe, &mut pace).await;
    let led = |topic: &&TopicAnswer<'_>| topic.is_led_by(services.broker);
    let led_here = topics.iter().filter(led).map(|topic| topic.id);
    services
        .readiness
        .on_every_shard(led_here, READY_WAIT_MS)
        .await;
    let mut partitions: Vec<Vec<MetadataResponsePartition<'_>>> = Vec::with_capacity(topics.len());
    for topic in &topics {
        pace.steps(1 + topic.partitions.len()).await;
        partitions.push(topic.partitions.iter().map(partition_response).collect());
    }
    let mut answers: Vec<MetadataResponseTopic<'_>> = Vec::with_capacity(topics.len());
    for (topic, partitions) in topics.iter().zip(&partitions) {
        pace.step().await;
        let asked = request.include_topic_authorized_operations && topic.is_described();
        let operations =
            authorized_operations::of_topic(access, topic.name.unwrap_or_default(), asked);
        answers.push(MetadataResponseTopic {
            error_code: stale.of_topic(topic.error) as i16,
            name: topic.name,
            topic_id: Uuid(topic.id.0),
            is_internal: topic
                .name
                .is_some_and(|name| is_offsets_topic(name, topic.id)),
            partitions: Array::from(partitions),
            topic_authorized_operations: operations,
        });
    }
    // Who asks for nothing sound is told nothing else either, as in Kafka.
    let is_sound = !matches!(wanted, Wanted::Invalid(_));
    let brokers = live_nodes(&image, listener).filter(|_| is_sound);
    let brokers: Vec<MetadataResponseBroker<'_>> = brokers.map(broker_response).collect();
    let asked = request.include_cluster_authorized_operations && is_sound;
    let response = MetadataResponse {
        brokers: Array::from(&brokers),
        cluster_id: is_sound.then_some(&image.cluster_id),
        controller_id: match is_sound {
            true => advertised_controller(&image, listener),
            false => -1,
        },
        topics: Array::from(&answers),
        cluster_authorized_operations: authorized_operations::of_cluster(access, asked),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await?;
    drop(answers);
    pace.let_go(partitions, 1).await;
    pace.let_go(topics, 1).await;
    Ok(())
}

async fn wanted<'a>(request: &MetadataRequest<'a>, version: i16, pace: &mut Pace) -> Wanted<'a> {
    let Some(topics) = &request.topics else {
        return Wanted::All;
    };
    if version == 0 && topics.is_empty() {
        return Wanted::All;
    }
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
    view: View<'_>,
    may_describe: impl Fn(&str) -> bool,
    pace: &mut Pace,
) -> Vec<TopicAnswer<'a>> {
    let known = |topic: &'a TopicRecord| topic_answer(image, topic, view);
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

/// All answers; other tasks have their turn between them, each partition being a step.
async fn paced<'a>(
    answers: impl Iterator<Item = Option<TopicAnswer<'a>>>,
    pace: &mut Pace,
) -> Vec<TopicAnswer<'a>> {
    let mut made = Vec::with_capacity(answers.size_hint().0);
    for answer in answers {
        let partitions = answer.as_ref().map_or(0, |answer| answer.partitions.len());
        pace.steps(1 + partitions).await;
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
        partitions: Vec::new(),
    }
}

fn topic_answer<'a>(
    image: &MetadataImage,
    topic: &'a TopicRecord,
    view: View<'_>,
) -> TopicAnswer<'a> {
    let partitions = (0..).zip(&topic.partitions);
    let partitions =
        partitions.map(|(number, record)| partition_answer(image, topic.id, number, record, view));
    TopicAnswer {
        error: ErrorCode::None,
        name: Some(&topic.name),
        id: topic.id,
        partitions: partitions.collect(),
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
mod tests {
    use super::*;
    use control_api::ids::{BrokerEpoch, Incarnation, LeaderEpoch, PartitionEpoch};
    use control_api::image::BrokerRecord;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};
    use wire::messages::metadata::MetadataRequestTopic;

    const TOPIC: TopicId = TopicId([7; 16]);

    fn view(version: i16) -> View<'static> {
        let listener = "PLAINTEXT";
        View {
            listener,
            version,
            successors: None,
        }
    }

    fn broker(id: i32, fenced: bool) -> BrokerRecord {
        BrokerRecord {
            id: BrokerId(id),
            epoch: BrokerEpoch(1),
            incarnation: Incarnation([0; 16]),
            host: "localhost".to_owned(),
            port: 9092,
            rack: None,
            version: String::new(),
            fenced,
            shutting_down: false,
            levels: control_api::level::Levels::supported(),
        }
    }

    /// What a short loop comes to: it gives way to nobody.
    fn now<T>(future: impl Future<Output = T>) -> T {
        let mut context = Context::from_waker(Waker::noop());
        match pin!(future).poll(&mut context) {
            Poll::Ready(output) => output,
            Poll::Pending => panic!("nothing is waited for here"),
        }
    }

    /// Broker 1 lives, broker 2 is fenced; one topic on both.
    fn image(leader: Option<i32>) -> MetadataImage {
        let mut image = MetadataImage::default();
        for broker in [broker(1, false), broker(2, true)] {
            image.brokers.insert(broker.id, broker);
        }
        let partition = PartitionRecord {
            replicas: vec![BrokerId(1), BrokerId(2)],
            in_sync: vec![BrokerId(1)],
            leader: leader.map(BrokerId),
            leader_epoch: LeaderEpoch(3),
            partition_epoch: PartitionEpoch(4),
        };
        let topic = TopicRecord {
            id: TOPIC,
            name: "t".to_owned(),
            partitions: vec![partition],
            configs: Default::default(),
        };
        image.topic_ids.insert("t".to_owned(), TOPIC);
        image.topics.insert(TOPIC, topic);
        image
    }

    fn asked(topics: &[MetadataRequestTopic<'static>], version: i16) -> Wanted<'static> {
        // Leaked so that the answers may borrow it.
        let topics: &'static [_] = Box::leak(topics.to_vec().into_boxed_slice());
        let request = MetadataRequest {
            topics: Some(Array::from(topics)),
            ..Default::default()
        };
        now(wanted(&request, version, &mut Pace::default()))
    }

    fn named(name: &'static str) -> MetadataRequestTopic<'static> {
        MetadataRequestTopic {
            topic_id: Uuid::ZERO,
            name: Some(name),
        }
    }

    #[test]
    fn an_empty_list_means_all_topics_in_version_0_only() {
        assert_eq!(asked(&[], 0), Wanted::All);
        assert_eq!(asked(&[], 1), Wanted::Named(Vec::new()));
    }

    #[test]
    fn a_name_given_twice_is_answered_once() {
        let wanted = asked(&[named("a"), named("b"), named("a")], 1);
        assert_eq!(wanted, Wanted::Named(vec!["a", "b"]));
    }

    #[test]
    fn ids_count_from_version_12_on() {
        let by_id = MetadataRequestTopic {
            topic_id: Uuid(TOPIC.0),
            name: None,
        };
        let by_id = [by_id];
        assert_eq!(asked(&by_id, 12), Wanted::Identified(vec![TOPIC]));
        assert_eq!(asked(&by_id, 10), Wanted::Invalid(vec![("", TOPIC)]));
    }

    #[test]
    fn unknown_topics_are_told_apart() {
        let image = image(Some(1));
        let errors = HashMap::from([("late", ErrorCode::LeaderNotAvailable)]);
        let code = |wanted: &Wanted<'_>| {
            let mut pace = Pace::default();
            now(topic_answers(
                &image,
                wanted,
                &errors,
                view(12),
                |_| true,
                &mut pace,
            ))[0]
                .error
        };
        let name = |name| code(&Wanted::Named(vec![name]));
        assert_eq!(name("t"), ErrorCode::None);
        assert_eq!(name("none"), ErrorCode::UnknownTopicOrPartition);
        assert_eq!(name("late"), ErrorCode::LeaderNotAvailable);
        assert_eq!(name("bad name"), ErrorCode::InvalidTopicException);
        let id = Wanted::Identified(vec![TopicId([1; 16])]);
        assert_eq!(code(&id), ErrorCode::UnknownTopicId);
    }

    #[test]
    fn a_replica_on_a_fenced_broker_is_offline() {
        let image = image(Some(1));
        let partition = partition_answer(
            &image,
            TOPIC,
            0,
            &image.topics[&TOPIC].partitions[0],
            view(9),
        );
        assert_eq!(partition.error, ErrorCode::None);
        assert_eq!((partition.leader, partition.leader_epoch), (1, 3));
        assert_eq!(
            (partition.replicas, partition.offline),
            (vec![1, 2], vec![2])
        );
    }

    #[test]
    fn a_replica_whose_log_has_failed_is_offline() {
        let mut image = image(Some(1));
        let state = control_api::replica_state::ReplicaState {
            failed: vec![BrokerId(1)],
            ..Default::default()
        };
        image.replica_states.insert((TOPIC, 0), state);
        let record = &image.topics[&TOPIC].partitions[0];
        let offline = |number| partition_answer(&image, TOPIC, number, record, view(9)).offline;
        assert_eq!((offline(0), offline(1)), (vec![1, 2], vec![2]));
    }

    #[test]
    fn a_leader_without_the_listener_is_offline() {
        let image = image(Some(1));
        let record = &image.topics[&TOPIC].partitions[0];
        for (version, error) in [
            (5, ErrorCode::LeaderNotAvailable),
            (6, ErrorCode::ListenerNotFound),
        ] {
            let listener = "SSL";
            let partition = partition_answer(
                &image,
                TOPIC,
                0,
                record,
                View {
                    listener,
                    version,
                    successors: None,
                },
            );
            assert_eq!((partition.error, partition.leader), (error, NO_LEADER));
            assert_eq!(partition.offline, [1, 2]);
        }
    }

    #[test]
    fn version_0_leaves_out_replicas_that_cannot_be_reached() {
        let image = image(Some(1));
        let partition = partition_answer(
            &image,
            TOPIC,
            0,
            &image.topics[&TOPIC].partitions[0],
            view(0),
        );
        assert_eq!(partition.error, ErrorCode::ReplicaNotAvailable);
        assert_eq!(partition.replicas, [1]);
    }

    #[test]
    fn a_partition_that_no_live_broker_leads_has_no_leader() {
        for leader in [None, Some(2)] {
            let image = image(leader);
            let partition = partition_answer(
                &image,
                TOPIC,
                0,
                &image.topics[&TOPIC].partitions[0],
                view(9),
            );
            assert_eq!(partition.error, ErrorCode::LeaderNotAvailable);
            assert_eq!(partition.leader, NO_LEADER);
        }
    }
}
