//! What these worlds have done to their control plane past any broker.

use std::collections::BTreeMap;

use control_api::ids::{BrokerId, Incarnation, TopicId};
use control_api::level::Levels;
use control_api::message::{BrokerRegistration, NewTopic, Response};
use controlplane::command::{MetaCommand, RegisteredBroker};
use millrace_tests::cluster::control::ControlPlane;

use super::{BROKER, PORT};

/// A control plane with a topic of an earlier life of the broker, all of its partitions on it.
pub(super) fn with_topic(name: &str, partitions: i32) -> ControlPlane {
    let mut control = ControlPlane::new();
    let founder = BrokerRegistration {
        id: BROKER,
        incarnation: Incarnation([0xff; 16]),
        host: "127.0.0.1".to_owned(),
        port: PORT,
        rack: None,
        version: String::new(),
        cluster_id: String::new(),
        levels: Levels::supported(),
        disk: None,
    };
    let Response::Registered { epoch, .. } = control.propose(&MetaCommand::RegisterBroker(founder))
    else {
        panic!("there is no other broker");
    };
    let founder = RegisteredBroker { id: BROKER, epoch };
    control.propose(&MetaCommand::UnfenceBroker(founder));
    create(
        &mut control,
        name,
        TopicId([7; 16]),
        vec![vec![BROKER]; partitions as usize],
    );
    control.propose(&MetaCommand::FenceBroker(founder));
    control
}

/// A topic on the broker, whatever it knows of that.
pub(super) fn add_topic(control: &mut ControlPlane, name: &str) {
    let mut id = TopicId([9; 16]);
    let name_bytes = id.0.iter_mut().zip(name.bytes());
    name_bytes.for_each(|(slot, byte)| *slot = byte);
    create(control, name, id, vec![vec![BROKER]; 2]);
}

/// With these replicas of each partition.
pub(super) fn create(
    control: &mut ControlPlane,
    name: &str,
    id: TopicId,
    assignment: Vec<Vec<BrokerId>>,
) {
    let answer = control.propose(&MetaCommand::CreateTopics(vec![NewTopic {
        name: name.to_owned(),
        id,
        partitions: assignment.len() as i32,
        replication_factor: -1,
        assignment,
        configs: BTreeMap::new(),
    }]));
    assert!(matches!(&answer, Response::Topics(topics) if topics[0].is_ok()));
}

/// The broker is taken for dead, so that it leads nothing; it hears of it with the next metadata.
pub(super) fn fence_broker(control: &mut ControlPlane) {
    if let Some(broker) = control.image().brokers.get(&BROKER) {
        let epoch = broker.epoch;
        let broker = RegisteredBroker { id: BROKER, epoch };
        control.propose(&MetaCommand::FenceBroker(broker));
    }
}
