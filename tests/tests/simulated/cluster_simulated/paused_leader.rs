//! What a leader acknowledges after a pause that outlasts its lease, while no controller answers it.

use control_api::ids::BrokerId;
use millrace_tests::cluster::control::Way;
use millrace_tests::sweep::for_each_seed;
use wire::ErrorCode;

use super::rig::Rig;
use super::{batch, begin_producing};

const LEADER: BrokerId = BrokerId(1);

fn pause_during_an_outage(rig: &Rig, ms: u64) {
    rig.cluster.control.borrow_mut().set_available(false);
    rig.cluster.pass(1_000);
    let process = rig.cluster.running(LEADER).unwrap();
    process.stop();
    rig.cluster.pass(ms);
    process.go_on();
}

fn acknowledges(rig: &Rig, acks: i16) -> bool {
    let mut customer = rig.cluster.customer();
    let asked = customer.ask(LEADER, async |client| {
        client.acks = acks;
        client.produce_to(&rig.place, &batch()).await
    });
    matches!(rig.cluster.run(asked), Some((ErrorCode::None, _)))
}

#[test]
fn a_paused_leader_acknowledges_exactly_what_its_whole_isr_stores() {
    for_each_seed(4, |seed| {
        let mut rig = Rig::new(seed, "2");
        rig.write(1);
        pause_during_an_outage(&rig, if seed % 4 < 2 { 700 } else { 40_000 });
        rig.write(3);
        assert!(acknowledges(&rig, 1));
        rig.set_cut(1, &[3], true);
        assert!(!acknowledges(&rig, 1) && !acknowledges(&rig, -1));
        rig.cluster.control.borrow_mut().set_available(true);
        rig.kill(1);
        rig.assert_nothing_lost();
    });
}

#[test]
fn a_paused_leader_without_an_in_sync_follower_waits_for_the_controllers() {
    let mut rig = Rig::new(1, "1");
    rig.write(1);
    rig.kill(2);
    rig.kill(3);
    rig.write(1);
    pause_during_an_outage(&rig, 700);
    assert!(!acknowledges(&rig, 1) && !acknowledges(&rig, -1));
    rig.cluster.control.borrow_mut().set_available(true);
    rig.write(1);
}

/// Broker 3 has not heard of the election either, so the old leader still reaches `min.insync.replicas` replicas.
#[test]
fn a_leader_that_was_deposed_during_its_pause_acknowledges_nothing() {
    for_each_seed(4, |seed| {
        let mut rig = Rig::new(seed, "1");
        rig.write(1);
        let process = rig.cluster.running(LEADER).unwrap().clone();
        process.stop();
        let queued = begin_producing(&rig.cluster, &rig.place, LEADER);
        for id in [LEADER, BrokerId(3)] {
            let ways = [Way::FromBroker, Way::ToBroker].map(|way| (id, way));
            rig.cluster.control.borrow_mut().cuts.extend(ways);
        }
        rig.wait_for_isr(&[2]);
        rig.write(2);
        process.go_on();
        assert!(!acknowledges(&rig, 1) && !acknowledges(&rig, -1));
        rig.cluster.control.borrow_mut().cuts.clear();
        rig.assert_recovers();
        assert!(!matches!(queued.get(), Some((ErrorCode::None, _))));
    });
}
