//! Decides from a shard's recent usage whether the broker needs more shards. It does no I/O.

use std::collections::VecDeque;

pub const SAMPLE_MS: u64 = 100;
/// One second, so that a single long request does not count as load.
const SAMPLES: usize = 10;
/// A shard is saturated after this many samples in a row.
const SATURATED_SAMPLES: usize = 2;
const SATURATED_PERCENT: u64 = 90;
const HIGH_PERCENT: u64 = 50;
/// The load of two such shards is not high for one.
const LOW_PERCENT: u64 = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Demand {
    Low,
    Moderate,
    High,
    Saturated,
}

/// How much of its core or its memory a shard has used, in percent, newest first.
#[derive(Default)]
pub struct UsageHistory(VecDeque<u64>);

impl UsageHistory {
    pub fn add(&mut self, percent: u64) -> Demand {
        self.0.push_front(percent.min(100));
        self.0.truncate(SAMPLES);
        let saturated = self.0.iter().take_while(|it| **it >= SATURATED_PERCENT);
        if saturated.count() >= SATURATED_SAMPLES {
            return Demand::Saturated;
        }
        match self.0.iter().sum::<u64>() / SAMPLES as u64 {
            ..LOW_PERCENT => Demand::Low,
            LOW_PERCENT..HIGH_PERCENT => Demand::Moderate,
            HIGH_PERCENT.. => Demand::High,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn demand(samples: &[u64]) -> Option<Demand> {
        let mut history = UsageHistory::default();
        samples
            .iter()
            .map(|it| history.add(*it))
            .reduce(|_, last| last)
    }

    #[test]
    fn only_lasting_usage_counts() {
        assert_eq!(demand(&[0, 100]), Some(Demand::Low));
        assert_eq!(demand(&[100, 0, 100]), Some(Demand::Moderate));
        assert_eq!(demand(&[0, 95, 100]), Some(Demand::Saturated));
        assert_eq!(demand(&[55; 9]), Some(Demand::Moderate));
        assert_eq!(demand(&[55; 10]), Some(Demand::High));
        assert_eq!(demand(&[[55; 10], [19; 10]].concat()), Some(Demand::Low));
    }
}
