//! What a restore of the controllers keeps, and the topics that are created while brokers are away.

use control_api::calls::CreateTopics;
use control_api::cordon::CORDONED_LOG_DIRS;
use control_api::ids::{BrokerId, TopicId};
use control_api::message::{ConfigResource, NewTopic};
use millrace_tests::cluster::{committed, controller_restore};
use millrace_tests::sim::CrashKind;
use millrace_tests::sweep::for_each_seed;

use super::rig::Rig;

const SHORT: TopicId = TopicId([9; 16]);

fn create_with_defaults(rig: &Rig) {
    let topic = NewTopic {
        name: "short".into(),
        id: SHORT,
        partitions: 3,
        replication_factor: -1,
        assignment: Vec::new(),
        configs: Default::default(),
    };
    let call = CreateTopics {
        topics: vec![topic],
        validate_only: false,
    };
    assert!(committed::call(&rig.cluster, call).unwrap()[0].is_ok());
    rig.cluster.control.borrow_mut().balances = true;
}

fn wait_for_shape(rig: &Rig, replicas: usize, min_isr: u32) {
    rig.wait_until("the topic has its replicas", |rig| {
        let control = rig.cluster.control.borrow();
        let mut partitions = control.image().topics[&SHORT].partitions.iter();
        partitions.all(|it| it.replicas.len() == replicas && it.in_sync.len() == replicas)
            && control.image().default_min_isr(SHORT) == min_isr
    });
}

#[test]
fn trimmed_records_stay_deleted_although_a_replica_has_missed_that() {
    for_each_seed(3, |seed| {
        let mut rig = Rig::new(seed, "1");
        rig.write(5);
        let away = 1 + seed as i32 % 3;
        rig.stop(away);
        rig.delete_records(25);
        for broker in rig.cluster.brokers() {
            rig.cluster.crash(broker, CrashKind::ProcessKilled);
        }
        controller_restore::restore(&rig.cluster, None);
        (1..=3).for_each(|broker| rig.start(broker));
        rig.assert_recovers();
        let leader = rig.record().leader.unwrap();
        assert_eq!(rig.log_start(leader.0), 25);
    });
}

#[test]
fn a_topic_from_a_cordon_gets_its_replicas_afterwards() {
    let rig = Rig::new(1, "1");
    let broker = || ConfigResource::Broker(Some(BrokerId(2)));
    rig.cluster
        .set_configs(broker(), &[(CORDONED_LOG_DIRS, "*")]);
    create_with_defaults(&rig);
    rig.cluster.pass(10_000);
    wait_for_shape(&rig, 2, 1);
    rig.cluster
        .set_configs(broker(), &[(CORDONED_LOG_DIRS, "")]);
    wait_for_shape(&rig, 3, 2);
    let control = rig.cluster.control.borrow();
    assert!(control.image().wanted_factors.is_empty());
}

#[test]
fn a_topic_from_just_after_a_restore_gets_its_replicas_as_the_brokers_return() {
    let mut rig = Rig::new(1, "1");
    rig.kill(2);
    rig.kill(3);
    rig.cluster.pass(2_000);
    controller_restore::restore(&rig.cluster, None);
    rig.wait_until("broker 1 is back", |rig| {
        rig.cluster.is_in_service(BrokerId(1))
    });
    create_with_defaults(&rig);
    wait_for_shape(&rig, 1, 1);
    rig.start(2);
    wait_for_shape(&rig, 2, 1);
    rig.cluster.pass(2_000);
    controller_restore::restore(&rig.cluster, None);
    rig.start(3);
    wait_for_shape(&rig, 3, 2);
}
