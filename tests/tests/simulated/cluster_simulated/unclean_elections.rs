//! Which log an unclean election chooses, and what becomes of the others.

use control_api::ids::BrokerId;
use millrace_tests::cluster::host;

use super::rig::Rig;

#[test]
fn logs_are_compared_while_a_dead_broker_is_still_in_the_isr() {
    let mut rig = Rig::new(1, "1");
    rig.write(1);
    rig.stop(2);
    rig.write(2);
    rig.stop(3);
    rig.stop(1);
    rig.start(2);
    rig.start(3);
    rig.cluster.pass(2_000);
    rig.elect(3, true);
    rig.assert_nothing_lost();
}

#[test]
fn a_replica_that_crashes_just_after_its_truncation_still_leads() {
    for seed in 0..4 {
        let mut rig = Rig::new(seed, "1");
        rig.stop(3);
        rig.stop(2);
        rig.write(3);
        rig.stop(1);
        rig.start(2);
        rig.elect(2, true);
        rig.acknowledged.clear();
        rig.write(1);
        rig.start(1);
        rig.wait_for_isr(&[1, 2]);
        rig.stop(2);
        rig.kill(1);
        rig.start(1);
        rig.assert_nothing_lost();
    }
}

#[test]
fn a_log_without_its_first_segment_does_not_win_against_an_intact_one() {
    let mut rig = Rig::new(0, "1");
    rig.write(12);
    rig.stop(2);
    rig.write_once(1);
    rig.stop(1);
    rig.stop(3);
    let first = &rig.segments(1)[0];
    assert!(
        rig.cluster
            .simulation
            .remove_path(&host(BrokerId(1)), first)
    );
    rig.start(1);
    rig.start(2);
    rig.cluster.pass(2_000);
    rig.elect(2, true);
    rig.start(3);
    rig.assert_recovers();
}
