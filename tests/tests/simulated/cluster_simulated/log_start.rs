//! Replicas follow a log whose start moves.

use control_api::ids::BrokerId;
use control_api::partitions::Reassignment;
use controlplane::command::MetaCommand;
use millrace_tests::cluster::{host, stored};
use millrace_tests::sweep::for_each_seed;

use super::rig::Rig;

#[test]
fn replicas_that_start_beyond_an_uncleanly_elected_leaders_end_store_what_it_acknowledges() {
    for_each_seed(4, |seed| {
        let by_retention = seed % 4 >= 2;
        let retention = if by_retention { "40000" } else { "-1" };
        let configs = [("min.insync.replicas", "2"), ("retention.bytes", retention)];
        let mut rig = Rig::with_configs(seed, &configs);
        rig.write(2);
        rig.stop(3);
        let kept = rig.acknowledged.clone();
        rig.write(60);
        if !by_retention {
            rig.delete_records(205);
        }
        rig.wait_until("the logs start later", |rig| {
            rig.log_start(1).min(rig.log_start(2)) >= 200
        });
        rig.stop(2);
        rig.stop(1);
        rig.start(3);
        rig.elect(3, true);
        // Broker 3 applies the DeleteRecords that it missed, but not to the offsets that it reuses.
        rig.acknowledged = if by_retention { kept } else { Vec::new() };
        rig.start(1);
        rig.start(2);
        rig.write(5);
        rig.assert_recovers();
        assert_eq!(rig.log_start(3), if by_retention { 0 } else { 20 });
        rig.elect(1, false);
        rig.assert_nothing_lost();
    });
}

#[test]
fn a_lagging_and_a_wiped_replica_catch_up_with_a_log_that_starts_inside_a_batch() {
    for_each_seed(4, |seed| {
        let mut rig = Rig::new(seed, "1");
        rig.write(1);
        rig.kill(2);
        rig.kill(3);
        rig.cluster.lose_disk(BrokerId(2));
        rig.write(3);
        rig.delete_records(25);
        rig.start(2);
        rig.start(3);
        rig.assert_recovers();
        for leader in [1, 2] {
            rig.stop(leader);
            rig.assert_nothing_lost();
            assert_eq!(rig.log_start(leader + 1), 25);
        }
    });
}

#[test]
fn the_log_start_may_pass_what_a_followers_disk_has_taken() {
    for_each_seed(4, |seed| {
        let configs = [("min.insync.replicas", "2")];
        let mut rig = Rig::with_configs(seed, &configs);
        rig.write(1);
        rig.kill(3);
        rig.write(1);
        rig.cluster.boot(BrokerId(3));
        // Its disk hangs once it has begun to copy, before it is in the ISR again.
        let end = |rig: &Rig| stored::replica(&rig.cluster, BrokerId(3), &rig.place);
        while end(&rig).is_none_or(|replica| replica.log_end().0 < 20) {
            rig.cluster.pass(1);
        }
        rig.cluster.simulation.hang_disk(&host(BrokerId(3)), true);
        rig.write(4);
        rig.delete_records(50);
        rig.cluster.pass(1_000);
        rig.cluster.simulation.hang_disk(&host(BrokerId(3)), false);
        rig.assert_recovers();
    });
}

#[test]
fn deleted_records_do_not_reappear_when_a_new_leader_hands_over() {
    for_each_seed(6, |seed| {
        let mut rig = Rig::new(seed, "1");
        rig.write(5);
        rig.stop(3);
        // Broker 1 alone gets one more batch.
        rig.set_cut(1, &[2], true);
        rig.write_unacknowledged();
        rig.kill(1);
        let leads = |rig: &Rig, broker| rig.record().leader == Some(BrokerId(broker));
        // The batch is still on its way, and broker 2 would take it until it knows of its election.
        rig.wait_until("broker 2 leads", |rig| {
            stored::replica(&rig.cluster, BrokerId(2), &rig.place).is_some_and(|it| it.leads())
        });
        rig.set_cut(1, &[2], false);
        let before = [25, 40][seed as usize % 2];
        rig.delete_records(before);
        // Only a leader that has restarted doubts its log.
        rig.stop(2);
        rig.start(2);
        rig.start(1);
        rig.wait_until("broker 2 has handed over", |rig| leads(rig, 1));
        rig.start(3);
        rig.assert_recovers();
        assert_eq!([1, 2, 3].map(|broker| rig.log_start(broker)), [before; 3]);
    });
}

/// Broker 1 acknowledges a deletion alone. Broker 2 has only been cut off, so it may lead.
fn trim_while_broker_2_is_cut_off(seed: u64, before: i64) -> Rig {
    let mut rig = Rig::new(seed, "2");
    rig.write(5);
    rig.stop(3);
    rig.set_cut(1, &[2], true);
    rig.write_unacknowledged();
    rig.wait_for_isr(&[1]);
    rig.delete_records(before);
    assert_eq!(rig.log_start(2), 0);
    rig
}

fn wait_until_serving(rig: &Rig, broker: i32) {
    rig.wait_until("the new leader serves", |rig| {
        stored::replica(&rig.cluster, BrokerId(broker), &rig.place).is_some_and(|it| it.leads())
    });
}

#[test]
fn an_eligible_replica_deletes_what_it_has_missed_before_it_serves() {
    for_each_seed(4, |seed| {
        let before = [25, 50][seed as usize / 2 % 2];
        let mut rig = trim_while_broker_2_is_cut_off(seed, before);
        rig.kill(1);
        wait_until_serving(&rig, 2);
        assert_eq!(rig.log_start(2), before);
        rig.set_cut(1, &[2], false);
        [3, 1].into_iter().for_each(|broker| rig.start(broker));
        rig.write(1);
        rig.assert_recovers();
        assert_eq!([1, 2, 3].map(|broker| rig.log_start(broker)), [before; 3]);
    });
}

#[test]
fn a_replica_that_missed_a_deletion_applies_it_before_it_becomes_the_only_one() {
    for_each_seed(2, |seed| {
        let mut rig = trim_while_broker_2_is_cut_off(seed, 25);
        let shrink = MetaCommand::ReassignPartitions(vec![Reassignment {
            topic: rig.place.id,
            partition: 0,
            replicas: Some(vec![BrokerId(2)]),
        }]);
        rig.cluster.control.borrow_mut().propose(&shrink);
        rig.kill(1);
        wait_until_serving(&rig, 2);
        assert_eq!(rig.log_start(2), 25);
        rig.wait_until("one replica is left", |rig| {
            rig.record().replicas == [BrokerId(2)]
        });
        rig.assert_nothing_lost();
    });
}

#[test]
fn a_deletion_survives_the_clean_stop_of_a_leader_that_only_followed_it() {
    for_each_seed(2, |seed| {
        let mut rig = Rig::new(seed, "2");
        rig.write(5);
        rig.stop(3);
        rig.delete_records(25);
        rig.stop(1);
        wait_until_serving(&rig, 2);
        rig.stop(2);
        rig.start(3);
        wait_until_serving(&rig, 3);
        assert_eq!(rig.log_start(3), 25);
        rig.assert_nothing_lost();
    });
}
