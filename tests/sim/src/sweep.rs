//! Runs a test for one seed after the other and says, when one fails, which it was and how to run it again.

use std::hash::{BuildHasher, RandomState};
use std::ops::Range;

const SEEDS: &str = "MILLRACE_SEEDS";
const FIRST_SEED: &str = "MILLRACE_FIRST_SEED";

/// Runs the test for seeds from 0 on, `usual` of them or those that MILLRACE_SEEDS names: so many, or a range such as `17..18`.
pub fn for_each_seed(usual: u64, run: impl Fn(u64)) {
    for_seeds(0..usual, run);
}

/// Runs the test for `usual` seeds that are others each time, or those that MILLRACE_SEEDS names.
/// `scripts/test` chooses the first by the commit, so that a failed run can be repeated.
pub fn for_new_seeds(usual: u64, run: impl Fn(u64)) {
    // The standard library has its keys from the system.
    let random = || u64::from(RandomState::new().hash_one(SEEDS) as u32);
    let chosen = std::env::var(FIRST_SEED).ok();
    let first = chosen.map_or_else(random, |it| it.parse().expect("a seed should be a number"));
    for_seeds(first..first + usual, run);
}

fn for_seeds(usual: Range<u64>, run: impl Fn(u64)) {
    let named = std::env::var(SEEDS).ok();
    let seeds = named.map_or(usual, |text| {
        parse_seeds(&text).unwrap_or_else(|| panic!("{SEEDS} is a number or a range, not {text:?}"))
    });
    for seed in seeds {
        let _named = NameOnPanic(seed);
        run(seed);
    }
}

/// A number of seeds from 0 on, or a range such as `17..18`.
pub fn parse_seeds(text: &str) -> Option<Range<u64>> {
    match text.split_once("..") {
        Some((from, to)) => Some(from.parse().ok()?..to.parse().ok()?),
        None => Some(0..text.parse().ok()?),
    }
}

struct NameOnPanic(u64);

impl Drop for NameOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let seed = self.0;
            // The test harness names its threads after its tests.
            let thread = std::thread::current();
            let test = thread.name().unwrap_or_default();
            let package = std::env::var("CARGO_PKG_NAME").unwrap_or("millrace-tests".into());
            eprintln!(
                "failed at seed {seed}; again: {SEEDS}={seed}..{} cargo test -p {package} {test}",
                seed + 1
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_are_a_number_or_a_range() {
        assert_eq!(parse_seeds("12"), Some(0..12));
        assert_eq!(parse_seeds("17..18"), Some(17..18));
        assert_eq!(parse_seeds("some"), None);
        assert_eq!(parse_seeds("1.."), None);
    }
}
