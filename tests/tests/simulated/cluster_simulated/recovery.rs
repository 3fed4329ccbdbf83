//! Who leads after the holders of a partition have restarted, by the rule of `docs/internals/recovery.md`.

use control_api::ids::BrokerId;
use control_api::level::Level;
use control_api::recovery::PartitionRecovery;
use controlplane::command::MetaCommand;
use dataplane::log::Offset;
use millrace_tests::cluster::control::ControlPlane;
use millrace_tests::cluster::{Cluster, host, stored};
use millrace_tests::sim::{CrashKind, DiskSnapshot, SimOptions};
use millrace_tests::sweep::for_each_seed;
use wire::{BatchBuilder, ErrorCode};

use super::rig::Rig;

/// Far longer than any timer of the older rules.
const ABSENCE_MS: u64 = 120_000;

fn copy_disk(rig: &Rig, broker: i32) -> DiskSnapshot {
    rig.cluster
        .simulation
        .snapshot_disk(&host(BrokerId(broker)))
}

fn restore_disk(rig: &Rig, broker: i32, copy: &DiskSnapshot) {
    rig.cluster
        .simulation
        .restore_disk(&host(BrokerId(broker)), copy);
}

fn recovery(rig: &Rig) -> PartitionRecovery {
    rig.cluster.control.borrow().meta().recoveries().remove(0)
}

fn log_end(rig: &Rig, broker: i32) -> i64 {
    stored::replica(&rig.cluster, BrokerId(broker), &rig.place)
        .unwrap()
        .log_end()
        .0
}

/// Brokers 1 and 3 are the holders. Broker 1 has lost offsets 50 to 99 unnoticed, and broker 2 never had them. Broker 3 is down.
fn with_short_holder(mut rig: Rig) -> Rig {
    rig.write(5);
    let copy = copy_disk(&rig, 1);
    rig.kill(2);
    rig.write(5);
    rig.kill(3);
    rig.kill(1);
    restore_disk(&rig, 1, &copy);
    rig
}

#[test]
fn a_partition_waits_for_its_intact_holder_however_long_that_takes() {
    let mut rig = with_short_holder(Rig::new(0, "2"));
    rig.start(1);
    rig.start(2);
    rig.cluster.pass(ABSENCE_MS);
    // A clean restart changes nothing.
    rig.stop(1);
    rig.start(1);
    rig.cluster.pass(2_000);
    assert_eq!(rig.record().leader, None);
    assert_eq!(recovery(&rig).awaited, Some(vec![BrokerId(3)]));
    rig.start(3);
    rig.assert_recovers();
    assert_eq!(rig.cluster.control.borrow().meta().loss_count(), 0);
}

#[test]
fn an_unclean_election_ends_the_wait_and_names_the_first_lost_offset() {
    let mut rig = with_short_holder(Rig::new(0, "2"));
    rig.start(1);
    rig.start(2);
    rig.cluster.pass(2_000);
    rig.elect(1, true);
    rig.acknowledged.retain(|(offset, _)| *offset < 50);
    rig.write(1);
    assert_eq!(recovery(&rig).lost_from, Some(50));
    rig.start(3);
    rig.assert_recovers();
}

#[test]
fn an_empty_disk_in_place_of_the_absent_holder_ends_the_wait() {
    let mut rig = Rig::new(0, "2");
    rig.write(5);
    [2, 3, 1].into_iter().for_each(|broker| rig.kill(broker));
    rig.start(1);
    rig.start(2);
    rig.cluster.pass(2_000);
    assert_eq!(rig.record().leader, None);
    rig.cluster.lose_disk(BrokerId(3));
    rig.start(3);
    rig.assert_recovers();
}

#[test]
fn a_longer_log_of_a_superseded_history_does_not_win() {
    for_each_seed(2, |seed| {
        let mut rig = Rig::new(seed, "2");
        rig.write(5);
        rig.set_cut(1, &[2, 3], true);
        (0..30).for_each(|_| rig.write_once(1));
        assert!(log_end(&rig, 1) > 60);
        rig.kill(1);
        rig.set_cut(1, &[2, 3], false);
        rig.write(1);
        rig.kill(3);
        rig.kill(2);
        [1, 2, 3].into_iter().for_each(|broker| rig.start(broker));
        rig.assert_recovers();
    });
}

#[test]
fn a_holder_truncates_superseded_records_before_it_leads() {
    for_each_seed(2, |seed| {
        let mut rig = Rig::new(seed, "2");
        rig.write(5);
        rig.stop(3);
        // Broker 1 alone gets one more batch, and stays a holder.
        rig.set_cut(1, &[2], true);
        rig.write_unacknowledged();
        rig.kill(1);
        rig.wait_until("broker 2 leads", |rig| {
            rig.record().leader == Some(BrokerId(2))
        });
        rig.cluster.pass(1_000);
        rig.kill(2);
        rig.set_cut(1, &[2], false);
        rig.cluster.lose_disk(BrokerId(2));
        [1, 2, 3].into_iter().for_each(|broker| rig.start(broker));
        rig.wait_for_isr(&[1, 2, 3]);
        assert_eq!(
            (rig.record().leader, log_end(&rig, 1)),
            (Some(BrokerId(1)), 50)
        );
        rig.assert_recovers();
    });
}

#[test]
fn emptied_holders_keep_their_offsets_after_an_earlier_unclean_election() {
    for_each_seed(2, |seed| {
        let mut rig = Rig::new(seed, "2");
        rig.write(1);
        [1, 2, 3].into_iter().for_each(|broker| rig.stop(broker));
        rig.start(1);
        rig.elect(1, true);
        [2, 3].into_iter().for_each(|broker| rig.start(broker));
        rig.write(1);
        rig.wait_for_isr(&[1, 2, 3]);
        rig.kill(3);
        rig.write(3);
        rig.delete_records(50);
        [2, 1].into_iter().for_each(|broker| rig.kill(broker));
        [3, 2, 1].into_iter().for_each(|broker| rig.start(broker));
        rig.write(1);
        assert_eq!(rig.acknowledged[0].0, 50);
        rig.assert_recovers();
    });
}

#[test]
fn brokers_stay_fenced_until_an_outdated_level_is_raised() {
    for level in [1, 7, 9, 10] {
        let control = ControlPlane::at(Level(level));
        let cluster = Cluster::with_control(control, SimOptions::seeded(0), 3, 1, None);
        let count_brokers = || {
            let control = cluster.control.borrow();
            (
                control.image().brokers.len(),
                control.image().live_brokers().count(),
            )
        };
        cluster.pass(ABSENCE_MS);
        assert_eq!(count_brokers(), (3, 0));
        let raise = MetaCommand::RaiseFeatureLevel(Level::SERVING_MIN);
        cluster.control.borrow_mut().propose(&raise);
        cluster.pass(2_000);
        assert_eq!(count_brokers(), (3, 3));
    }
}

#[test]
fn raising_the_level_does_not_interrupt_a_leader() {
    let mut rig = Rig::at(Level::SERVING_MIN, 0, &[("min.insync.replicas", "2")]);
    rig.write(2);
    rig.stop(1);
    rig.write(2);
    let before = rig.record();
    (rig.cluster.control.borrow_mut()).propose(&MetaCommand::RaiseFeatureLevel(Level::NEWEST));
    let leader = stored::replica(&rig.cluster, BrokerId(2), &rig.place).unwrap();
    for _ in 0..1_000 {
        rig.cluster.pass(1);
        assert!(leader.leads());
    }
    assert_eq!(rig.record(), before);
    rig.write(1);
    [3, 2].into_iter().for_each(|broker| rig.kill(broker));
    [1, 2, 3].into_iter().for_each(|broker| rig.start(broker));
    rig.assert_recovers();
}

#[test]
fn a_produce_request_waits_for_the_new_leader_to_begin_its_epoch() {
    let mut rig = Rig::new(0, "2");
    rig.write(1);
    rig.cluster.control.borrow_mut().answers_after_ms = 100;
    rig.cluster.processes.borrow()[&BrokerId(1)].shut_down();
    let leader = stored::replica(&rig.cluster, BrokerId(2), &rig.place).unwrap();
    while leader.leader_epoch() == 0 {
        rig.cluster.pass(1);
    }
    assert!(!leader.leads());
    let timestamp = SimOptions::seeded(0).wall_clock_ms;
    let mut batch = BatchBuilder::new(timestamp);
    batch.record(timestamp, None, Some(b"early"), &[]);
    let (batch, mut customer) = (batch.build(), rig.cluster.customer());
    let producing = customer.ask(BrokerId(2), async |client| {
        client.produce_to(&rig.place, &batch).await
    });
    assert_eq!(rig.cluster.run(producing), Some((ErrorCode::None, 10)));
}

#[test]
fn after_a_clean_stop_any_replica_with_all_records_leads() {
    for first in [1, 2, 3] {
        let mut rig = Rig::new(first as u64, "2");
        rig.write(5);
        for _ in 0..2 {
            [1, 2, 3].into_iter().for_each(|broker| rig.stop(broker));
            rig.start(first);
            rig.wait_for_isr(&[first]);
            rig.assert_nothing_lost();
            rig.start(1 + first % 3);
            rig.write(1);
            rig.start(1 + (first + 1) % 3);
            rig.assert_recovers();
        }
        assert_eq!(rig.cluster.control.borrow().meta().elections().unclean, 0);
    }
}

#[test]
fn after_a_clean_stop_a_replica_leads_once_it_has_flushed_all_records() {
    let mut rig = Rig::new(0, "2");
    rig.write(5);
    let slow_host = host(BrokerId(2));
    rig.cluster.simulation.hang_disk(&slow_host, true);
    rig.write(1);
    [3, 1].into_iter().for_each(|broker| rig.stop(broker));
    rig.cluster.pass(2_000);
    assert_eq!((rig.record().leader, log_end(&rig, 2)), (None, 60));
    rig.cluster.simulation.hang_disk(&slow_host, false);
    rig.wait_for_isr(&[2]);
    rig.assert_nothing_lost();
}

#[test]
fn after_a_clean_stop_neither_an_old_disk_nor_a_short_log_leads() {
    let mut rig = Rig::new(0, "2");
    rig.write(5);
    let copy = copy_disk(&rig, 1);
    rig.stop(2);
    rig.write(5);
    [3, 1].into_iter().for_each(|broker| rig.stop(broker));
    restore_disk(&rig, 1, &copy);
    [1, 2].into_iter().for_each(|broker| rig.start(broker));
    rig.cluster.pass(10_000);
    assert_eq!(rig.record().leader, None);
    rig.start(3);
    rig.assert_recovers();
}

#[test]
fn after_a_clean_stop_a_replica_may_have_missed_retention_but_not_delete_records() {
    for is_requested in [false, true] {
        let mut rig = Rig::new(0, "2");
        rig.write(5);
        [2, 3].into_iter().for_each(|broker| rig.stop(broker));
        if is_requested {
            rig.delete_records(2);
        } else {
            let leader = stored::replica(&rig.cluster, BrokerId(1), &rig.place).unwrap();
            rig.cluster
                .run(leader.deletion().delete_before(Offset(2)))
                .unwrap();
        }
        assert_eq!(rig.log_start(1), 2);
        rig.stop(1);
        rig.start(2);
        rig.cluster.pass(5_000);
        assert_eq!(rig.record().leader, (!is_requested).then_some(BrokerId(2)));
    }
}

#[test]
fn after_a_power_loss_of_all_hosts_any_two_serve() {
    for returning in [[1, 2], [1, 3], [2, 3]] {
        let mut rig = Rig::new(0, "2");
        rig.write(5);
        for id in rig.cluster.brokers() {
            rig.cluster.crash(id, CrashKind::PowerLost);
        }
        rig.cluster.pass(2_000);
        returning.into_iter().for_each(|broker| rig.start(broker));
        rig.write(1);
        rig.assert_nothing_lost();
    }
}
