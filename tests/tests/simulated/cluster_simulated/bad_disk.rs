//! A leader's disk is full or hangs while two healthy replicas are in sync.

use control_api::ids::BrokerId;
use millrace_tests::cluster::broker::{JournalOptions, OLD_BUFFERS};
use millrace_tests::cluster::full_disk::{self, Fault};
use millrace_tests::cluster::{Cluster, host};
use millrace_tests::sim::{SimOptions, Simulation};
use millrace_tests::sweep::for_each_seed;

use super::rig::Rig;

fn leadership_moves(set_blocked: impl Fn(&Simulation, &str, bool)) {
    for_each_seed(4, |seed| {
        let mut rig = Rig::new(seed, "2");
        rig.write(5);
        let leader = BrokerId(1);
        set_blocked(&rig.cluster.simulation, &host(leader), true);
        // The next batch needs a new segment.
        let ms = rig.time(|rig| rig.write(1));
        assert!(ms < 10_000, "no record was acknowledged for {ms} ms");
        assert!(!rig.record().in_sync.contains(&leader));
        rig.write(5);
        set_blocked(&rig.cluster.simulation, &host(leader), false);
        rig.assert_recovers();
    });
}

#[test]
fn a_leader_whose_disk_is_full_hands_over_and_rejoins_once_there_is_room() {
    leadership_moves(|simulation, host, is_full| {
        simulation.set_disk_bytes(host, if is_full { 0 } else { u64::MAX });
    });
}

#[test]
fn a_leader_whose_disk_hangs_hands_over_and_rejoins_once_it_responds() {
    leadership_moves(Simulation::hang_disk);
}

#[test]
fn disks_that_hang_one_after_the_other_leave_enough_replicas_in_the_isr() {
    for_each_seed(2, |seed| {
        let mut rig = Rig::new(seed, "2");
        rig.write(5);
        for broker in [1, 2].map(BrokerId) {
            rig.cluster.simulation.hang_disk(&host(broker), true);
            rig.write_unacknowledged();
            rig.cluster.pass(9_000);
        }
        assert_eq!(rig.record().in_sync, [2, 3].map(BrokerId));
        assert_eq!(rig.record().leader, Some(BrokerId(3)));
        rig.cluster.simulation.hang_disk(&host(BrokerId(1)), false);
        rig.write(5);
        assert_eq!(rig.record().in_sync, [1, 3].map(BrokerId));
        rig.cluster.simulation.hang_disk(&host(BrokerId(2)), false);
        rig.assert_recovers();
    });
}

fn all_partitions_fail_over(fault: Fault) {
    for_each_seed(4, |seed| {
        let options = SimOptions {
            buffers: OLD_BUFFERS + 5,
            keeps_memory: seed % 3 == 1,
            ..SimOptions::seeded(seed)
        };
        let journal = (seed % 4 >= 2).then_some(JournalOptions {
            slots: 2,
            staged_ms_max: 2_000,
        });
        let cluster = Cluster::with_journal(options, 3, 1 + seed as usize % 2, journal);
        cluster.pass(1_000);
        full_disk::check(&cluster, fault);
    });
}

#[test]
fn all_partitions_leave_a_disk_that_another_program_fills() {
    all_partitions_fail_over(Fault::Filled { bytes_left: 0 });
}

#[test]
fn all_partitions_leave_a_disk_that_producers_fill() {
    all_partitions_fail_over(Fault::Filled {
        bytes_left: 3 << 20,
    });
}

#[test]
fn logs_that_wait_for_the_buffers_of_stalled_logs_fail_over() {
    all_partitions_fail_over(Fault::NoReserve);
}

#[test]
fn logs_that_wait_for_the_buffers_of_hung_logs_fail_over() {
    all_partitions_fail_over(Fault::Hung);
}
