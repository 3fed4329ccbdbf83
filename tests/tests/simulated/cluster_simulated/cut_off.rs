//! A broker that leads no replicated partition reaches the other brokers, but no controller.

use control_api::ids::{BrokerId, TopicId};
use control_api::message::{ControlError, NewTopic, Request, Response};
use controlplane::command::MetaCommand;
use dataplane::io::Io;
use millrace_tests::cluster::by_id::Place;
use millrace_tests::cluster::control::Way;
use millrace_tests::cluster::partial_faults::PartialFault;
use millrace_tests::sweep::for_each_seed;
use wire::ErrorCode;
use wire::messages::AnyRequest;
use wire::messages::init_producer_id::InitProducerIdRequest;

use super::rig::Rig;

const CUT_OFF: BrokerId = BrokerId(3);

fn cut(rig: &Rig) {
    PartialFault::ControllerCut(CUT_OFF).set(&rig.cluster, true);
    rig.wait_until("the broker is fenced", |rig| {
        rig.cluster.control.borrow().image().brokers[&CUT_OFF].fenced
    });
    rig.cluster.pass(500);
}

fn heal(rig: &Rig) {
    PartialFault::ControllerCut(CUT_OFF).set(&rig.cluster, false);
    rig.wait_until("the broker is unfenced", |rig| {
        !rig.cluster.control.borrow().image().brokers[&CUT_OFF].fenced
    });
    rig.cluster.pass(1_000);
}

/// Whether the broker responds, and does not close the connection.
fn responds_to(rig: &Rig, request: AnyRequest<'_>) -> bool {
    let mut customer = rig.cluster.customer();
    let asking = customer.ask(CUT_OFF, async |it| it.exchange(request, 2).await);
    rig.cluster.run(asking).is_some()
}

fn names_a_coordinator(rig: &Rig) -> bool {
    responds_to(rig, AnyRequest::FindCoordinator(Default::default()))
}

fn produce(rig: &Rig) -> ErrorCode {
    let mut customer = rig.cluster.customer();
    let batch = super::batch();
    let producing = customer.ask(CUT_OFF, async |it| it.produce_to(&rig.place, &batch).await);
    rig.cluster.run(producing).unwrap().0
}

/// A rig whose partition has its only replica on the broker that will be cut off.
fn with_sole_replica(seed: u64) -> Rig {
    let mut rig = Rig::new(seed, "1");
    rig.place = Place {
        id: TopicId([2; 16]),
        topic: "sole".into(),
        partition: 0,
    };
    let creation = MetaCommand::CreateTopics(vec![NewTopic {
        name: "sole".into(),
        id: rig.place.id,
        partitions: 1,
        replication_factor: 1,
        assignment: vec![vec![CUT_OFF]],
        configs: Default::default(),
    }]);
    rig.cluster.control.borrow_mut().propose(&creation);
    rig.write(1);
    rig
}

#[test]
fn it_sends_groups_and_new_producers_to_other_brokers() {
    for_each_seed(2, |seed| {
        let mut rig = Rig::new(seed, "2");
        rig.write(1);
        for _ in 0..2 {
            cut(&rig);
            assert!(!names_a_coordinator(&rig));
            let request = AnyRequest::InitProducerId(InitProducerIdRequest {
                transactional_id: None,
                ..Default::default()
            });
            let ms = rig.time(|rig| assert!(!responds_to(rig, request)));
            assert!(ms < 1_000, "{ms} ms of simulated time");
            heal(&rig);
            assert!(names_a_coordinator(&rig));
        }
    });
}

#[test]
fn it_keeps_coordinating_while_no_broker_reaches_the_controllers() {
    for_each_seed(2, |seed| {
        let mut rig = Rig::new(seed, "2");
        rig.write(1);
        rig.cluster.control.borrow_mut().set_available(false);
        rig.cluster.pass(5_000);
        assert!(names_a_coordinator(&rig));
    });
}

#[test]
fn it_takes_records_for_a_sole_replica_until_the_topic_is_deleted() {
    for_each_seed(2, |seed| {
        let rig = with_sole_replica(seed);
        cut(&rig);
        rig.cluster.pass(10_000);
        assert_eq!(produce(&rig), ErrorCode::None);
        let deletion = MetaCommand::DeleteTopics(vec![rig.place.id]);
        rig.cluster.control.borrow_mut().propose(&deletion);
        rig.cluster.pass(500);
        assert_eq!(produce(&rig), ErrorCode::NotLeaderOrFollower);
        PartialFault::Isolated(CUT_OFF).set(&rig.cluster, true);
        rig.cluster.pass(5_000);
        assert_eq!(produce(&rig), ErrorCode::NotLeaderOrFollower);
    });
}

/// Asks the controllers' handler once.
fn create_again(rig: &Rig) -> Result<(), ControlError> {
    let topic = NewTopic {
        name: rig.place.topic.to_string(),
        id: TopicId([3; 16]),
        partitions: 1,
        replication_factor: 1,
        assignment: vec![vec![BrokerId(1)]],
        configs: Default::default(),
    };
    let request = Request::CreateTopics {
        topics: vec![topic],
        validate_only: false,
    };
    let now = rig.cluster.running(BrokerId(1)).unwrap().now();
    match rig.cluster.control.borrow_mut().answer(request, now)? {
        Response::Topics(mut results) => results.remove(0).map(drop),
        other => panic!("{other:?}"),
    }
}

fn delete(rig: &Rig) {
    let deletion = MetaCommand::DeleteTopics(vec![rig.place.id]);
    rig.cluster.control.borrow_mut().propose(&deletion);
}

#[test]
fn an_isolated_broker_takes_no_records_once_its_topic_is_created_again() {
    for_each_seed(2, |seed| {
        let rig = with_sole_replica(seed);
        PartialFault::Isolated(CUT_OFF).set(&rig.cluster, true);
        PartialFault::ControllerCut(CUT_OFF).set(&rig.cluster, true);
        delete(&rig);
        rig.wait_until("the topic is created", |rig| create_again(rig).is_ok());
        assert_eq!(produce(&rig), ErrorCode::NotLeaderOrFollower);

        // Its heartbeats get it unfenced, but no metadata reaches it.
        PartialFault::Isolated(CUT_OFF).set(&rig.cluster, false);
        rig.cluster
            .control
            .borrow_mut()
            .cuts
            .remove(&(CUT_OFF, Way::FromBroker));
        for _ in 0..30 {
            rig.cluster.pass(200);
            assert_eq!(produce(&rig), ErrorCode::NotLeaderOrFollower);
        }
    });
}

#[test]
fn a_name_is_not_reused_while_most_brokers_are_cut_off_together() {
    for_each_seed(2, |seed| {
        let rig = with_sole_replica(seed);
        for broker in [BrokerId(2), CUT_OFF] {
            PartialFault::PairCut([BrokerId(1), broker]).set(&rig.cluster, true);
            PartialFault::ControllerCut(broker).set(&rig.cluster, true);
        }
        rig.cluster.pass(10_000);
        delete(&rig);
        assert_eq!(produce(&rig), ErrorCode::None);
        let refusal = create_again(&rig);
        assert!(matches!(
            refusal,
            Err(ControlError::InvalidReplicationFactor(_))
        ));

        PartialFault::ControllerCut(BrokerId(2)).set(&rig.cluster, false);
        rig.wait_until("the topic is created", |rig| create_again(rig).is_ok());
        assert_eq!(produce(&rig), ErrorCode::NotLeaderOrFollower);
    });
}

#[test]
fn most_brokers_take_records_through_an_outage_of_the_quorum() {
    for_each_seed(2, |seed| {
        let rig = with_sole_replica(seed);
        rig.cluster.control.borrow_mut().set_available(false);
        PartialFault::Isolated(BrokerId(1)).set(&rig.cluster, true);
        for _ in 0..50 {
            rig.cluster.pass(200);
            assert_eq!(produce(&rig), ErrorCode::None);
        }
    });
}
