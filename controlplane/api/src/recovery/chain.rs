//! The valid history of a partition, and how much of a log belongs to it.

use crate::ids::LeaderEpoch;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct EpochStart {
    pub epoch: LeaderEpoch,
    pub offset: i64,
}

/// The leader epochs of one replica's log.
#[derive(Clone, Copy, Debug)]
pub struct LogEpochs<'a> {
    /// In order. After a deletion they begin with the epoch of the last deleted record.
    pub starts: &'a [EpochStart],
    pub end: i64,
}

/// Where each leader epoch of the valid history starts. Epochs and offsets both increase.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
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

    /// The offset at which the log leaves the chain, or 0 if none of its epochs is in the chain.
    pub fn valid_end(&self, log: LogEpochs<'_>) -> i64 {
        let mut end = log.end;
        for own in log.starts.iter().rev() {
            // One leader wrote the whole epoch, so logs that share it agree on everything before it too.
            if let Ok(index) = self.0.binary_search_by_key(&own.epoch, |it| it.epoch) {
                let next = self.0.get(index + 1);
                return next.map_or(end, |next| end.min(next.offset));
            }
            end = own.offset;
        }
        0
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
            (&[(3, 25)], 30, 0),
            (&[], 0, 0),
        ] {
            let starts = &starts(epochs);
            let found = chain.valid_end(LogEpochs { starts, end });
            assert_eq!(found, valid_end, "{epochs:?} up to {end}");
        }
    }
}
