//! What brokers ask each other for transactions.

use super::{Marker, PartitionId, Producer};
use rkyv::{Archive, Deserialize, Serialize};

/// What the coordinator does with partitions that are not in the transaction yet.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AdmitMode {
    /// Adds them, for AddPartitionsToTxn and AddOffsetsToTxn.
    Add,
    /// Adds them, for Produce and TxnOffsetCommit of transaction version 2 (KIP-890). The caller
    /// appends the previous commit marker where [`Admitted::missing`] says so.
    AddImplicitly,
    /// Reports them as missing.
    Verify,
}

/// Asks the coordinator whether a producer may write to these partitions.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct AdmitRequest {
    pub transactional_id: String,
    pub producer: Producer,
    /// Empty when the producer commits offsets.
    pub partitions: Vec<PartitionId>,
    pub mode: AdmitMode,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Admitted {
    /// The number of the open transaction.
    pub number: i32,
    /// With [`AdmitMode::Verify`], the partitions that are not in the transaction. With
    /// [`AdmitMode::AddImplicitly`], those that may lack the [`Marker::commit_before`] it.
    pub missing: Vec<PartitionId>,
}

/// How durable a marker is. The later variant implies the earlier one.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MarkerSafety {
    /// It is below the high watermark.
    Visible,
    /// Every in-sync replica has flushed it, also with `write.caching`.
    Flushed,
}

/// Asks a leader to append markers, and to respond once they are as durable as `safety`.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct WriteMarkersRequest {
    pub markers: Vec<(PartitionId, Marker)>,
    pub safety: MarkerSafety,
}
