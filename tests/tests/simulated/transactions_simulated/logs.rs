//! Transactions in logs whose start moves, or which are compacted.

use control_api::ids::BrokerId;
use dataplane::log::Offset;
use millrace_tests::cluster::keyed;
use millrace_tests::cluster::stored::StoredLog;
use millrace_tests::cluster::transactional::RecordId;
use wire::ErrorCode;

use crate::transactions_simulated::rig::{LONG_TIMEOUT_MS, Rig, in_both_protocols};

const COMPACTED: [(&str, &str); 5] = [
    ("cleanup.policy", "compact"),
    ("delete.retention.ms", "100"),
    ("min.cleanable.dirty.ratio", "0"),
    ("max.compaction.lag.ms", "1000"),
    ("segment.ms", "100"),
];

/// The transactions that have records on a broker's disk.
fn stored_transactions(rig: &Rig, broker: BrokerId) -> Vec<usize> {
    let records = StoredLog::read(&rig.cluster, broker, &rig.place).records(0..i64::MAX);
    let ids = records.iter().filter_map(|it| RecordId::parse(&it.value));
    let mut transactions: Vec<usize> = ids.map(|id| id.transaction).collect();
    transactions.dedup();
    transactions
}

/// Returns the new log start.
fn delete_all_records(rig: &Rig) -> Offset {
    let end = rig.replica(rig.leader()).log_end();
    let mut customer = rig.cluster.customer();
    let deleted = customer.ask(rig.leader(), async |client| {
        client.delete_records(&rig.place, end.0).await
    });
    assert_eq!(rig.run(deleted), Some(ErrorCode::None));
    end
}

/// The follower gets no batch of the transaction before it has to know that it is open.
#[test]
fn a_follower_that_restarts_at_the_log_start_knows_the_open_transaction() {
    in_both_protocols(&[("segment.ms", "4")], |rig, protocol| {
        let follower = BrokerId(3);
        rig.kill(follower);
        let mut instance = rig.instance(protocol, LONG_TIMEOUT_MS);
        rig.open(&mut instance);
        let start = delete_all_records(rig);

        rig.start(follower);
        rig.wait_for_replicas();
        let open = |rig: &Rig, broker| -> Vec<_> {
            let producers = rig.replica(broker).log().producer_table().producers();
            producers
                .iter()
                .map(|it| (it.id, it.first_offset))
                .collect()
        };
        assert_eq!(rig.replica(follower).log_start(), start);
        assert!(open(rig, follower)[0].1.is_some());
        assert_eq!(open(rig, follower), open(rig, rig.leader()));
        rig.restart_all(|_| {});
        assert!(open(rig, follower)[0].1.is_some());

        rig.write(&mut instance);
        rig.run(instance.abort()).unwrap();
        let committed = rig.commit_one(&mut instance);
        rig.assert_committed(&[committed]);
    });
}

/// The checkpoint's recovery point is in a deleted segment, so recovery cannot start from it.
#[test]
fn an_open_transaction_survives_a_restart_after_all_its_records_were_deleted() {
    in_both_protocols(&[], |rig, protocol| {
        let mut instance = rig.instance(protocol, LONG_TIMEOUT_MS);
        rig.open(&mut instance);
        delete_all_records(rig);
        rig.cluster.pass(25_000);

        rig.restart_all(|_| {});
        for broker in rig.cluster.brokers() {
            let producers = rig.replica(broker).log().producer_table().producers();
            let open = producers.iter().filter(|it| it.first_offset.is_some());
            assert_eq!(open.count(), 1, "on broker {broker}");
        }
        rig.run(instance.abort()).unwrap();
        let committed = rig.commit_one(&mut instance);
        rig.assert_committed(&[committed]);
    });
}

/// The final check finds a committed record that was removed in favour of an aborted or open one.
#[test]
fn compaction_removes_aborted_records_and_waits_for_open_ones() {
    in_both_protocols(&COMPACTED, |rig, protocol| {
        keyed::configure_cleaners(&rig.cluster);
        let mut instance = rig.instance(protocol, LONG_TIMEOUT_MS);
        let mut transactions = Vec::new();
        for is_last in [false, true] {
            transactions.push(rig.open(&mut instance));
            (0..5).for_each(|_| rig.write(&mut instance));
            if !is_last {
                rig.run(instance.commit()).unwrap();
            }
        }
        rig.cluster.pass(5_000);
        for broker in rig.cluster.brokers() {
            assert_eq!(stored_transactions(rig, broker), transactions);
            assert!(rig.replica(broker).log().cleaner().cleaned().0 <= rig.last_stable_offset());
        }

        rig.run(instance.abort()).unwrap();
        let committed = &transactions[..1];
        rig.wait_until("the aborted records are removed", |rig| {
            (rig.cluster.brokers()).all(|broker| stored_transactions(rig, broker) == committed)
        });
        rig.assert_committed(committed);

        rig.kill(BrokerId(3));
        rig.cluster.lose_disk(BrokerId(3));
        rig.start(BrokerId(3));
        rig.assert_committed(committed);
    });
}

#[test]
fn a_marker_waits_for_enough_in_sync_replicas() {
    in_both_protocols(&[("min.insync.replicas", "3")], |rig, protocol| {
        let mut instance = rig.instance(protocol, LONG_TIMEOUT_MS);
        let transaction = rig.open(&mut instance);
        rig.kill(BrokerId(3));
        rig.cluster.pass(1_000);
        let end = rig.replica(rig.leader()).log_end();
        rig.run(instance.commit()).unwrap();
        rig.cluster.pass(2_000);
        assert_eq!(rig.replica(rig.leader()).log_end(), end);
        rig.start(BrokerId(3));
        rig.assert_committed(&[transaction]);
    });
}
