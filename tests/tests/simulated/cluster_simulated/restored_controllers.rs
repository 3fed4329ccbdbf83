//! What a restore of the controllers keeps, and the topics that are created while brokers are away.

use control_api::calls::{CreateTopics, PurgeTopics, UnregisterBroker};
use control_api::cordon::CORDONED_LOG_DIRS;
use control_api::ids::{BrokerId, TopicId};
use control_api::message::{ConfigResource, NewTopic};
use control_api::partitions::Reassignment;
use control_api::retained::Purge;
use controlplane::command::MetaCommand;
use millrace_tests::cluster::{committed, controller_restore, host, undeletion};
use millrace_tests::sim::{CrashKind, FileFault};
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
fn a_purge_reaches_a_broker_that_returns_after_a_restore() {
    let mut rig = Rig::new(1, "2");
    rig.write(5);
    rig.stop(3);
    let topic = rig.place.id;
    assert!(undeletion::delete(&rig.cluster, topic));
    let purge = Purge {
        topics: vec![topic],
        index_max: u64::MAX,
        includes_tiers: true,
    };
    committed::call(&rig.cluster, PurgeTopics(purge)).unwrap();
    let paths = |rig: &Rig, broker| {
        let all = rig.cluster.simulation.paths(&host(BrokerId(broker)));
        let all = all.into_iter().map(|it| it.display().to_string());
        Vec::from_iter(all.filter(|it| it.contains(&topic.to_string())))
    };
    let is_purged =
        |rig: &Rig, broker| matches!(&paths(rig, broker)[..], [it] if it.contains("/purged/"));
    while !is_purged(&rig, 1) {
        rig.cluster.pass(1);
    }
    rig.cluster.crash(BrokerId(1), CrashKind::ProcessKilled);
    rig.cluster.crash(BrokerId(2), CrashKind::ProcessKilled);
    controller_restore::restore(&rig.cluster, None);
    (1..=3).for_each(|broker| rig.start(broker));
    rig.wait_until("broker 3 has erased it", |rig| is_purged(rig, 3));
}

#[test]
fn a_disk_that_is_lost_with_the_controllers_is_a_loss_if_it_may_have_had_the_only_copy() {
    for (in_sync_min, losses) in [("1", 1), ("2", 0)] {
        let mut rig = Rig::new(1, in_sync_min);
        rig.write(5);
        rig.cluster.pass(2_000);
        rig.cluster.lose_disk(BrokerId(1));
        controller_restore::restore(&rig.cluster, None);
        rig.start(1);
        rig.assert_recovers();
        assert_eq!(rig.cluster.control.borrow().meta().loss_count(), losses);
    }
}

#[test]
fn a_topic_that_is_undeleted_after_a_restore_keeps_the_replicas_of_absent_brokers() {
    let mut rig = Rig::new(1, "2");
    rig.write(5);
    assert!(undeletion::delete(&rig.cluster, rig.place.id));
    rig.cluster.pass(2_000);
    rig.kill(3);
    controller_restore::restore(&rig.cluster, None);
    rig.cluster.pass(5_000);
    assert!(undeletion::try_undelete(
        &rig.cluster,
        rig.place.id,
        &rig.place.topic
    ));
    rig.start(3);
    rig.assert_recovers();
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

#[test]
fn a_broker_that_never_returns_after_a_restore_can_be_removed() {
    let mut rig = Rig::new(1, "1");
    rig.kill(3);
    rig.cluster.pass(2_000);
    controller_restore::restore(&rig.cluster, None);
    rig.cluster.pass(5_000);
    let broker = BrokerId(3);
    committed::call(&rig.cluster, UnregisterBroker { broker }).unwrap();
    create_with_defaults(&rig);
    let control = rig.cluster.control.borrow();
    assert_eq!(control.image().restore.absent_brokers, []);
    assert!(control.image().wanted_factors.is_empty());
}

#[test]
fn a_new_replica_is_not_blamed_for_the_failed_log_that_its_broker_had() {
    let mut rig = Rig::new(1, "1");
    rig.write(5);
    rig.cluster.logs_may_fail = true;
    (rig.cluster.simulation).fail_once(FileFault::WriteError, ".log", 0);
    rig.write_once(-1);
    rig.wait_until("a log has failed", |rig| rig.record().in_sync.len() == 2);
    let all = rig.record().replicas;
    for replicas in [rig.record().in_sync, all] {
        let reassignment = MetaCommand::ReassignPartitions(vec![Reassignment {
            topic: rig.place.id,
            partition: 0,
            replicas: Some(replicas.clone()),
        }]);
        rig.cluster.control.borrow_mut().propose(&reassignment);
        rig.cluster.pass(5_000);
        assert_eq!(rig.record().replicas, replicas);
    }
    rig.wait_for_isr(&[1, 2, 3]);
    controller_restore::restore(&rig.cluster, None);
    rig.cluster.pass(5_000);
    rig.wait_for_isr(&[1, 2, 3]);
}
