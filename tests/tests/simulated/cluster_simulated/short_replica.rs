//! The last replica in the ISR returns without some of its records. The other two are intact, so nothing may be lost.

use control_api::ids::BrokerId;
use millrace_tests::cluster::{host, stored};
use millrace_tests::sim::CrashKind;
use millrace_tests::sweep::for_each_seed;

use super::rig::Rig;

const LEADER: BrokerId = BrokerId(1);

/// Runs a test with `min.insync.replicas` 1 and 2. It gets a partition with ten batches and ends with all brokers stopped.
fn survives(damage: impl Fn(&mut Rig)) {
    for_each_seed(6, |seed| {
        for in_sync_min in ["1", "2"] {
            let mut rig = Rig::new(seed, in_sync_min);
            rig.write(10);
            damage(&mut rig);
            // The damaged broker is alone for a while, or the last to return.
            let order = if seed % 4 < 2 { [1, 2, 3] } else { [3, 2, 1] };
            for broker in order {
                rig.start(broker);
                rig.cluster.pass(1_000);
            }
            rig.assert_recovers();
            rig.write(1);
            rig.assert_recovers();
        }
    });
}

fn write_and_stop_followers(rig: &mut Rig) {
    rig.write(15);
    rig.stop(3);
    rig.stop(2);
    assert_eq!(rig.record().in_sync, [LEADER]);
}

#[test]
fn a_disk_restored_from_a_copy_of_the_stopped_broker_loses_nothing() {
    survives(|rig| {
        rig.stop(1);
        let copy = rig.cluster.simulation.snapshot_disk(&host(LEADER));
        rig.start(1);
        rig.elect(1, false);
        write_and_stop_followers(rig);
        rig.stop(1);
        rig.cluster.simulation.restore_disk(&host(LEADER), &copy);
    });
}

#[test]
fn a_disk_restored_from_a_copy_of_the_running_broker_loses_nothing() {
    survives(|rig| {
        let copy = rig.cluster.simulation.snapshot_disk(&host(LEADER));
        write_and_stop_followers(rig);
        rig.stop(1);
        rig.cluster.simulation.restore_disk(&host(LEADER), &copy);
    });
}

#[test]
fn a_removed_partition_directory_loses_nothing() {
    survives(|rig| {
        write_and_stop_followers(rig);
        rig.stop(1);
        let directory = stored::directory(&rig.place);
        assert!(rig.cluster.simulation.remove_path(&host(LEADER), directory));
    });
}

#[test]
fn a_partition_directory_removed_before_a_watermark_was_stored_loses_nothing() {
    survives(|rig| {
        write_and_stop_followers(rig);
        // The metadata is stored within this time, and no watermark yet.
        rig.cluster.pass(600);
        rig.kill(1);
        let directory = stored::directory(&rig.place);
        assert!(rig.cluster.simulation.remove_path(&host(LEADER), directory));
        rig.start(1);
        assert_eq!(rig.record().leader, None);
        rig.stop(1);
    });
}

#[test]
fn a_removed_segment_loses_nothing() {
    for which in [0, 1, 4] {
        survives(|rig| {
            write_and_stop_followers(rig);
            rig.stop(1);
            let segment = &rig.segments(1)[which];
            assert!(rig.cluster.simulation.remove_path(&host(LEADER), segment));
        });
    }
}

#[test]
fn a_longer_log_that_lacks_its_first_segment_does_not_take_over() {
    for_each_seed(8, |seed| {
        let mut rig = Rig::new(seed, "2");
        rig.write(15);
        rig.stop(3);
        rig.cluster.crash(BrokerId(2), CrashKind::PowerLost);
        rig.write_unacknowledged();
        rig.kill(2);
        rig.stop(1);
        assert!(rig.stored(1).covers(150..151) && !rig.stored(2).covers(150..151));
        let segment = &rig.segments(1)[0];
        assert!(rig.cluster.simulation.remove_path(&host(LEADER), segment));
        [1, 2].into_iter().for_each(|broker| rig.start(broker));
        rig.start(3);
        rig.assert_recovers();
    });
}

#[test]
fn a_short_leader_hands_over_to_another_follower_if_the_first_one_dies() {
    // Without shared memory, a copy this recent is not noticed at the start.
    let mut rig = Rig::new(0, "1");
    rig.write(10);
    let copy = rig.cluster.simulation.snapshot_disk(&host(LEADER));
    write_and_stop_followers(&mut rig);
    rig.kill(1);
    rig.cluster.simulation.restore_disk(&host(LEADER), &copy);
    rig.start(1);
    assert_eq!(rig.record().leader, Some(LEADER));
    rig.cluster.boot(BrokerId(2));
    let leader = stored::replica(&rig.cluster, LEADER, &rig.place).unwrap();
    let is_chosen = (0..20_000).any(|_| {
        rig.cluster.pass(1);
        leader.verification().successor().is_some()
    });
    assert!(is_chosen);
    rig.kill(2);
    rig.cluster.pass(2_000);
    assert_eq!(rig.record().leader, Some(LEADER));
    rig.start(3);
    rig.wait_for_isr(&[1, 3]);
    rig.start(2);
    rig.assert_recovers();
}

#[test]
fn a_bit_that_flips_after_a_kill_loses_nothing() {
    for offset in [10, 240] {
        survives(|rig| {
            write_and_stop_followers(rig);
            rig.kill(1);
            rig.flip_bit(1, offset, 100);
        });
    }
}

#[test]
fn a_complete_disk_that_returns_after_one_start_without_it_leads_again() {
    for_each_seed(4, |seed| {
        let mut rig = Rig::new(seed, "1");
        rig.write(5);
        rig.stop(3);
        rig.stop(2);
        rig.write(5);
        rig.stop(1);
        let disk = rig.cluster.simulation.snapshot_disk(&host(LEADER));
        rig.cluster.simulation.exchange_disk(&host(LEADER));
        [1, 2, 3].into_iter().for_each(|broker| rig.start(broker));
        rig.cluster.pass(15_000);
        assert_eq!(rig.record().leader, None);
        rig.stop(1);
        rig.cluster.simulation.restore_disk(&host(LEADER), &disk);
        rig.start(1);
        rig.assert_recovers();
    });
}
