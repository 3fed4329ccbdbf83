//! A share group in simulated clusters. `checks/share.rs` has the invariants.

use millrace_tests::cluster::coverage::Effect;
use millrace_tests::cluster::kinds::{Kind, Kinds};
use millrace_tests::cluster::run::{Length, run_with};
use millrace_tests::sweep::for_each_seed;

const LENGTH: Length = Length::Steps(20);
const SHARES: Kinds = Kinds::NONE.with(Kind::Shares);

#[test]
fn a_share_group_finishes_every_record_under_all_faults() {
    for_each_seed(8, |seed| {
        run_with(seed, LENGTH, 3, Kinds::ALL.draw(seed).union(SHARES));
    });
}

#[test]
fn a_share_group_resumes_where_an_unclean_election_truncated_the_log() {
    for_each_seed(4, |seed| {
        run_with(seed, LENGTH, 3, SHARES.with(Kind::UncleanElection));
    });
}

#[test]
fn a_history_redelivers_and_writes_dead_letters_and_repeats_exactly() {
    let outcome = run_with(1, LENGTH, 3, SHARES);
    let counts = outcome.coverage.counts();
    for effect in [
        Effect::ShareAcknowledged,
        Effect::ShareRedelivered,
        Effect::DeadLetterWritten,
    ] {
        assert!(counts.contains_key(&effect), "{effect:?}");
    }
    assert_eq!(outcome, run_with(1, LENGTH, 3, SHARES));
}
