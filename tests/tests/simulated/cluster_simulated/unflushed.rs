//! A power loss is reported as a loss if it may have taken acknowledged records from every replica.

use control_api::ids::BrokerId;
use control_api::level::Level;
use millrace_tests::sim::CrashKind;
use millrace_tests::sweep::for_each_seed;

use super::rig::Rig;

const CACHING: [(&str, &str); 2] = [("write.caching", "true"), ("min.insync.replicas", "2")];

/// Returns the number of partitions with a loss.
fn lose_power(rig: &mut Rig, brokers: &[i32]) -> usize {
    for broker in brokers {
        rig.cluster.crash(BrokerId(*broker), CrashKind::PowerLost);
    }
    rig.cluster.pass(3_000);
    brokers.iter().for_each(|broker| rig.start(*broker));
    let replicas = Vec::from_iter(rig.record().replicas.iter().map(|it| it.0));
    rig.wait_for_isr(&replicas);
    rig.reconnect();
    rig.cluster.control.borrow().meta().loss_count()
}

#[test]
fn a_sole_replica_reports_records_that_it_acknowledged_from_memory() {
    for_each_seed(4, |seed| {
        let mut rig = Rig::with_replicas(1, Level::NEWEST, seed, &CACHING);
        rig.write(20);
        rig.cluster.pass(3_000);
        assert_eq!(lose_power(&mut rig, &[1]), 0, "everything was flushed");
        rig.assert_nothing_lost();
        rig.write(20);
        assert_eq!(lose_power(&mut rig, &[1]), 1);
    });
}

#[test]
fn records_that_were_flushed_before_their_acknowledgement_are_not_reported() {
    for_each_seed(2, |seed| {
        let mut rig = Rig::with_replicas(1, Level::NEWEST, seed, &[]);
        rig.write(20);
        assert_eq!(lose_power(&mut rig, &[1]), 0);
        rig.assert_nothing_lost();
    });
}

#[test]
fn a_replicated_partition_is_reported_only_if_no_holder_kept_running() {
    for_each_seed(2, |seed| {
        let mut rig = Rig::with_configs(seed, &CACHING);
        rig.write(20);
        assert_eq!(lose_power(&mut rig, &[1]), 0);
        rig.assert_nothing_lost();
        rig.write(20);
        assert_eq!(lose_power(&mut rig, &[1, 2, 3]), 1);
    });
}

#[test]
fn a_rolling_restart_during_the_outage_is_no_loss() {
    let mut rig = Rig::with_configs(0, &CACHING);
    rig.write(20);
    rig.cluster.crash(BrokerId(1), CrashKind::PowerLost);
    rig.wait_for_isr(&[2, 3]);
    for broker in [2, 3] {
        rig.stop(broker);
        rig.start(broker);
        rig.wait_for_isr(&[2, 3]);
    }
    rig.start(1);
    rig.wait_for_isr(&[1, 2, 3]);
    assert_eq!(rig.cluster.control.borrow().meta().loss_count(), 0);
}
