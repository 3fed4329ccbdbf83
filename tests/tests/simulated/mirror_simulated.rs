//! A mirror between two simulated clusters. `cluster/mirror.rs` has the invariants.

use millrace_tests::cluster::coverage::Effect;
use millrace_tests::cluster::kinds::{Kind, Kinds};
use millrace_tests::cluster::run::{Length, run_with};
use millrace_tests::sweep::for_each_seed;

const LENGTH: Length = Length::Steps(20);
const MIRROR: Kinds = Kinds::NONE.with(Kind::Mirror);

#[test]
fn a_mirror_has_every_committed_record_under_all_faults() {
    for_each_seed(4, |seed| {
        run_with(seed, LENGTH, 3, Kinds::ALL.draw(seed).union(MIRROR));
    });
}

#[test]
fn a_history_skips_aborted_records_and_promotes_and_repeats_exactly() {
    let kinds = MIRROR.with(Kind::Transactions);
    let outcome = run_with(1, LENGTH, 3, kinds);
    let counts = outcome.coverage.counts();
    for effect in [
        Effect::MirroredRecordCompared,
        Effect::MirroredAbortSkipped,
        Effect::MirroredTopicPromoted,
    ] {
        assert!(counts.contains_key(&effect), "{effect:?}");
    }
    assert_eq!(outcome, run_with(1, LENGTH, 3, kinds));
}

#[test]
fn a_promoted_copy_has_the_records_of_its_source_when_both_are_tiered() {
    let counts = run_with(1, LENGTH, 3, MIRROR.with(Kind::Tiering))
        .coverage
        .counts();
    assert!(counts.contains_key(&Effect::TieredCopyPromoted));
}

/// A clock is minutes ahead in each of these histories, and the copy falls behind. Each history
/// checks the copy. There are several, because a change of timing can spare one the second copy.
#[test]
fn a_wrong_clock_does_not_hide_a_missed_tombstone() {
    let outcomes =
        [13, 37, 40].map(|seed| run_with(seed, LENGTH, 1, MIRROR.with(Kind::Compaction)));
    let mut counts = outcomes.iter().map(|it| it.coverage.counts());
    assert!(counts.any(|it| it.contains_key(&Effect::MirroredTopicRecopied)));
}

/// One broker of the source is cut off from its controllers while a topic is created.
#[test]
fn a_stale_broker_does_not_make_a_new_topic_look_deleted() {
    let kinds = Kinds::ALL.draw(16050).with(Kind::Backup).union(MIRROR);
    let outcome = run_with(16050, LENGTH, 3, kinds);
    assert!(outcome.coverage.counts()[&Effect::MirroredRecordCompared] > 0);
}
