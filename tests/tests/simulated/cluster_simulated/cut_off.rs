//! A broker that leads no replicated partition reaches the other brokers, but no controller.

use control_api::ids::{BrokerId, TopicId};
use control_api::message::NewTopic;
use controlplane::command::MetaCommand;
use millrace_tests::cluster::by_id::Place;
use millrace_tests::cluster::client::answer_reader;
use millrace_tests::cluster::customer::{self, Leader};
use millrace_tests::cluster::partial_faults::PartialFault;
use millrace_tests::sweep::for_each_seed;
use wire::ApiKey;
use wire::messages::AnyRequest;
use wire::messages::metadata::{MetadataRequest, MetadataResponse};

use super::rig::Rig;

const CUT_OFF: BrokerId = BrokerId(3);
const PEER: BrokerId = BrokerId(2);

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

fn ask(rig: &Rig, broker: BrokerId, request: AnyRequest<'_>, version: i16) -> Option<Vec<u8>> {
    let mut customer = rig.cluster.customer();
    let asking = customer.ask(broker, async |it| it.exchange(request, version).await);
    rig.cluster.run(asking)
}

fn names_a_coordinator(rig: &Rig) -> bool {
    let request = AnyRequest::FindCoordinator(Default::default());
    ask(rig, CUT_OFF, request, 2).is_some()
}

/// The brokers in a response about all topics.
fn listed_brokers(rig: &Rig, asked: BrokerId) -> Vec<i32> {
    let request = AnyRequest::Metadata(MetadataRequest {
        topics: None,
        ..Default::default()
    });
    let bytes = ask(rig, asked, request, 12).unwrap();
    let mut reader = answer_reader(&bytes, ApiKey::Metadata, 12);
    let response = MetadataResponse::decode(&mut reader, 12).unwrap();
    response.brokers.iter().map(|it| it.node_id).collect()
}

fn leader_named_by(rig: &Rig, asked: BrokerId) -> Leader {
    let mut client = rig.cluster.customer();
    let asking = client.ask(asked, async |it| customer::leaders(it, rig.place.id).await);
    rig.cluster.run(asking).unwrap()[0]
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
fn it_stops_coordinating_and_listing_itself() {
    for_each_seed(2, |seed| {
        let mut rig = Rig::new(seed, "2");
        rig.write(1);
        for _ in 0..2 {
            cut(&rig);
            assert!(!names_a_coordinator(&rig));
            assert_eq!(listed_brokers(&rig, CUT_OFF), [1, 2]);
            assert_eq!(listed_brokers(&rig, PEER), [1, 2]);
            heal(&rig);
            assert!(names_a_coordinator(&rig));
            assert_eq!(listed_brokers(&rig, CUT_OFF), [1, 2, 3]);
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
        assert_eq!(listed_brokers(&rig, CUT_OFF), [1, 2, 3]);
    });
}

#[test]
fn new_clients_write_and_read_its_sole_replicas() {
    for_each_seed(2, |seed| {
        let mut rig = with_sole_replica(seed);
        cut(&rig);
        rig.cluster.pass(20_000);
        let leader = leader_named_by(&rig, PEER);
        assert_eq!(leader.broker, CUT_OFF);
        assert_eq!(leader.epoch, rig.record().leader_epoch.0);
        assert_eq!(listed_brokers(&rig, PEER), [1, 2, 3]);
        rig.write(2);
        let mut client = rig.cluster.customer();
        let fetching = client.ask(CUT_OFF, async |it| {
            it.fetch_from(&rig.place, leader.epoch, 0).await
        });
        let fetched = rig.cluster.run(fetching).unwrap();
        assert_eq!(fetched.records.len(), rig.acknowledged.len());
        heal(&rig);
        rig.write(1);
        rig.assert_nothing_lost();
    });
}

#[test]
fn its_sole_replicas_go_offline_when_it_dies() {
    for_each_seed(2, |seed| {
        let mut rig = with_sole_replica(seed);
        cut(&rig);
        assert_eq!(leader_named_by(&rig, PEER).broker, CUT_OFF);
        rig.kill(CUT_OFF.0);
        rig.cluster.pass(3_500);
        assert_eq!(leader_named_by(&rig, PEER).broker, BrokerId(-1));
        assert_eq!(listed_brokers(&rig, PEER), [1, 2]);
    });
}
