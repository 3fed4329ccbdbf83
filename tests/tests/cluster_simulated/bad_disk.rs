//! A leader's disk is full or hangs while two healthy replicas are in sync.

use control_api::ids::BrokerId;
use millrace_tests::cluster::host;
use millrace_tests::sim::Simulation;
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
