//! Failures that brokers report for `status`. The controllers' leader keeps the recent ones in memory.

use rkyv::{Archive, Deserialize, Serialize};

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FailureKind {
    /// A request to the object store failed.
    ObjectStore,
    /// A share group's dead letters were dropped.
    DeadLetters,
    /// A partition leader cannot fetch from a mirror's source.
    Mirror,
}
