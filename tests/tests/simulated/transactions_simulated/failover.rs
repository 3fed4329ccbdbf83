//! Transactions while leaders, coordinators and controllers fail: the faults that Jepsen found in Redpanda and Bufstream.

use control_api::ids::BrokerId;
use dataplane::io::Io;
use dataplane::task::select::until;
use millrace_tests::cluster::control::Way;
use millrace_tests::cluster::transactional::calls::{Body, Protocol, is_retriable};
use millrace_tests::cluster::transactional::workload;
use wire::ErrorCode;

use crate::transactions_simulated::rig::{
    LONG_TIMEOUT_MS, SHORT_TIMEOUT_MS, in_both_protocols, with_rig,
};

/// Duplicates and inconsistent offsets in Redpanda, and offset 0 for an acknowledged write in Bufstream.
#[test]
fn a_batch_sent_again_to_a_new_leader_keeps_its_offset() {
    in_both_protocols(&[], |rig, protocol| {
        let mut instance = rig.instance(protocol, LONG_TIMEOUT_MS);
        let first = rig.commit_one(&mut instance);
        let second = rig.open(&mut instance);
        let batch = [rig.run(instance.withhold_batch(&rig.place)).unwrap()];
        let offset = rig.replica(rig.leader()).log_end().0;
        assert_eq!(rig.deliver(rig.leader(), &batch[0]), ErrorCode::None);
        let end = rig.replica(rig.leader()).log_end();

        rig.kill(BrokerId(1));
        assert_eq!(rig.deliver(rig.leader(), &batch[0]), ErrorCode::None);
        let mut customer = rig.cluster.customer();
        let replies = customer.ask(rig.leader(), async |client| client.pipeline(&batch).await);
        assert_eq!(rig.run(replies).unwrap()[0].offset, offset);
        assert_eq!(rig.replica(rig.leader()).log_end(), end);
        rig.run(instance.commit()).unwrap();
        rig.start(BrokerId(1));
        rig.assert_committed(&[first, second]);
    });
}

/// Aborted reads and circular information flow in Redpanda, and a stale last stable offset in Bufstream.
#[test]
fn a_new_leader_hides_an_open_transaction_until_it_ends() {
    in_both_protocols(&[], |rig, protocol| {
        let mut instance = rig.instance(protocol, LONG_TIMEOUT_MS);
        let first = rig.commit_one(&mut instance);
        rig.assert_committed(&[first]);
        let stable = rig.last_stable_offset();
        rig.open(&mut instance);
        rig.kill(BrokerId(1));
        assert_eq!(rig.last_stable_offset(), stable);
        rig.write(&mut instance);
        rig.restart_all(|_| {});
        assert_eq!(rig.last_stable_offset(), stable);

        rig.run(instance.abort()).unwrap();
        let third = rig.commit_one(&mut instance);
        rig.assert_committed(&[first, third]);
        rig.restart_all(|_| {});
        rig.assert_committed(&[first, third]);
        assert_eq!(
            rig.last_stable_offset(),
            rig.replica(rig.leader()).log_end().0
        );
    });
}

/// A definite error for a commit that took place, in Redpanda.
#[test]
fn a_commit_whose_outcome_is_unknown_gets_no_definite_error() {
    in_both_protocols(&[], |rig, protocol| {
        let mut instance = rig.instance(protocol, LONG_TIMEOUT_MS);
        let transaction = rig.open(&mut instance);
        let (coordinator, commit) = (rig.coordinator(), instance.call(Body::End { commit: true }));
        let cut = (coordinator, Way::ToBroker);
        rig.cluster.control.borrow_mut().cuts.insert(cut);
        rig.work.transactions.allow_commit(transaction);
        for _ in 0..3 {
            let error = rig.run(workload::deliver(&instance.customer, coordinator, &commit));
            assert!(error.is_none_or(is_retriable), "{error:?}");
        }
        assert!(rig.record().open.is_none(), "the controllers have decided");

        rig.kill(coordinator);
        rig.cluster.control.borrow_mut().cuts.clear();
        rig.run(instance.commit()).unwrap();
        rig.start(coordinator);
        rig.assert_committed(&[transaction]);
    });
}

/// Lost committed writes in Redpanda and Bufstream.
#[test]
fn a_commit_survives_the_loss_of_power_before_its_markers() {
    in_both_protocols(&[], |rig, protocol| {
        let offline = rig.create_unreplicated(3);
        let mut instance = rig.instance(protocol, LONG_TIMEOUT_MS);
        let transaction = rig.open(&mut instance);
        rig.run(instance.produce(&[offline], 1)).unwrap();
        rig.kill(BrokerId(3));
        rig.run(instance.commit()).unwrap();
        rig.restart_all(|rig| assert_eq!(rig.record().unfinished.len(), 1));
        // The final check reads the other partition.
        rig.assert_committed(&[transaction]);
    });
}

/// Transactions that never end in Redpanda, and stuck consumers and producers in Bufstream.
#[test]
fn an_abandoned_transaction_times_out_under_a_new_coordinator() {
    in_both_protocols(&[], |rig, protocol| {
        let mut abandoned = rig.instance(protocol, SHORT_TIMEOUT_MS);
        rig.open(&mut abandoned);
        let coordinator = rig.coordinator();
        rig.kill(coordinator);
        rig.wait_until("the transaction ends", |rig| rig.record().open.is_none());
        rig.start(coordinator);
        rig.assert_committed(&[]);

        let mut successor = abandoned.successor(protocol);
        rig.run(successor.init()).unwrap();
        let committed = rig.commit_one(&mut successor);
        rig.assert_committed(&[committed]);
    });
}

#[test]
fn a_leader_aborts_a_transaction_that_no_coordinator_knows() {
    in_both_protocols(&[], |rig, protocol| {
        let mut instance = rig.instance(protocol, LONG_TIMEOUT_MS);
        let committed = rig.commit_one(&mut instance);
        rig.open(&mut instance);
        // The leader asks about it meanwhile, and leaves it open.
        rig.cluster.pass(30_000);
        assert!(rig.last_stable_offset() < rig.replica(rig.leader()).log_end().0);

        rig.restart_all(|rig| rig.cluster.control.borrow_mut().offsets.retire_producers());
        rig.assert_committed(&[committed]);
    });
}

#[test]
fn a_batch_is_appended_before_the_previous_commit_marker_is_visible() {
    with_rig(&[], |rig| {
        let mut instance = rig.instance(Protocol::V2, LONG_TIMEOUT_MS);
        rig.cluster.tolerate_slow_replicas();
        let first = rig.open(&mut instance);
        // A stopped follower keeps the marker from becoming visible.
        let coordinator = rig.coordinator();
        let follower = [2, 3]
            .map(BrokerId)
            .into_iter()
            .find(|it| *it != coordinator);
        let follower = rig.cluster.running(follower.unwrap()).unwrap().clone();
        follower.stop();
        rig.run(instance.commit()).unwrap();
        rig.run(instance.begin()).unwrap();
        let batch = rig.run(instance.withhold_batch(&rig.place)).unwrap();
        let leader = rig.replica(rig.leader());
        let visible = leader.high_watermark();
        let customer = rig.cluster.customer();
        let sending = workload::deliver(&customer, rig.leader(), &batch);
        let io = &rig.cluster.clients;
        assert_eq!(rig.run(until(io, io.now().after_ms(200), sending)), None);
        assert_eq!(leader.high_watermark(), visible);
        assert!(leader.log_end().0 > visible.0 + 1, "the batch waits");

        follower.go_on();
        assert_eq!(rig.deliver(rig.leader(), &batch), ErrorCode::None);
        rig.run(instance.abort()).unwrap();
        rig.assert_committed(&[first]);
    });
}

/// The coordinator backs off while the partition is offline, so the producer usually comes first.
#[test]
fn a_batch_brings_the_previous_commit_marker_to_a_leader_that_lacks_it() {
    with_rig(&[], |rig| {
        let places = [rig.create_unreplicated(3)];
        let mut instance = rig.instance(Protocol::V2, LONG_TIMEOUT_MS);
        for _ in 0..3 {
            rig.run(instance.begin()).unwrap();
            rig.run(instance.produce(&places, 1)).unwrap();
            rig.kill(BrokerId(3));
            rig.run(instance.commit()).unwrap();
            rig.cluster.pass(3_000);
            rig.start(BrokerId(3));
            rig.run(instance.begin()).unwrap();
            rig.run(instance.produce(&places, 1)).unwrap();
            rig.run(instance.abort()).unwrap();
        }
        // The final check reads the partition.
        rig.assert_committed(&[]);
    });
}
