//! Tests of which topics a request names, and how a partition is described.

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
        now(topic_answers(&image, wanted, &errors, |_| true, &mut pace))[0].error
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
