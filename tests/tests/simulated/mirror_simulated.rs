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

/// Every history checks the copy. They run until two had a wrong clock and a copy that fell behind,
/// because any change of timing decides anew which seeds those are.
#[test]
fn a_wrong_clock_does_not_hide_a_missed_tombstone() {
    let has_both = |seed: &u64| {
        let outcome = run_with(*seed, LENGTH, 1, MIRROR.with(Kind::Compaction));
        let counts = outcome.coverage.counts();
        counts.contains_key(&Effect::BrokerClockMinutesAhead)
            && counts.contains_key(&Effect::MirroredTopicRecopied)
    };
    assert_eq!((0..100).filter(has_both).take(2).count(), 2);
}

/// One broker of the source is cut off from its controllers while a topic is created.
#[test]
fn a_stale_broker_does_not_make_a_new_topic_look_deleted() {
    let kinds = Kinds::ALL.draw(16050).with(Kind::Backup).union(MIRROR);
    let outcome = run_with(16050, LENGTH, 3, kinds);
    assert!(outcome.coverage.counts()[&Effect::MirroredRecordCompared] > 0);
}
