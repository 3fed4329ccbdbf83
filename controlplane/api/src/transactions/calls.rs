//! The requests that brokers send each other for transactions and share groups, and their responses.
//!
//! They are sent only from feature level 9 on, and those of share groups from level 10 on. Errors travel as Kafka error codes.

use super::{Marker, PartitionId, Producer};
use rkyv::{Archive, Deserialize, Serialize};

/// What the coordinator does with partitions that are not in the transaction yet.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AdmitMode {
    /// Adds them, for AddPartitionsToTxn and AddOffsetsToTxn.
    Add,
    /// Adds them, for Produce and TxnOffsetCommit of transaction version 2 (KIP-890).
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
    /// With [`AdmitMode::Verify`], the partitions that are not in the transaction.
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

#[derive(Clone, Debug, PartialEq)]
pub enum BrokerRequest {
    Admit(AdmitRequest),
    WriteMarkers(WriteMarkersRequest),
    /// Appends one batch of dead letters with `acks=all`.
    Append {
        partition: PartitionId,
        batch: Vec<u8>,
    },
    /// Asks a leader for high watermarks.
    ListEnds(Vec<PartitionId>),
}

#[derive(Clone, Debug, PartialEq)]
pub enum BrokerResponse {
    Admitted(Admitted),
    /// For each marker in order, the safety that it has reached or an error code.
    MarkersWritten(Vec<Result<MarkerSafety, i16>>),
    /// The error code of the whole request.
    Failed(i16),
    Appended,
    /// For each partition in order, its high watermark or an error code.
    Ends(Vec<Result<i64, i16>>),
}

crate::formats! {
    enum BrokerRequest {
        184 Admit(AdmitRequest),
        185 WriteMarkers(WriteMarkersRequest),
        186 Append { partition: PartitionId, batch: Vec<u8> },
        187 ListEnds(Vec<PartitionId>),
    }
}

crate::formats! {
    enum BrokerResponse {
        188 Admitted(Admitted),
        189 MarkersWritten(Vec<Result<MarkerSafety, i16>>),
        190 Failed(i16),
        191 Appended,
        183 Ends(Vec<Result<i64, i16>>),
    }
}
