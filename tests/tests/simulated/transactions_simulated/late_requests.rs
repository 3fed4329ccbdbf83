//! Requests and markers that arrive after their transaction has ended.

use control_api::ids::BrokerId;
use millrace_tests::cluster::control::Way;
use millrace_tests::cluster::host;
use millrace_tests::cluster::transactional::calls::{Body, Call, Protocol};
use millrace_tests::cluster::transactional::producer::Instance;
use millrace_tests::cluster::transactional::workload;
use wire::{Batch, BatchBuilder, ErrorCode, Records};

use crate::transactions_simulated::rig::{LONG_TIMEOUT_MS, Rig, in_both_protocols, with_rig};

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

/// The same request, with other records under the same sequence numbers.
fn with_other_records(call: &Call) -> Call {
    let Body::Produce(batches) = &call.body else {
        panic!("it is no Produce request");
    };
    let (place, bytes) = &batches[0];
    let header = Batch::first(&Records::from_slice(bytes)).unwrap().header;
    let timestamp = header.base_timestamp + 1;
    let mut batch = BatchBuilder::new(timestamp);
    batch.producer(
        header.producer_id,
        header.producer_epoch,
        header.base_sequence,
    );
    batch.attributes(header.attributes);
    for _ in 0..header.records_count {
        batch.record(timestamp, Some(b"other"), Some(b"other"), &[]);
    }
    Call {
        body: Body::Produce(vec![(place.clone(), batch.build().into())]),
        ..call.clone()
    }
}

/// A batch of a new transaction that the leader has stored.
fn stored_batch(rig: &Rig, instance: &mut Instance) -> Call {
    rig.open(instance);
    let batch = rig.run(instance.withhold_batch(&rig.place)).unwrap();
    assert_eq!(rig.deliver(rig.leader(), &batch), ErrorCode::None);
    batch
}

/// Aborts and begins another transaction in the same epoch, as librdkafka does.
fn abort_and_begin(rig: &Rig, instance: &mut Instance) {
    let producer = instance.producer;
    rig.run(instance.abort()).unwrap();
    instance.has_strays = false;
    rig.run(instance.begin()).unwrap();
    rig.run(instance.add(&rig.place)).unwrap();
    assert_eq!(instance.producer, producer);
}

#[test]
fn records_with_the_sequence_of_an_aborted_batch_are_refused_by_any_leader() {
    with_rig(&[], |rig| {
        let mut instance = rig.instance(Protocol::V1, LONG_TIMEOUT_MS);
        let reused = with_other_records(&stored_batch(rig, &mut instance));
        abort_and_begin(rig, &mut instance);
        let assert_refused = |rig: &Rig| {
            let error = rig.deliver(rig.leader(), &reused);
            assert_eq!(error, ErrorCode::InvalidTxnState);
        };
        assert_refused(rig);
        // A pipelined batch with the next sequence opens the transaction.
        let next = rig.run(instance.withhold_batch(&rig.place)).unwrap();
        assert_eq!(rig.deliver(rig.leader(), &next), ErrorCode::None);
        assert_refused(rig);
        rig.kill(BrokerId(1));
        assert_refused(rig);
        rig.start(BrokerId(1));
        // A clean stop stores a checkpoint, which has no fingerprints.
        let brokers = Vec::from_iter(rig.cluster.brokers());
        for broker in &brokers {
            rig.cluster.processes.borrow()[broker].shut_down();
            rig.wait_until("the broker ends", |rig| !rig.cluster.is_alive(*broker));
        }
        rig.restart_all(|_| {});
        assert_refused(rig);
        assert_eq!(rig.deliver(rig.leader(), &next), ErrorCode::None);
        rig.run(instance.abort()).unwrap();
        rig.assert_committed(&[]);
    });
}

#[test]
fn a_late_batch_of_an_aborted_transaction_does_not_stand_in_for_new_records() {
    with_rig(&[], |rig| {
        let mut instance = rig.instance(Protocol::V1, LONG_TIMEOUT_MS);
        rig.open(&mut instance);
        let late = rig.run(instance.withhold_batch(&rig.place)).unwrap();
        abort_and_begin(rig, &mut instance);
        assert_eq!(rig.deliver(rig.leader(), &late), ErrorCode::None);
        let error = rig.deliver(rig.leader(), &with_other_records(&late));
        assert_eq!(error, ErrorCode::InvalidTxnState);
        rig.run(instance.abort()).unwrap();
        rig.assert_committed(&[]);
    });
}

/// kafkajs encodes a retry again, with new timestamps.
#[test]
fn a_retry_with_other_bytes_is_acknowledged_only_by_a_confirmed_leader() {
    in_both_protocols(&[], |rig, protocol| {
        let mut instance = rig.instance(protocol, LONG_TIMEOUT_MS);
        let first = rig.commit_one(&mut instance);
        let retry = with_other_records(&stored_batch(rig, &mut instance));
        let leader = rig.leader();
        let set_cut = |rig: &Rig, is_cut| {
            let ways = [Way::FromBroker, Way::ToBroker].map(|way| (leader, way));
            let cuts = &mut rig.cluster.control.borrow_mut().cuts;
            cuts.clear();
            cuts.extend(ways.into_iter().filter(|_| is_cut));
            for other in rig.cluster.brokers().filter(|it| *it != leader) {
                (rig.cluster.simulation).set_cut(&host(leader), &host(other), is_cut);
            }
        };
        set_cut(rig, true);
        let customer = rig.cluster.customer();
        for _ in 0..3 {
            let error = rig.run(workload::deliver(&customer, leader, &retry));
            assert_ne!(error, Some(ErrorCode::None));
            rig.cluster.pass(100);
        }
        set_cut(rig, false);
        rig.wait_for_replicas();
        assert_eq!(rig.deliver(rig.leader(), &retry), ErrorCode::None);
        rig.run(instance.abort()).unwrap();
        rig.assert_committed(&[first]);
    });
}
