//! Requests and markers that arrive after their transaction has ended.

use control_api::ids::BrokerId;
use millrace_tests::cluster::transactional::calls::{Body, Protocol};
use wire::ErrorCode;

use crate::transactions_simulated::rig::{LONG_TIMEOUT_MS, in_both_protocols, with_rig};

/// KAFKA-17754.
#[test]
fn a_late_end_txn_does_not_end_the_next_transaction() {
    with_rig(&[], |rig| {
        let mut instance = rig.instance(Protocol::V2, LONG_TIMEOUT_MS);
        let late_commit = instance.call(Body::End { commit: true });
        let first = rig.commit_one(&mut instance);

        rig.open(&mut instance);
        rig.deliver(rig.coordinator(), &late_commit);
        assert!(rig.record().open.is_some());
        let late_abort = instance.call(Body::End { commit: false });
        rig.run(instance.abort()).unwrap();

        let third = rig.open(&mut instance);
        rig.deliver(rig.coordinator(), &late_abort);
        rig.run(instance.commit()).unwrap();
        rig.assert_committed(&[first, third]);
    });
}

/// KAFKA-17754, as far as the old protocol allows.
#[test]
fn an_end_txn_on_a_superseded_connection_is_ignored() {
    with_rig(&[], |rig| {
        let mut instance = rig.instance(Protocol::V1, LONG_TIMEOUT_MS);
        let first = rig.commit_one(&mut instance);
        let late_commit = [instance.call(Body::End { commit: true })];
        let mut old = std::mem::replace(&mut instance.customer, rig.cluster.customer());

        rig.open(&mut instance);
        let late = old.ask(rig.coordinator(), async |it| {
            it.pipeline(&late_commit).await
        });
        assert!(rig.run(late).is_none(), "the connection is closed");
        assert!(rig.record().open.is_some());
        rig.run(instance.abort()).unwrap();
        rig.assert_committed(&[first]);
    });
}

/// KIP-890.
#[test]
fn a_produce_after_the_abort_opens_no_transaction() {
    in_both_protocols(&[], |rig, protocol| {
        let mut instance = rig.instance(protocol, LONG_TIMEOUT_MS);
        rig.open(&mut instance);
        let late = rig.run(instance.withhold_batch(&rig.place)).unwrap();
        rig.run(instance.abort()).unwrap();
        rig.assert_committed(&[]);

        let end = rig.replica(rig.leader()).log_end();
        let expected = match protocol {
            Protocol::V1 => ErrorCode::InvalidTxnState,
            Protocol::V2 => ErrorCode::InvalidProducerEpoch,
        };
        assert_eq!(rig.deliver(rig.leader(), &late), expected);
        assert_eq!(rig.replica(rig.leader()).log_end(), end);
        assert_eq!(rig.last_stable_offset(), end.0);
    });
}

/// KIP-890. The partition has seen neither a batch nor a marker of the producer, so only the coordinator knows that it is late.
#[test]
fn a_late_produce_does_not_join_the_next_transaction() {
    with_rig(&[], |rig| {
        let mut instance = rig.instance(Protocol::V2, LONG_TIMEOUT_MS);
        rig.run(instance.begin()).unwrap();
        let late = rig.run(instance.withhold_batch(&rig.place)).unwrap();
        rig.run(instance.abort()).unwrap();
        assert_eq!(
            rig.deliver(rig.leader(), &late),
            ErrorCode::InvalidProducerEpoch
        );

        let next = rig.open(&mut instance);
        assert_eq!(
            rig.deliver(rig.leader(), &late),
            ErrorCode::InvalidProducerEpoch
        );
        rig.run(instance.commit()).unwrap();
        rig.assert_committed(&[next]);
    });
}

/// KAFKA-19446 and KAFKA-19999. One partition is offline, so the first transaction stays unfinished, and a new coordinator sends all of
/// its markers again.
#[test]
fn a_repeated_marker_is_accepted_and_does_not_end_the_next_transaction() {
    in_both_protocols(&[], |rig, protocol| {
        let offline = rig.create_unreplicated(3);
        let mut instance = rig.instance(protocol, LONG_TIMEOUT_MS);
        let first = rig.open(&mut instance);
        rig.run(instance.produce(&[offline], 1)).unwrap();
        rig.kill(BrokerId(3));
        rig.cluster.pass(1_000);
        // A request without a response would make the instance raise its epoch, which waits for all markers.
        rig.run(instance.commit()).unwrap();
        instance.has_strays = false;

        rig.open(&mut instance);
        let (stable, end) = (
            rig.last_stable_offset(),
            rig.replica(rig.leader()).log_end(),
        );
        assert_eq!(rig.record().unfinished.len(), 1);
        rig.restart_all(|_| {});
        rig.wait_until("the markers are done", |rig| {
            rig.record().unfinished.is_empty()
        });
        assert_eq!(rig.replica(rig.leader()).log_end(), end);
        assert_eq!(rig.last_stable_offset(), stable);
        rig.run(instance.abort()).unwrap();
        rig.assert_committed(&[first]);
    });
}
