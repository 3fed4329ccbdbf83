//! Counts what the faults of a history really did. A fault that is drawn but never takes effect tests nothing.

use std::cell::RefCell;
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    RecordDeletedBySize,
    RecordDeletedByAge,
    SegmentRecycled,
    JournalWritten,
    JournalFull,
    FlipInJournal,
    JournalHeaderOrMarkerLost,
    JournalEntriesDestroyed,
    DeleteRecordsAcknowledged,
    /// A replica's log start was found inside a batch at the end of a history.
    LogStartInsideBatch,
    /// An operator's unclean election chose a replica that lacked acknowledged records.
    UncleanElectionLostRecords,
    /// That replica's log ended before the start of the former leader's log.
    LogStartBeyondNewLeader,
    /// A restored disk lacked committed records.
    RestoredCopyOfStoppedBroker,
    RestoredCopyOfRunningBroker,
    /// The damaged replica was the last one in the ISR.
    LastInSyncReplicaDamaged,
    FlipInClosedSegment,
    FlipInActiveSegment,
    FlipInBatchHeader,
    FlipInIndex,
    FlipInCheckpoint,
    FlipInBrokerCheckpoint,
    FlipWhileRunning,
    SegmentRemoved,
    IndexRemoved,
    CheckpointRemoved,
    BrokerCheckpointRemoved,
    DirectoryRemoved,
    /// A replica that had lost records holds them again.
    ReplicaRepaired,
    /// A running broker lost a leadership while its disk hung.
    LeaderLeftHungDisk,
    LeaderLeftFullDisk,
    ReplicationConnectionSilenced,
    ClientConnectionSilenced,
    /// Retention had emptied a replica that was outside the ISR and could still be elected.
    EligibleReplicaEmptied,
    CleanerPass,
    CleanerPassFailed,
    TombstoneRemoved,
    /// A follower's log ended inside an empty batch of its leader.
    FillerTrimmed,
    /// A follower emptied its log, because it ended below the tombstone floor or had to be truncated in its cleaned part.
    LogBelowFloorDiscarded,
    CleanedLogTruncated,
    /// A corrupt segment was written anew with the leader's batches.
    CompactedSegmentRebuilt,
    FlipInCleanerFile,
    CleanerFileRemoved,
    /// At the end of a history, all replicas held only the last value of each key.
    PartitionFullyCleaned,
    TransactionCommittedV1,
    TransactionCommittedV2,
    TransactionAborted,
    /// Its producer stopped, and no other instance took the transactional id.
    TransactionAbandoned,
    /// A producer that was still running found its transaction expired.
    TransactionTimedOut,
    ZombieFenced,
    /// A request of a transaction was sent again after that had ended.
    RequestRepeated,
    /// OffsetFetch with `require_stable` was refused.
    OffsetUnstable,
    CommittedRecordRead,
    CommittedReadFromFollower,
    AbortedRecordSkipped,
    AbortedRecordCompacted,
    /// The balancer started a move for this reason.
    DeadReplicaReplaced,
    ReplicaDecommissioned,
    DiskRelieved,
    LoadEvenedOut,
    /// It gave one of its moves another target.
    MoveRedirected,
    ObjectStored,
    ObjectRead,
    ObjectDeleted,
    StoreRequestFailed,
    StoreResponseLost,
    /// The request took effect after its broker had been told that it failed.
    StoreRequestLate,
    StoreRequestSlow,
    FlipInStoreResponse,
    ShareAcknowledged,
    ShareRedelivered,
    DeadLetterWritten,
    MirroredRecordCompared,
    MirroredAbortSkipped,
    /// A mirror stopped a partition, and the operator had its topic copied again.
    MirroredTopicRecopied,
    MirroredTopicPromoted,
    /// A promoted partition had records in the destination's object store.
    TieredCopyPromoted,
    MovedBetweenShards,
    BrokerClockMinutesAhead,
    BrokerClockJumped,
    ControllerClockJumped,
    DataDirectoryVanished,
    PartitionDirectoryVanished,
    LargestOwnerRefused,
    OldCommitRepeated,
    PackedIdEvicted,
    ControllersRestored,
    /// A restore had the marker of a transaction whose partition could not take it before.
    StalledMarkerRestored,
    UnknownTransactionReported,
    MissingReplicaAdded,
    BackupRestored,
    /// The restored cluster's own backup was restored too.
    BackupRestoredTwice,
    ClusterRestoredToTime,
    PartitionRestoredToTime,
    /// A restored cut had left a partition behind.
    PartitionBehindCut,
    RestoredRecordCompared,
    RestoredTransactionCompared,
    /// A restore ended a transaction that was open at the cut.
    RestoreWroteMarker,
    TopicUndeleted,
    /// Another topic had been created under its name.
    TopicUndeletedOverAnother,
    /// A broker lost its disk or its power, or had a full disk, while the topic was deleted.
    DeletedTopicSurvivedLoss,
    TopicReplaced,
    /// A transaction had ended while one of its topics was deleted.
    MarkerMissedWhileDeleted,
    RetainedTopicErased,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage(RefCell<BTreeMap<Effect, u64>>);

impl Coverage {
    pub fn count(&self, effect: Effect) {
        self.add(effect, 1);
    }

    pub fn add(&self, effect: Effect, count: u64) {
        if count > 0 {
            *self.0.borrow_mut().entry(effect).or_default() += count;
        }
    }

    pub fn merge(&self, other: &Coverage) {
        for (effect, count) in other.counts() {
            self.add(effect, count);
        }
    }

    /// Leaves this one empty.
    pub fn take(&self) -> Coverage {
        Coverage(RefCell::new(self.0.take()))
    }

    /// The effects that occurred, and how often.
    pub fn counts(&self) -> BTreeMap<Effect, u64> {
        self.0.borrow().clone()
    }
}
