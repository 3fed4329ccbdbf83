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
            let mut rig = if seed % 8 < 4 {
                Rig::new(seed, in_sync_min)
            } else {
                Rig::legacy(seed, in_sync_min)
            };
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
        let is_legacy = seed % 8 >= 4;
        let mut rig = if is_legacy {
            Rig::legacy(seed, "2")
        } else {
            Rig::new(seed, "2")
        };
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
        // The recovery rule waits for all replicas, since one holder is known to be damaged.
        if is_legacy {
            rig.wait_for_isr(&[1, 2]);
        }
        rig.start(3);
        rig.assert_recovers();
    });
}

#[test]
fn a_short_leader_hands_over_to_another_follower_if_the_first_one_dies() {
    // Without shared memory, a copy this recent is not noticed at the start.
    let mut rig = Rig::legacy(0, "2");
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
fn a_stale_replica_that_took_over_from_a_short_leader_yields_to_a_complete_one() {
    // Without shared memory, a copy this recent is not noticed at the start.
    let mut rig = Rig::legacy(0, "2");
    let copy = rig.cluster.simulation.snapshot_disk(&host(BrokerId(2)));
    rig.write(5);
    // Broker 1 alone gets one more batch. Brokers 2 and 3 then commit others at its offset.
    rig.set_cut(1, &[2, 3], true);
    rig.write_unacknowledged();
    rig.kill(1);
    rig.set_cut(1, &[2, 3], false);
    rig.write(5);
    rig.kill(3);
    rig.kill(2);
    rig.cluster
        .simulation
        .restore_disk(&host(BrokerId(2)), &copy);
    rig.start(2);
    rig.start(1);
    rig.wait_until("broker 1 leads", |rig| rig.record().leader == Some(LEADER));
    rig.kill(2);
    rig.start(3);
    rig.wait_for_isr(&[1, 3]);
    rig.start(2);
    rig.assert_recovers();
}

#[test]
fn a_short_leader_commits_nothing_with_a_stale_follower_before_the_complete_one_returns() {
    short_leader_waits(|_| {});
}

#[test]
fn a_short_leader_waits_for_a_complete_follower_that_has_answered_and_died() {
    short_leader_waits(|rig| {
        rig.start(3);
        rig.cluster.pass(500);
        rig.kill(3);
    });
}

#[test]
fn a_short_leader_still_waits_after_a_clean_restart() {
    short_leader_waits(|rig| {
        rig.stop(1);
        rig.start(1);
    });
}

/// A record of the short leader's own epoch would make its log look newer than the complete one.
#[test]
fn a_short_leader_takes_no_records_that_could_displace_committed_ones() {
    short_leader_waits(|rig| {
        // The first request finds the connection of the killed process.
        (0..2).for_each(|_| rig.write_once(1));
        rig.stop(1);
        rig.start(1);
    });
}

#[test]
fn a_short_leader_waits_for_a_complete_follower_that_dies_during_each_hand_over() {
    short_leader_waits(|rig| {
        rig.start(2);
        let leader = stored::replica(&rig.cluster, LEADER, &rig.place).unwrap();
        for _ in 0..3 {
            rig.cluster.boot(BrokerId(3));
            while leader.verification().successor().is_none() {
                assert_eq!(rig.record().in_sync, [LEADER]);
                rig.cluster.pass(1);
            }
            rig.kill(3);
            while leader.verification().successor().is_some() {
                rig.cluster.pass(1);
            }
        }
        rig.kill(2);
    });
}

/// `meanwhile` runs while the short leader is alone.
fn short_leader_waits(meanwhile: impl Fn(&mut Rig)) {
    // Without shared memory, a copy this recent is not noticed at the start.
    let mut rig = Rig::legacy(0, "2");
    rig.write(5);
    let copy = rig.cluster.simulation.snapshot_disk(&host(LEADER));
    rig.kill(2);
    rig.write(5);
    rig.kill(3);
    rig.kill(1);
    rig.cluster.simulation.restore_disk(&host(LEADER), &copy);
    rig.start(1);
    let elapsed_ms = rig.time(|rig| {
        meanwhile(rig);
        rig.start(2);
    });
    // The leader waits 10 s at most, and broker 3 needs some of that to start.
    let left_ms = 8_500_u64.saturating_sub(elapsed_ms);
    assert!(left_ms >= 1_000, "the steps took {elapsed_ms} ms");
    rig.cluster.pass(left_ms.min(4_000));
    assert_eq!(rig.record().in_sync, [LEADER]);
    rig.start(3);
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
