//! The durable delivery state of share groups (KIP-932), and the calls of partition leaders that change it. Needs feature level 10.
//!
//! ```text
//! Claim   --> a token, and the stored state
//! Write   --> replaces the state, if the token is still the newest
//! Delta   --> the same, with only the ranges that differ from the previous write
//! Check   --> whether the token is still the newest
//! ```
//! A later claim, a reset and a deletion all invalidate a token, so one leader at a time owns the state.

use crate::ids::TopicId;
use rkyv::{Archive, Deserialize, Serialize};

pub type PartitionId = (TopicId, u32);

/// The start offset of a partition to which `share.auto.offset.reset` has not been applied yet.
pub const NO_START: i64 = -1;

/// What a share group has done with the records of one partition. Locks are not stored.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct DeliveryState {
    /// Every record below it is finished or deleted.
    pub start: i64,
    /// The last leader epochs of the log that the offsets refer to, each with its first offset. Empty if an operator chose the start.
    pub log_epochs: Vec<(i32, i64)>,
    /// Sorted and disjoint. An offset in no range has never been delivered.
    pub ranges: Vec<StoredRange>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredRange {
    pub first: i64,
    /// Exclusive.
    pub end: i64,
    pub status: RangeStatus,
    pub deliveries: i16,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum RangeStatus {
    Available,
    /// The records wait to be written to the dead-letter topic.
    DeadLetter(DeadLetterCause),
    Finished,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeadLetterCause {
    Rejected,
    Exhausted,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ShareChange {
    pub group: String,
    pub partition: PartitionId,
    pub action: ShareAction,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum ShareAction {
    /// `request` identifies the process and its leader epoch, so that a repeated or delayed claim gets the same token.
    Claim {
        leader_epoch: i32,
        request: u64,
    },
    /// A write with a lower sequence number than the stored one changes nothing.
    Write {
        token: u64,
        sequence: u64,
        state: DeliveryState,
    },
    Check {
        token: u64,
    },
    /// A write whose ranges replace only the stored ones that they overlap. It is fenced unless the
    /// stored write has `base_sequence`. From feature level 11 on.
    Delta {
        token: u64,
        sequence: u64,
        base_sequence: u64,
        state: DeliveryState,
    },
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum ShareOutcome {
    Claimed {
        token: u64,
        state: DeliveryState,
    },
    Done,
    /// The token or the leader epoch is not the newest.
    Fenced,
    /// The group has never subscribed to the partition, or its state was deleted.
    Unknown,
    /// The controllers have no room for more ranges.
    Full,
}

/// An operator's change of an empty share group. It creates the group if there is none.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct ShareReset {
    pub starts: Vec<(PartitionId, i64)>,
    pub deleted_topics: Vec<TopicId>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareSummary {
    pub partition: PartitionId,
    pub start: i64,
    /// Of the last claim.
    pub leader_epoch: i32,
    /// The number of finished offsets above `start`.
    pub finished: i64,
}

impl DeliveryState {
    pub fn starting_at(start: i64) -> DeliveryState {
        DeliveryState {
            start,
            log_epochs: Vec::new(),
            ranges: Vec::new(),
        }
    }

    /// Forgets everything from this offset on, because the log has other records there by now.
    pub fn truncate(&mut self, end: i64) {
        self.start = self.start.min(end);
        self.ranges.retain_mut(|range| {
            range.end = range.end.min(end);
            range.first < range.end
        });
    }

    pub fn finished(&self) -> i64 {
        let ranges = self.ranges.iter();
        let finished = ranges.filter(|range| range.status == RangeStatus::Finished);
        finished.map(|range| range.end - range.first).sum()
    }
}

impl ShareChange {
    /// An upper bound of its size in a request.
    pub fn bytes(&self) -> usize {
        let ranges = match &self.action {
            ShareAction::Write { state, .. } | ShareAction::Delta { state, .. } => {
                size_of_val(&state.ranges[..]) + size_of_val(&state.log_epochs[..])
            }
            ShareAction::Claim { .. } | ShareAction::Check { .. } => 0,
        };
        size_of::<ShareChange>() + self.group.len() + ranges
    }
}

impl ShareSummary {
    /// The offsets below `end` that are not finished. `None` while there is no start offset.
    pub fn lag(&self, end: i64) -> Option<i64> {
        (self.start >= 0).then(|| (end - self.start).saturating_sub(self.finished).max(0))
    }
}
