//! Transactions across a restore of the controllers.

use control_api::ids::BrokerId;
use control_api::storage_health::LossCause;
use millrace_tests::cluster::checks::stable;
use millrace_tests::cluster::controller_restore;
use millrace_tests::cluster::coverage::Effect;
use millrace_tests::cluster::kinds::Kind;

use crate::transactions_simulated::rig::{LONG_TIMEOUT_MS, Rig, in_both_protocols};
use crate::transactions_simulated::{TRANSACTIONS, sweep};

fn losses(rig: &Rig) -> Vec<LossCause> {
    let health = rig.cluster.control.borrow().meta().storage_health();
    Vec::from_iter(health.losses.iter().map(|(.., loss)| loss.cause))
}

#[test]
fn a_commit_that_an_offline_partition_has_missed_survives() {
    in_both_protocols(&[], |rig, protocol| {
        let offline = rig.create_unreplicated(3);
        let mut instance = rig.instance(protocol, LONG_TIMEOUT_MS);
        let transaction = rig.open(&mut instance);
        let places = std::slice::from_ref(&offline);
        rig.run(instance.produce(places, 1)).unwrap();
        rig.kill(BrokerId(3));
        rig.run(instance.commit()).unwrap();
        rig.cluster.pass(2_000);
        rig.restart_all(|rig| controller_restore::restore(&rig.cluster, None));
        rig.assert_committed(&[transaction]);
        let read = stable::read_replica(&rig.cluster, &rig.work, BrokerId(3), &offline);
        assert!(!read.is_empty());
        assert_eq!(losses(rig), []);
    });
}

#[test]
fn a_transaction_whose_end_nobody_knows_is_aborted_as_a_loss() {
    in_both_protocols(&[], |rig, protocol| {
        let mut instance = rig.instance(protocol, LONG_TIMEOUT_MS);
        let first = rig.commit_one(&mut instance);
        rig.open(&mut instance);
        rig.cluster.pass(2_000);
        controller_restore::restore(&rig.cluster, None);
        rig.assert_committed(&[first]);
        assert_eq!(losses(rig), [LossCause::UnknownTransaction]);
    });
}

#[test]
fn transactions_are_atomic_or_reported_across_restores() {
    let others = [Kind::DeleteRecords, Kind::Undelete, Kind::Backup];
    let kinds = |seed: u64| {
        let other = others[seed as usize % others.len()];
        TRANSACTIONS.with(Kind::ControllerRestore).with(other)
    };
    let expected = [
        Effect::ControllersRestored,
        Effect::UnknownTransactionReported,
    ];
    sweep(3, 3, kinds, &expected);
}
