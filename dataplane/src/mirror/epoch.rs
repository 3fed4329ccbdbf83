//! The source's leader epoch at the end of a copy, with which the source finds a divergence.
//!
//! A batch without a producer has no use for its base sequence. In a copy that field holds this epoch.

use wire::messages::fetch::EpochEndOffset;

const UNKNOWN: i32 = -1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SourceEpoch {
    Unknown,
    /// That of the source's batch.
    Exact(i32),
    /// That of a source leader whose log was empty. It may have written nothing.
    AtMost(i32),
}

impl SourceEpoch {
    pub(super) fn exact(epoch: i32) -> Self {
        Self::decode(epoch.max(UNKNOWN))
    }

    pub(super) fn at_most(epoch: i32) -> Self {
        Self::decode((UNKNOWN - 1).saturating_sub(epoch.max(UNKNOWN)))
    }

    pub(super) fn decode(stored: i32) -> Self {
        match stored {
            UNKNOWN => Self::Unknown,
            0.. => Self::Exact(stored),
            _ => Self::AtMost(UNKNOWN - 1 - stored),
        }
    }

    pub(super) fn encode(self) -> i32 {
        match self {
            Self::AtMost(epoch) => UNKNOWN - 1 - epoch,
            _ => self.number(),
        }
    }

    /// As a fetch names it.
    pub(super) fn number(self) -> i32 {
        match self {
            Self::Unknown => UNKNOWN,
            Self::Exact(epoch) | Self::AtMost(epoch) => epoch,
        }
    }

    /// The epoch to continue with, if the divergence that the source reports at `position` is only an epoch without records.
    pub(super) fn lowered(self, reported: &EpochEndOffset, position: i64) -> Option<Self> {
        let is_harmless = matches!(self, Self::AtMost(bound) if (0..bound).contains(&reported.epoch))
            && reported.end_offset >= position;
        is_harmless.then_some(Self::AtMost(reported.epoch))
    }
}

#[cfg(test)]
mod tests {
    use super::SourceEpoch::{self, AtMost, Exact, Unknown};
    use super::*;

    #[test]
    fn every_epoch_of_a_source_can_be_stored() {
        let stored = |it: SourceEpoch| SourceEpoch::decode(it.encode());
        let epochs = [i32::MIN, -1, 0, 7, i32::MAX];
        assert_eq!(
            epochs.map(SourceEpoch::exact).map(stored),
            [Unknown, Unknown, Exact(0), Exact(7), Exact(i32::MAX)]
        );
        assert_eq!(
            epochs.map(SourceEpoch::at_most).map(stored),
            [Unknown, Unknown, AtMost(0), AtMost(7), AtMost(i32::MAX - 1)]
        );
    }

    #[test]
    fn only_a_bound_may_be_missing_from_the_sources_log() {
        let lowered = |own: SourceEpoch, epoch, end_offset| {
            own.lowered(&EpochEndOffset { epoch, end_offset }, 100)
        };
        assert_eq!(lowered(AtMost(5), 3, 100), Some(AtMost(3)));
        assert_eq!(lowered(AtMost(5), 3, 99), None);
        assert_eq!(lowered(AtMost(5), 5, 100), None);
        assert_eq!(lowered(Exact(5), 3, 100), None);
    }
}
