//! The requests that a transaction coordinator serves and its responses, and the other transaction messages of the mesh.

use crate::log::Offset;
use control_api::transactions::calls::{AdmitRequest, Admitted, MarkerSafety};
use control_api::transactions::{PartitionId, Producer};
use wire::ErrorCode;

/// A request to the shard that coordinates a transactional id. `connection` rises with the time at which this broker accepted the
/// client's connection.
#[derive(Clone, Debug, PartialEq)]
pub enum CoordinatorRequest {
    /// The response is `Producer`.
    Init {
        transactional_id: String,
        timeout_ms: i32,
        current: Option<Producer>,
        connection: u64,
    },
    /// The response is `Admitted`. There is no connection if a partition leader asks.
    Admit {
        request: AdmitRequest,
        connection: Option<u64>,
    },
    /// The response is `Producer` or `Superseded`.
    End {
        transactional_id: String,
        producer: Producer,
        commit: bool,
        /// True from EndTxn version 5 on.
        bumps_epoch: bool,
        connection: u64,
    },
    /// The response is `Described`.
    Describe(String),
    /// The response is `Listed`: a bounded page ordered by coordinator shard and id, without partitions. An empty page is the end.
    List { after: Option<String> },
    /// As `List`, without the idle ids.
    ListActive { after: Option<String> },
}

#[derive(Clone, Debug, PartialEq)]
pub enum CoordinatorResponse {
    Producer(Producer),
    Admitted(Admitted),
    Described(TransactionDescription),
    Listed(Vec<TransactionDescription>),
    /// The producer has used a newer connection since, so the handler closes this one (KAFKA-17754).
    Superseded,
}

/// A transactional id as tools see it.
#[derive(Clone, Debug, PartialEq)]
pub struct TransactionDescription {
    pub id: String,
    /// Kafka's name of the state.
    pub state: &'static str,
    pub producer: Producer,
    pub timeout_ms: i32,
    /// -1 without a transaction.
    pub started_ms: i64,
    pub partitions: Vec<PartitionId>,
}

/// Errors are those of the newest request version. Handlers translate them for older ones.
pub type CoordinatorAnswer = Result<CoordinatorResponse, ErrorCode>;

/// The safety that a marker has reached.
pub type MarkerResult = Result<MarkerSafety, ErrorCode>;

/// The result of an operator's abort.
pub struct AbortAnswer(pub Result<(), ErrorCode>);

/// For each partition in order, the first offset of the producer's open transaction.
pub struct FirstOffsets(pub Vec<Option<Offset>>);
