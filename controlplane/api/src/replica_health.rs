//! What brokers report about their disks and replicas, and what controllers know of them (feature level 8).

use crate::ids::{BrokerEpoch, BrokerId, LeaderEpoch, RegisteredBroker, TopicId};
use rkyv::rancor::Fallible;
use rkyv::{Archive, Deserialize, Place, Serialize};

/// A request carries at most this many reports, so that it fits one command.
pub const REPORTS_MAX: usize = 1_000;
/// The sequence of the reports that a shard sends after it has closed its logs, in any order.
/// Each is the [`ReplicaEvent::LogEnd`] of a partition that it led (feature level 11).
pub const FINAL_SEQUENCE: u64 = u64::MAX;

/// A [`LogSummary`] lists at most this many leader epochs.
pub const SUMMARY_EPOCHS_MAX: usize = 16;

/// The version of a data directory. A broker stores a higher one before it reports it, so a directory with a lower generation than the
/// controllers know is an older copy (KIP-966 uses the broker epoch alone).
#[derive(
    Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord,
)]
pub struct DiskGeneration {
    /// The registration of the process that wrote it.
    pub broker_epoch: BrokerEpoch,
    pub sequence: u64,
}

/// An offset and the leader epoch that belongs to it.
#[derive(
    Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash,
)]
pub struct LogPosition {
    pub epoch: LeaderEpoch,
    pub offset: i64,
}

impl LogPosition {
    /// The epoch of an offset that no stored record precedes.
    pub const NO_EPOCH: LeaderEpoch = LeaderEpoch(-1);
}

/// What a replica's log holds while its partition has no leader.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct LogSummary {
    /// Where the newest leader epochs with records start, oldest first. From feature level 10 on, an empty log lists at its end the last
    /// epoch in which it is known to have agreed with the leader.
    pub epochs: Vec<LogPosition>,
    pub log_end: i64,
    /// The log has lost records at its start.
    pub lacks_prefix: bool,
}

impl LogSummary {
    /// The listed epochs that have records.
    pub fn epochs_with_records(&self) -> &[LogPosition] {
        &self.epochs[..self.epochs.partition_point(|it| it.offset < self.log_end)]
    }

    /// The epoch of the last record, and the log end.
    pub fn end(&self) -> LogPosition {
        let last = self.epochs.last();
        LogPosition {
            epoch: last.map_or(LogPosition::NO_EPOCH, |last| last.epoch),
            offset: self.log_end,
        }
    }

    /// Whether every record before `end` is in this log, or was deleted from it. Two logs that share a leader epoch are equal up to the
    /// point where the first of them leaves it (KIP-101).
    pub fn contains(&self, end: LogPosition) -> bool {
        let listed_from = self.epochs.first().map_or(self.log_end, |it| it.offset);
        if end.offset <= listed_from || end.epoch == LogPosition::NO_EPOCH {
            // Epochs never fall, so no deleted record was newer than the last one.
            let is_newer = self.epochs.last().is_some_and(|it| it.epoch < end.epoch);
            return end.offset <= self.log_end && !is_newer;
        }
        let Some(place) = self.epochs.iter().position(|it| it.epoch == end.epoch) else {
            return false;
        };
        let next = self.epochs.get(place + 1);
        end.offset <= next.map_or(self.log_end, |next| next.offset)
    }
}

/// Problems of a replica that last until its broker reports otherwise, or restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaCondition {
    /// Its disk is full or does not respond.
    pub stalled: bool,
    /// It is stalled because its disk is full. Only shown to operators; the second bit of the first byte, from feature level 10 on.
    pub disk_full: bool,
    /// Some of its batches are corrupt or unreadable.
    pub corrupt: bool,
    /// It holds committed records that the leader lacks, and refuses to truncate them.
    pub diverged: bool,
    /// Its log is due for compaction, which fails. This is only shown to operators.
    pub uncleanable: bool,
}

impl ReplicaCondition {
    pub fn is_fit_to_lead(self) -> bool {
        !(self.stalled || self.corrupt || self.diverged)
    }
}

/// Three bytes, as at feature level 8. `uncleanable` is the second bit of the last, and is set only from level 9 on.
impl Archive for ReplicaCondition {
    type Archived = [u8; 3];
    type Resolver = ();

    fn resolve(&self, (): (), out: Place<[u8; 3]>) {
        let last = u8::from(self.diverged) | u8::from(self.uncleanable) << 1;
        let first = u8::from(self.stalled) | u8::from(self.disk_full) << 1;
        out.write([first, self.corrupt.into(), last]);
    }
}

impl<S: Fallible + ?Sized> Serialize<S> for ReplicaCondition {
    fn serialize(&self, _: &mut S) -> Result<(), S::Error> {
        Ok(())
    }
}

impl<D: Fallible + ?Sized> Deserialize<ReplicaCondition, D> for [u8; 3] {
    fn deserialize(&self, _: &mut D) -> Result<ReplicaCondition, D::Error> {
        let [stalled, corrupt, last] = *self;
        Ok(ReplicaCondition {
            stalled: stalled & 1 != 0,
            disk_full: stalled & 2 != 0,
            corrupt: corrupt != 0,
            diverged: last & 1 != 0,
            uncleanable: last & 2 != 0,
        })
    }
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum ReplicaEvent {
    /// Recovery found less than the replica had. `committed` is the last high watermark that it knew.
    Incomplete {
        committed: LogPosition,
    },
    Condition(ReplicaCondition),
    /// The partition has no leader in `leader_epoch`, and the replica is outside the ISR.
    LogEnd {
        leader_epoch: LeaderEpoch,
        log: LogSummary,
    },
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ReplicaReport {
    pub topic: TopicId,
    pub partition: u32,
    pub event: ReplicaEvent,
}

/// The reports of one shard.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ReplicaReports {
    pub broker: RegisteredBroker,
    pub shard: u32,
    /// Rises with each request of the shard, so that one that arrives late or twice changes nothing.
    pub sequence: u64,
    pub reports: Vec<ReplicaReport>,
}

/// The topics of which a broker's previous process has lost the unflushed records (feature level 12).
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct UnflushedReport {
    pub broker: RegisteredBroker,
    pub topics: Vec<TopicId>,
    /// The previous process still ran at this index.
    pub metadata_index: u64,
}

/// What controllers know about the replicas of a partition beyond its metadata.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct PartitionHealth {
    pub topic: TopicId,
    pub partition: u32,
    /// The leader epoch of the last election that was allowed to lose committed records.
    pub unclean_epoch: Option<LeaderEpoch>,
    /// Replicas whose logs have failed.
    pub failed: Vec<BrokerId>,
    pub conditions: Vec<(BrokerId, ReplicaCondition)>,
    /// Brokers that had a complete replica on a disk that they now run without.
    pub absent_disks: Vec<BrokerId>,
}

/// The high watermark of one replica, with the epoch of the record before it.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredWatermark {
    pub topic: TopicId,
    pub partition: u32,
    pub committed: LogPosition,
}

/// What a broker stores about its data directory as a whole.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaCheckpoint {
    pub generation: DiskGeneration,
    pub watermarks: Vec<StoredWatermark>,
}

crate::formats! { struct ReplicaCheckpoint: 124 }

#[cfg(test)]
mod tests {
    use super::*;

    fn at(epoch: i32, offset: i64) -> LogPosition {
        let epoch = LeaderEpoch(epoch);
        LogPosition { epoch, offset }
    }

    #[test]
    fn a_log_contains_its_prefixes_and_no_other_history() {
        let log = LogSummary {
            epochs: vec![at(2, 10), at(5, 40)],
            log_end: 60,
            lacks_prefix: false,
        };
        for prefix in [at(0, 10), at(2, 40), at(5, 60), at(-1, 60)] {
            assert!(log.contains(prefix), "{prefix:?}");
        }
        for other in [
            at(0, 11),
            at(2, 41),
            at(3, 45),
            at(5, 61),
            at(-1, 61),
            at(6, 4),
        ] {
            assert!(!log.contains(other), "{other:?}");
        }
    }
}
