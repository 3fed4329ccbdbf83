//! Storage findings that wait for an operator: lost records, stray partitions and full controllers (feature level 10).

use crate::ids::{BrokerId, TopicId};
use rkyv::{Archive, Deserialize, Serialize};

/// Why a partition may lack acknowledged records. New variants go last.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum LossCause {
    /// Recovery found files of the only replica corrupt or missing.
    DamagedFiles,
    /// The only replica is in an older copy of the data directory, or in one without a readable replica checkpoint.
    OlderCopy,
    /// The broker of the only replica has another disk id.
    OtherDisk,
    /// A replica that had lost records was elected before another one could repair it.
    DamagedLeader,
    /// A leader was elected although no replica was known to have every committed record.
    UncleanElection,
    /// Every holder had lost records, and the longest log of another replica was elected.
    DamagedHolders,
    /// A restore could not bring back all of its records. It needs feature level 12.
    IncompleteBackup,
    /// A broker lost its power or its shared memory while it acknowledged records before flushing them (feature level 12).
    UnflushedRecords,
    /// A transaction was aborted because restored controllers did not know how it had ended
    /// (feature level 13).
    UnknownTransaction,
}

/// The latest unacknowledged loss of a partition.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct DataLoss {
    pub broker: BrokerId,
    pub cause: LossCause,
    /// The index of the command that recorded it.
    pub index: u64,
}

/// What a broker's `stray/` directory holds.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StrayTotals {
    pub partitions: u64,
    pub bytes: u64,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct StorageHealth {
    pub losses: Vec<(TopicId, u32, DataLoss)>,
    /// Only brokers that have stray partitions.
    pub strays: Vec<(BrokerId, StrayTotals)>,
    /// By the limits and the memory of the controller that responds.
    pub refuses_new_groups: bool,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageChange {
    /// Forgets the losses of one topic or of all. Those after `index_max` stay, because the operator has not seen them.
    AcknowledgeLosses {
        topic: Option<TopicId>,
        index_max: u64,
    },
    ReportStrays {
        broker: BrokerId,
        totals: StrayTotals,
    },
}
