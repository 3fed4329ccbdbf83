//! Fencing, and epochs that overflow (KAFKA-18660, KAFKA-19367, KAFKA-20090).

use control_api::transactions::Producer;
use control_api::transactions::record::{TransactionAction, TransactionChange};
use controlplane::command::OffsetsCommand;
use millrace_tests::cluster::transactional::calls::{Body, Protocol};
use millrace_tests::cluster::transactional::producer::{Failure, Instance};
use wire::ErrorCode;

use crate::transactions_simulated::rig::{
    LONG_TIMEOUT_MS, Rig, SHORT_TIMEOUT_MS, in_both_protocols, with_rig,
};

/// The highest epoch that a producer is given.
const LAST_EPOCH: i16 = i16::MAX - 1;

/// An instance whose record in the controllers says that it has used up its epochs.
fn exhausted(rig: &mut Rig, protocol: Protocol, timeout_ms: i32) -> Instance {
    let mut instance = rig.instance(protocol, timeout_ms);
    let producer = Producer {
        epoch: LAST_EPOCH,
        ..instance.producer
    };
    rig.restart_all(|rig| {
        let record = rig.record();
        let mut by = record.by;
        by.number += 1;
        let change = TransactionChange {
            id: record.id,
            by,
            now_ms: record.updated_ms,
            finished_through: None,
            action: TransactionAction::Init {
                producer,
                previous: None,
                timeout_ms,
            },
        };
        let command = OffsetsCommand::ChangeTransactions(vec![change]);
        rig.cluster.control.borrow_mut().offsets.apply(&command);
    });
    assert_eq!(rig.record().producer, producer);
    (instance.producer, instance.customer) = (producer, rig.cluster.customer());
    instance
}

#[test]
fn end_txn_at_the_last_epoch_gives_a_new_producer_id() {
    with_rig(&[], |rig| {
        let mut instance = exhausted(rig, Protocol::V2, LONG_TIMEOUT_MS);
        let (old, retry) = (instance.producer, instance.call(Body::End { commit: true }));
        let first = rig.commit_one(&mut instance);
        assert_ne!(instance.producer.id, old.id);
        assert_eq!(instance.producer.epoch, 0);
        assert_eq!(rig.deliver(rig.coordinator(), &retry), ErrorCode::None);

        let second = rig.commit_one(&mut instance);
        rig.assert_committed(&[first, second]);
    });
}

#[test]
fn init_producer_id_at_the_last_epoch_aborts_and_gives_a_new_producer_id() {
    in_both_protocols(&[], |rig, protocol| {
        let mut zombie = exhausted(rig, protocol, LONG_TIMEOUT_MS);
        rig.open(&mut zombie);
        let mut successor = zombie.successor(protocol);
        rig.run(successor.init()).unwrap();
        assert_ne!(successor.producer.id, zombie.producer.id);

        rig.run(zombie.commit()).unwrap_err();
        let committed = rig.commit_one(&mut successor);
        rig.assert_committed(&[committed]);
    });
}

#[test]
fn a_timeout_at_the_last_epoch_aborts_and_leaves_the_id_usable() {
    in_both_protocols(&[], |rig, protocol| {
        let mut expired = exhausted(rig, protocol, SHORT_TIMEOUT_MS);
        rig.open(&mut expired);
        rig.assert_committed(&[]);
        rig.run(expired.commit()).unwrap_err();

        let mut successor = expired.successor(protocol);
        rig.run(successor.init()).unwrap();
        assert_ne!(successor.producer.id, expired.producer.id);
        let committed = rig.commit_one(&mut successor);
        rig.assert_committed(&[committed]);
    });
}

/// Bufstream confused the transactions of two epochs.
#[test]
fn a_zombie_can_neither_write_to_nor_end_its_successors_transaction() {
    in_both_protocols(&[], |rig, protocol| {
        let mut zombie = rig.instance(protocol, LONG_TIMEOUT_MS);
        rig.open(&mut zombie);
        let mut successor = zombie.successor(protocol);
        rig.run(successor.init()).unwrap();
        let committed = rig.open(&mut successor);

        let written = rig.run(zombie.produce(std::slice::from_ref(&rig.place), 1));
        assert_eq!(
            written,
            Err(Failure::Fatal(ErrorCode::InvalidProducerEpoch))
        );
        rig.run(zombie.commit()).unwrap_err();
        rig.run(zombie.abort()).unwrap_err();
        rig.run(zombie.init()).unwrap_err();
        rig.run(successor.commit()).unwrap();
        rig.assert_committed(&[committed]);
    });
}
