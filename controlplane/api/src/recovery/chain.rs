//! The valid history of a partition, and how much of a log belongs to it.

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::LeaderEpoch;
use crate::replica_health::LogPosition;

/// A leader epoch and its first offset.
pub type EpochStart = LogPosition;

/// The leader epochs of one replica's log.
#[derive(Clone, Copy, Debug)]
pub struct LogEpochs<'a> {
    /// The newest ones, in order. An empty log lists, at its end, an epoch in which it agreed with the leader.
    pub starts: &'a [EpochStart],
    pub end: i64,
}

/// Where each leader epoch of the valid history starts. Epochs and offsets both increase.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct EpochChain(Vec<EpochStart>);

impl EpochChain {
    pub fn starts(&self) -> &[EpochStart] {
        &self.0
    }

    pub fn last_epoch(&self) -> Option<LeaderEpoch> {
        self.0.last().map(|last| last.epoch)
    }

    /// Adds an epoch, which supersedes every record from its offset on. An epoch that is not the newest is ignored.
    pub fn begin(&mut self, start: EpochStart) {
        if self.last_epoch() < Some(start.epoch) {
            self.0.retain(|earlier| earlier.offset < start.offset);
            self.0.push(start);
        }
    }

    /// Drops old epochs while there are more than `count`, but not the one that has the last record below `committed`.
    ///
    /// A log that ends in a dropped epoch may then be taken as valid up to the first epoch left. That is still below `committed`.
    pub fn prune(&mut self, count: usize, committed: i64) {
        let below = self.0.partition_point(|it| it.offset < committed);
        let excess = self.0.len().saturating_sub(count);
        self.0.drain(..excess.min(below.saturating_sub(1)));
    }

    /// The offset at which the log leaves the chain, or 0 if it lists no epoch.
    pub fn valid_end(&self, log: LogEpochs<'_>) -> i64 {
        let mut end = log.end;
        for own in log.starts.iter().rev() {
            // The log was valid in this epoch, so only a later one can have superseded a part of it.
            let later = self.0.partition_point(|it| it.epoch <= own.epoch);
            end = self.0.get(later).map_or(end, |next| end.min(next.offset));
            let Some(entry) = self.0[..later].last() else {
                return end;
            };
            // No checksum covers a batch's epoch. The chain's first offset may be a log start instead of the epoch's.
            if entry.epoch == own.epoch && (entry.offset <= own.offset || later == 1) {
                return end;
            }
            end = end.min(own.offset);
        }
        if log.starts.is_empty() { 0 } else { end }
    }
}

impl FromIterator<EpochStart> for EpochChain {
    fn from_iter<T: IntoIterator<Item = EpochStart>>(starts: T) -> Self {
        let mut chain = EpochChain::default();
        starts.into_iter().for_each(|start| chain.begin(start));
        chain
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn starts(pairs: &[(i32, i64)]) -> Vec<EpochStart> {
        let start = |&(epoch, offset)| EpochStart {
            epoch: LeaderEpoch(epoch),
            offset,
        };
        pairs.iter().map(start).collect()
    }

    #[test]
    fn an_epoch_supersedes_those_that_start_at_or_after_it() {
        let chain = EpochChain::from_iter(starts(&[(0, 0), (1, 10), (2, 20), (4, 10), (3, 5)]));
        assert_eq!(chain.starts(), starts(&[(0, 0), (4, 10)]));
    }

    #[test]
    fn a_log_is_valid_up_to_where_it_leaves_the_chain() {
        let chain = EpochChain::from_iter(starts(&[(0, 0), (2, 10), (5, 20)]));
        for (epochs, end, valid_end) in [
            (&[(0, 0)][..], 7, 7),
            (&[(0, 0)], 15, 10),
            (&[(0, 0), (1, 8)], 30, 8),
            (&[(0, 0), (2, 10), (3, 25), (4, 27)], 30, 20),
            (&[(5, 90)], 100, 100),
            (&[(3, 25)], 30, 20),
            (&[(2, 15)], 15, 15),
            (&[(0, 0), (5, 8)], 9, 8),
            (&[], 0, 0),
        ] {
            let starts = &starts(epochs);
            let found = chain.valid_end(LogEpochs { starts, end });
            assert_eq!(found, valid_end, "{epochs:?} up to {end}");
        }
    }

    #[test]
    fn a_log_from_before_a_pruned_chain_ends_below_the_committed_offset() {
        let whole = EpochChain::from_iter(starts(&[(0, 0), (2, 10), (5, 20), (6, 30)]));
        let stale = LogEpochs {
            starts: &starts(&[(0, 0)]),
            end: 99,
        };
        for (committed, epochs, valid_end) in [(0, 4, 10), (20, 3, 10), (21, 2, 20), (99, 1, 30)] {
            let mut chain = whole.clone();
            chain.prune(1, committed);
            assert_eq!(chain.starts().len(), epochs);
            assert_eq!(chain.valid_end(stale), valid_end);
        }
    }
}
