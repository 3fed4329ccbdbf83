//! Transactions that open on a reservation, which the controllers learn of only afterwards. Only the new protocol makes one.

use control_api::message::ConfigResource;
use millrace_tests::cluster::transactional::calls::{Body, Protocol};
use millrace_tests::cluster::transactional::producer::Instance;
use millrace_tests::cluster::transactional::workload::input;
use wire::ErrorCode;

use crate::transactions_simulated::rig::{LONG_TIMEOUT_MS, Rig, SHORT_TIMEOUT_MS, with_rig};

/// Commits until the controllers hold a reservation. Returns the transactions.
fn reserve(rig: &Rig, instance: &mut Instance) -> Vec<usize> {
    let mut committed = Vec::new();
    while rig.record().reservation().is_none() {
        assert!(committed.len() < 10, "no reservation");
        committed.push(rig.commit_one(instance));
    }
    committed
}

/// Opens a transaction that only its coordinator knows, and restarts all brokers. Returns the committed ones and the open one.
fn open_and_restart(rig: &mut Rig, instance: &mut Instance) -> (Vec<usize>, usize) {
    let committed = reserve(rig, instance);
    let open = rig.open(instance);
    rig.restart_all(|rig| assert!(rig.record().reservation().is_some()));
    (committed, open)
}

fn changes(rig: &Rig) -> u64 {
    rig.record().by.number
}

#[test]
fn a_busy_producer_needs_one_change_per_transaction() {
    with_rig(&[], |rig| {
        let mut instance = rig.instance(Protocol::V2, LONG_TIMEOUT_MS);
        let mut committed = reserve(rig, &mut instance);
        let before = changes(rig);
        committed.extend((0..20).map(|_| rig.commit_one(&mut instance)));
        assert_eq!(changes(rig) - before, 20);

        rig.open(&mut instance);
        rig.run(instance.abort()).unwrap();
        assert_eq!(changes(rig) - before, 21);
        rig.assert_committed(&committed);
    });
}

#[test]
fn a_reservation_ends_when_the_producer_pauses() {
    with_rig(&[], |rig| {
        let mut instance = rig.instance(Protocol::V2, LONG_TIMEOUT_MS);
        let mut committed = reserve(rig, &mut instance);
        rig.cluster.pass(2_000);
        assert!(rig.record().open.is_none() && rig.record().is_idle());

        committed.extend(reserve(rig, &mut instance));
        committed.push(rig.open(&mut instance));
        assert!(rig.record().ongoing().is_none());
        rig.cluster.pass(2_000);
        assert!(rig.record().ongoing().is_some());
        rig.run(instance.commit()).unwrap();
        rig.assert_committed(&committed);
    });
}

#[test]
fn markers_go_only_to_the_partitions_that_were_used() {
    with_rig(&[], |rig| {
        let other = [rig.create_unreplicated(2)];
        let mut instance = rig.instance(Protocol::V2, LONG_TIMEOUT_MS);
        let mut committed = Vec::new();
        while rig.record().reservation().is_none_or(|it| it.len() < 2) {
            assert!(committed.len() < 10, "no reservation");
            committed.push(rig.open(&mut instance));
            rig.run(instance.produce(&other, 1)).unwrap();
            rig.run(instance.commit()).unwrap();
        }
        committed.push(rig.commit_one(&mut instance));
        assert_eq!(rig.record().unfinished.last().unwrap().partitions.len(), 1);

        // The next one leaves its reservation.
        committed.push(rig.open(&mut instance));
        rig.run(instance.produce(&other, 1)).unwrap();
        assert_eq!(rig.record().ongoing().unwrap().partitions.len(), 2);
        rig.run(instance.commit()).unwrap();
        rig.assert_committed(&committed);
    });
}

#[test]
fn offsets_commit_with_a_transaction_that_opened_on_a_reservation() {
    with_rig(&[], |rig| {
        let mut instance = rig.instance(Protocol::V2, LONG_TIMEOUT_MS);
        let mut committed = reserve(rig, &mut instance);
        committed.push(rig.open(&mut instance));
        rig.run(instance.send_offsets(&input(), 0..5)).unwrap();
        assert_eq!(rig.record().ongoing().unwrap().partitions.len(), 1);
        rig.run(instance.commit()).unwrap();
        rig.assert_committed(&committed);
    });
}

#[test]
fn after_a_transaction_with_offsets_the_next_is_stored_beside_its_records() {
    with_rig(&[], |rig| {
        let mut instance = rig.instance(Protocol::V2, LONG_TIMEOUT_MS);
        let mut committed = reserve(rig, &mut instance);
        // Whether it has offsets, and whether it is stored before them.
        let steps = [(true, false), (true, true), (false, true), (false, false)];
        for (offset, (has_offsets, is_stored)) in (0..).zip(steps) {
            let before = changes(rig);
            committed.push(rig.open(&mut instance));
            rig.cluster.pass(100);
            assert_eq!(rig.record().ongoing().is_some(), is_stored);
            if has_offsets {
                let consumed = offset..offset + 1;
                rig.run(instance.send_offsets(&input(), consumed)).unwrap();
            }
            rig.run(instance.commit()).unwrap();
            assert_eq!(
                changes(rig) - before,
                1 + u64::from(has_offsets || is_stored)
            );
        }
        rig.assert_committed(&committed);
    });
}

#[test]
fn a_new_coordinator_commits_a_transaction_that_it_never_heard_of() {
    for writes_elsewhere in [false, true] {
        with_rig(&[], |rig| {
            let other = rig.create_unreplicated(2);
            let mut instance = rig.instance(Protocol::V2, LONG_TIMEOUT_MS);
            let (mut committed, open) = open_and_restart(rig, &mut instance);
            if writes_elsewhere {
                rig.run(instance.produce(&[other], 1)).unwrap();
            }
            rig.run(instance.commit()).unwrap();
            committed.push(open);
            rig.assert_committed(&committed);
        });
    }
}

#[test]
fn a_new_instance_aborts_a_transaction_that_no_coordinator_heard_of() {
    with_rig(&[], |rig| {
        let mut zombie = rig.instance(Protocol::V2, LONG_TIMEOUT_MS);
        let (mut committed, _) = open_and_restart(rig, &mut zombie);
        let mut successor = zombie.successor(Protocol::V1);
        rig.run(successor.init()).unwrap();
        assert_eq!(
            rig.last_stable_offset(),
            rig.replica(rig.leader()).log_end().0
        );
        committed.push(rig.commit_one(&mut successor));
        rig.run(zombie.commit()).unwrap_err();
        rig.assert_committed(&committed);
    });
}

#[test]
fn a_leader_reports_an_abandoned_transaction_so_that_it_times_out() {
    with_rig(&[], |rig| {
        let mut abandoned = rig.instance(Protocol::V2, SHORT_TIMEOUT_MS);
        let (committed, _) = open_and_restart(rig, &mut abandoned);
        rig.wait_until("the transaction ends", |rig| rig.record().open.is_none());
        rig.run(abandoned.commit()).unwrap_err();
        rig.assert_committed(&committed);
    });
}

#[test]
fn an_id_does_not_expire_before_a_leader_could_report_its_transaction() {
    with_rig(&[], |rig| {
        let configs = [("transactional.id.expiration.ms", "3000")];
        (rig.cluster).set_configs(ConfigResource::Broker(None), &configs);
        let mut instance = rig.instance(Protocol::V2, LONG_TIMEOUT_MS);
        let (mut committed, open) = open_and_restart(rig, &mut instance);
        rig.cluster.pass(60_000);
        rig.run(instance.commit()).unwrap();
        committed.push(open);
        rig.assert_committed(&committed);
    });
}

#[test]
fn an_unused_reservation_never_fences_its_producer() {
    with_rig(&[], |rig| {
        let mut instance = rig.instance(Protocol::V2, SHORT_TIMEOUT_MS);
        let mut committed = reserve(rig, &mut instance);
        rig.restart_all(|_| {});
        rig.cluster.pass(60_000);
        let record = rig.record();
        assert!(record.reservation().is_some() && record.is_idle());
        assert_eq!(record.producer, instance.producer);

        committed.push(rig.commit_one(&mut instance));
        rig.assert_committed(&committed);
    });
}

#[test]
fn an_old_client_cannot_abort_after_its_commit_and_a_failover() {
    with_rig(&[], |rig| {
        let mut instance = rig.instance(Protocol::V1, LONG_TIMEOUT_MS);
        let committed = Vec::from_iter((0..3).map(|_| rig.commit_one(&mut instance)));
        rig.restart_all(|_| {});
        let abort = instance.call(Body::End { commit: false });
        assert_eq!(
            rig.deliver(rig.coordinator(), &abort),
            ErrorCode::InvalidTxnState
        );
        rig.assert_committed(&committed);
    });
}
