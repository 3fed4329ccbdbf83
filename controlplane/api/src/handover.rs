//! The handover of a topic between two clusters (feature level 11, `docs/internals/mirror.md`).

use crate::ids::{LeaderEpoch, TopicId};
use crate::mirror::{LastEpoch, MirroredTopic, StopReason};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// DescribeConfigs returns a [`Handover`] under this key, but only if the request names it.
pub const CONFIG_KEY: &str = "mirror.handover";
/// States in the text of a [`Handover`]. Setting [`CONFIG_KEY`] to one of these two moves a promoted
/// topic into that state.
pub const PROMOTED: &str = "promoted";
pub const ROLLED_BACK: &str = "rolled-back";

/// Where a reversed partition's own records end, and the copy of the other cluster's begins.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rewind {
    pub offset: i64,
    /// The first leader epoch of the copy.
    pub epoch: LeaderEpoch,
}

impl MirroredTopic {
    /// Ignores a cut that is not awaited.
    pub fn set_cut(&mut self, partition: u32, cut: LastEpoch) {
        if self.awaited_cuts.remove(&partition).is_some() {
            self.cuts.insert(partition, cut);
        }
    }

    pub fn rewind(&self, partition: u32) -> Option<Rewind> {
        self.rewinds.get(&partition).copied()
    }

    /// Whether the only thing that has stopped the copy is that the source has deleted the topic.
    pub fn is_deleted_at_source(&self) -> bool {
        !self.stopped.is_empty() && self.stopped.values().all(|it| *it == StopReason::Deleted)
    }
}

/// One step of turning a topic into the copy of its former copy.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Reversal {
    pub topic: TopicId,
    pub topic_name: String,
    pub partitions: u32,
    pub source_id: TopicId,
    /// Becomes [`MirroredTopic::current_as_of_ms`].
    pub current_as_of_ms: i64,
    pub step: ReversalStep,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum ReversalStep {
    /// Makes the topic read-only.
    Freeze,
    /// Truncates each partition, in the order of their numbers, and starts the copy there.
    Rewind(Vec<RewindPoint>),
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RewindPoint {
    pub offset: i64,
    /// The other cluster's leader epoch of the record before it, or -1.
    pub source_epoch: i32,
    /// Whether committed records follow it here.
    pub drops_records: bool,
}

/// What a cluster tells another about a topic that is, or was, a copy.
///
/// Its text is `SOURCE_ID STATE CURRENT_MS PARTITION:OFFSET:EPOCH...`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handover {
    pub source_id: TopicId,
    /// Also true after a rollback.
    pub is_promoted: bool,
    pub is_rolled_back: bool,
    /// For a compacted topic: the copy had everything that the source had at this time.
    pub current_as_of_ms: i64,
    /// An epoch is negative if the copy's last batch does not tell it.
    pub cuts: BTreeMap<u32, LastEpoch>,
}

impl Handover {
    pub fn of(record: &MirroredTopic) -> Handover {
        Handover {
            source_id: record.source_id,
            is_promoted: record.is_promoted(),
            is_rolled_back: record.is_rolled_back(),
            current_as_of_ms: record.current_as_of_ms,
            cuts: record.cuts.clone(),
        }
    }
}

impl fmt::Display for Handover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = u128::from_be_bytes(self.source_id.0);
        let state = if self.is_rolled_back {
            ROLLED_BACK
        } else if self.is_promoted {
            PROMOTED
        } else {
            "copy"
        };
        write!(f, "{id:032x} {state} {}", self.current_as_of_ms)?;
        let mut cuts = self.cuts.iter();
        cuts.try_for_each(|(number, it)| write!(f, " {number}:{}:{}", it.end, it.source_epoch))
    }
}

impl FromStr for Handover {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let cut = |word: &str| {
            let mut numbers = word.split(':');
            let partition = numbers.next()?.parse().ok()?;
            let cut = LastEpoch {
                end: numbers.next()?.parse().ok().filter(|it| *it >= 0)?,
                source_epoch: numbers.next()?.parse().ok()?,
            };
            Some((partition, cut))
        };
        let parse = || {
            let mut words = text.split(' ');
            let source_id = TopicId(u128::from_str_radix(words.next()?, 16).ok()?.to_be_bytes());
            let state = words.next()?;
            Some(Handover {
                source_id,
                is_promoted: state == PROMOTED || state == ROLLED_BACK,
                is_rolled_back: state == ROLLED_BACK,
                current_as_of_ms: words.next()?.parse().ok()?,
                cuts: words.map(cut).collect::<Option<_>>()?,
            })
        };
        parse().ok_or("the handover has an unknown format")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mirror::MirrorState;

    #[test]
    fn a_cut_is_stored_once_and_survives_its_text() {
        let mut record = MirroredTopic {
            mirror: "main".to_owned(),
            source_id: TopicId([10; 16]),
            state: MirrorState::Promoted { end_sum: None },
            first_offsets: BTreeMap::new(),
            stopped: BTreeMap::new(),
            current_as_of_ms: 5,
            last_epochs: BTreeMap::new(),
            awaited_cuts: [(1, LeaderEpoch(4))].into(),
            cuts: BTreeMap::new(),
            rewinds: BTreeMap::new(),
            is_frozen: false,
        };
        for end in [70, 80] {
            record.set_cut(
                1,
                LastEpoch {
                    end,
                    source_epoch: 3,
                },
            );
        }
        assert!(record.awaited_cuts.is_empty());
        let text = Handover::of(&record).to_string();
        assert_eq!(text, "0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a0a promoted 5 1:70:3");
        assert_eq!(text.parse(), Ok(Handover::of(&record)));
        assert!("0a promoted 5 1:-7:3".parse::<Handover>().is_err());
    }
}
