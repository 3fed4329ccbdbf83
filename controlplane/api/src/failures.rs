//! Failures that brokers report for `status`. The controllers' leader keeps the recent ones in memory.

use rkyv::{Archive, Deserialize, Serialize};

/// Archives hold a variant's position, so new variants go last.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FailureKind {
    /// A request to the object store failed.
    ObjectStore,
    /// A share group's dead letters were dropped.
    DeadLetters,
    /// A partition leader cannot fetch from a mirror's source.
    Mirror,
    /// The broker is at its connection limit. This kind and the next three need feature level 12.
    RefusedConnection,
    /// A request was beyond a limit on size.
    RefusedRequest,
    /// A client was disconnected because it held memory during a shortage.
    SlowClient,
    /// The broker is close to its memory limit.
    MemoryPressure,
    /// The object store works, but gives no guarantee.
    UnreliableStore,
    BackupLate,
    /// A first copy, or one after a pause, advances.
    BackupCatchingUp,
    /// A stored cut leaves partitions behind, or lacks objects.
    BackupIncomplete,
    /// Several rounds in a row have failed.
    BackupFailed,
    BackupLoadFailed,
    BackupLoadLostRecords,
}
