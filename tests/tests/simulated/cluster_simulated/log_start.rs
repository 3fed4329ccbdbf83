//! Replicas follow a log whose start moves.

use control_api::ids::BrokerId;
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
        rig.acknowledged = kept;
        rig.start(1);
        rig.start(2);
        rig.write(5);
        rig.assert_recovers();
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
        let mut rig = Rig::legacy(seed, "2");
        rig.write(5);
        rig.stop(3);
        // Broker 1 alone gets one more batch, and stays eligible.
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
        if seed % 3 == 0 {
            rig.stop(2);
            rig.start(2);
        }
        rig.start(1);
        rig.wait_until("broker 2 has handed over", |rig| leads(rig, 1));
        rig.start(3);
        rig.assert_recovers();
        assert_eq!([1, 2, 3].map(|broker| rig.log_start(broker)), [before; 3]);
    });
}
