//! Undeletions, replacements and purges under running clients.

use millrace_tests::cluster::coverage::{Coverage, Effect};
use millrace_tests::cluster::undo;
use millrace_tests::sweep::for_each_seed;

#[test]
fn clients_that_run_while_their_topic_is_undone_skip_nothing_and_gain_no_access() {
    let coverage = Coverage::default();
    for_each_seed(3, |seed| coverage.merge(&undo::run(seed, 5).coverage));
    for effect in [Effect::TopicUndeletedOverAnother, Effect::TopicReplaced] {
        assert!(coverage.counts().contains_key(&effect), "{effect:?}");
    }
}

#[test]
fn a_member_that_keeps_its_positions_through_a_rebalance_skips_nothing() {
    for_each_seed(4, undo::undelete_under_a_rejoin);
}
