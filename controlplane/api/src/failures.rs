//! Failures that brokers report for `status`. The controllers' leader keeps the recent ones in memory.

use rkyv::{Archive, Deserialize, Serialize};

/// A text of [`FailureKind::ObjectStore`] that goes on with one word, a colon and the finding.
pub const BACKUP_PREFIX: &str = "backup ";
/// A text of [`FailureKind::ObjectStore`] about a store that works but gives no guarantee.
pub const UNRELIABLE_STORE_PREFIX: &str = "unreliable: ";

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FailureKind {
    /// A request to the object store failed.
    ObjectStore,
    /// A share group's dead letters were dropped.
    DeadLetters,
    /// A partition leader cannot fetch from a mirror's source.
    Mirror,
    /// The broker is at its connection limit. This kind and the later ones need feature level 12.
    RefusedConnection,
    /// A request was beyond a limit on size.
    RefusedRequest,
    /// A client was disconnected because it held memory during a shortage.
    SlowClient,
    /// The broker is close to its memory limit.
    MemoryPressure,
}
