//! Transactions on whole simulated clusters: random histories, and one directed test for each fault that other brokers have had.
//!
//! `scripts/sim --always transactions` runs such histories for any number of seeds.

#![allow(clippy::unwrap_used, reason = "a test's helpers fail with the test")]

#[path = "transactions_simulated/epochs.rs"]
mod epochs;
#[path = "transactions_simulated/failover.rs"]
mod failover;
#[path = "transactions_simulated/late_requests.rs"]
mod late_requests;
#[path = "transactions_simulated/logs.rs"]
mod logs;
#[path = "transactions_simulated/offsets.rs"]
mod offsets;
#[path = "transactions_simulated/reservations.rs"]
mod reservations;
#[path = "transactions_simulated/restores.rs"]
mod restores;
#[path = "transactions_simulated/rig.rs"]
mod rig;

use millrace_tests::cluster::coverage::{Coverage, Effect};
use millrace_tests::cluster::kinds::{Kind, Kinds};
use millrace_tests::cluster::run::{Length, run_with};
use millrace_tests::sweep::for_each_seed;

const LENGTH: Length = Length::Steps(20);
const TRANSACTIONS: Kinds = Kinds::NONE.with(Kind::Transactions);

fn sweep(seeds: u64, factor: i16, kinds: impl Fn(u64) -> Kinds, expected: &[Effect]) {
    let coverage = Coverage::default();
    for_each_seed(seeds, |seed| {
        coverage.merge(&run_with(seed, LENGTH, factor, kinds(seed)).coverage);
    });
    let counts = coverage.counts();
    for effect in expected {
        assert!(counts.contains_key(effect), "no {effect:?} in {counts:?}");
    }
}

#[test]
fn transactions_are_atomic_under_all_faults() {
    let expected = [
        Effect::TransactionCommittedV1,
        Effect::TransactionCommittedV2,
        Effect::TransactionAborted,
        Effect::TransactionAbandoned,
        Effect::ZombieFenced,
        Effect::RequestRepeated,
        Effect::OffsetUnstable,
        Effect::CommittedReadFromFollower,
        Effect::AbortedRecordSkipped,
    ];
    let kinds = |seed| Kinds::ALL.draw(seed).union(TRANSACTIONS);
    sweep(12, 3, kinds, &expected);
}

#[test]
fn transactions_are_atomic_with_one_replica() {
    sweep(3, 1, |_| TRANSACTIONS, &[Effect::CommittedRecordRead]);
}

#[test]
fn transactions_are_atomic_in_compacted_topics() {
    let kinds = |_| TRANSACTIONS.with(Kind::Compaction);
    sweep(3, 3, kinds, &[Effect::AbortedRecordCompacted]);
}

#[test]
fn a_principal_that_fills_the_budgets_disturbs_no_transaction() {
    let expected = [
        Effect::LargestOwnerRefused,
        Effect::PackedIdEvicted,
        Effect::OldCommitRepeated,
    ];
    sweep(3, 3, |_| TRANSACTIONS.with(Kind::SmallBudgets), &expected);
}

#[test]
fn one_seed_is_one_run() {
    let history = || run_with(1, Length::Steps(8), 3, TRANSACTIONS);
    assert_eq!(history(), history());
}

/// In 1824 a leader that truncated committed markers forgets a transaction with deleted records, which its follower still has open.
/// In 1958 an unclean election chooses between a short log and one that retention has emptied, and in 22 between an empty log and a
/// complete one before all replicas have reported. In 733 a restored leader meets followers that DeleteRecords has emptied. In 888 a log
/// that an unclean election gave up is compared with the current ones. In 6 only a follower knows a transaction on a reservation.
#[test]
fn seeds_that_found_faults_pass() {
    for seed in [6, 22, 733, 888, 1824, 1958] {
        run_with(seed, LENGTH, 3, Kinds::ALL.draw(seed).union(TRANSACTIONS));
    }
}
