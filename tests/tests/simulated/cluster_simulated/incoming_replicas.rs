//! A replica that a reassignment adds makes its partition no less available.

use control_api::ids::BrokerId;
use control_api::partitions::Reassignment;
use controlplane::command::MetaCommand;
use millrace_tests::sim::CrashKind;
use millrace_tests::sweep::for_each_seed;

use super::rig::Rig;

fn reassign(rig: &Rig, target: Option<&[i32]>) {
    let command = MetaCommand::ReassignPartitions(vec![Reassignment {
        topic: rig.place.id,
        partition: 0,
        replicas: target.map(|ids| ids.iter().copied().map(BrokerId).collect()),
    }]);
    rig.cluster.control.borrow_mut().propose(&command);
}

/// Starts a move that cannot end, because broker 3 is dead.
fn moving(mut rig: Rig, from: &[i32], to: &[i32]) -> Rig {
    reassign(&rig, Some(from));
    rig.wait_for_isr(from);
    rig.write(2);
    rig.kill(3);
    reassign(&rig, Some(to));
    rig.cluster.pass(500);
    rig
}

fn assert_available(rig: &mut Rig) {
    rig.write(2);
    rig.assert_nothing_lost();
}

fn assert_survives_restart(rig: &mut Rig, brokers: &[i32]) {
    assert_available(rig);
    brokers.iter().for_each(|id| rig.kill(*id));
    brokers.iter().for_each(|id| rig.start(*id));
    assert_available(rig);
}

#[test]
fn a_dead_destination_stops_neither_writes_nor_elections() {
    for_each_seed(2, |seed| {
        for (min_isr, from, to) in [("2", &[1][..], &[3][..]), ("3", &[1, 2], &[1, 2, 3])] {
            let mut rig = moving(Rig::new(seed, min_isr), from, to);
            assert_survives_restart(&mut rig, from);
            rig.start(3);
            rig.wait_for_isr(to);
            assert_available(&mut rig);
        }
    });
}

#[test]
fn a_destination_that_left_the_isr_is_neither_needed_nor_elected() {
    for_each_seed(2, |seed| {
        let mut rig = moving(Rig::new(seed, "2"), &[1], &[1, 2, 3]);
        rig.wait_for_isr(&[1, 2]);
        rig.kill(2);
        assert_survives_restart(&mut rig, &[1]);
        rig.kill(1);
        rig.start(2);
        rig.cluster.pass(2_000);
        assert_eq!(rig.record().leader, None);
        rig.start(1);
        assert_available(&mut rig);
    });
}

#[test]
fn a_destination_that_dies_as_the_leader_is_not_awaited() {
    for_each_seed(2, |seed| {
        let mut rig = moving(Rig::new(seed, "2"), &[1], &[2, 3]);
        rig.wait_for_isr(&[1, 2]);
        rig.kill(1);
        rig.wait_for_isr(&[2]);
        rig.cluster.pass(500);
        rig.kill(2);
        rig.start(1);
        assert_available(&mut rig);
    });
}

#[test]
fn a_destination_that_has_committed_alone_is_awaited_even_after_a_power_loss() {
    for_each_seed(2, |seed| {
        let mut rig = moving(
            Rig::with_configs(
                seed,
                &[("write.caching", "true"), ("min.insync.replicas", "1")],
            ),
            &[1],
            &[2, 3],
        );
        rig.wait_for_isr(&[1, 2]);
        rig.kill(1);
        rig.write(2);
        // The cached records are flushed meanwhile.
        rig.cluster.pass(5_000);
        rig.cluster.crash(BrokerId(2), CrashKind::PowerLost);
        rig.start(1);
        rig.cluster.pass(5_000);
        assert_eq!(rig.record().leader, None);
        rig.start(2);
        assert_available(&mut rig);
    });
}

#[test]
fn the_destination_of_a_replaced_move_does_not_become_an_original_replica() {
    for_each_seed(2, |seed| {
        let mut rig = moving(Rig::new(seed, "2"), &[1], &[3]);
        rig.kill(2);
        reassign(&rig, Some(&[2]));
        assert_survives_restart(&mut rig, &[1]);
        rig.kill(1);
        reassign(&rig, None);
        rig.start(1);
        assert_available(&mut rig);
        assert_eq!(rig.record().replicas, [BrokerId(1)]);
    });
}
