//! The requests that brokers send each other, and their responses. Errors are Kafka's error codes.

use control_api::ids::{RegisteredBroker, TopicId};
use control_api::transactions::PartitionId;
use control_api::transactions::calls::{AdmitRequest, Admitted, MarkerSafety, WriteMarkersRequest};
use rkyv::{Archive, Deserialize, Serialize};

use super::backup::{BackupRequest, BackupResponse};
use super::compat;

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
    /// Asks whether the sender is fenced, and which of these topics exist (`replica/probe.rs`).
    Probe {
        broker: RegisteredBroker,
        topics: Vec<TopicId>,
    },
    Backup(BackupRequest),
    /// Asks the leader of `_schemas` for the ids of a subject, or of all with a prefix. Level 12.
    ListSchemaIds {
        topic: TopicId,
        name: String,
        is_prefix: bool,
    },
    /// As `ListSchemaIds`, with each id's GUID. Level 13.
    ListSchemas {
        topic: TopicId,
        name: String,
        is_prefix: bool,
    },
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
    Backup(BackupResponse),
    Probed(ProbeResponse),
    SchemaIds(Vec<i32>),
    Schemas(Vec<(i32, [u8; 16])>),
}

/// What a peer knows about the broker that probes it. New variants go last.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum ProbeResponse {
    /// The peer's metadata is current, and shows the sender as unfenced.
    Unfenced,
    /// The peer reaches no controller either, and its metadata shows the sender as unfenced.
    Supported,
    /// The peer does not know the sender's registration, or cannot tell whether it is still fenced.
    Unsupported,
    Fenced {
        /// For each topic of the probe in order, whether it exists.
        topics_exist: Vec<bool>,
    },
}

impl ProbeResponse {
    /// Decodes the response to a probe. `None` if it has an unexpected kind.
    pub(crate) fn decode(response: BrokerResponse) -> Option<ProbeResponse> {
        if let BrokerResponse::Probed(probed) = response {
            return Some(probed);
        }
        compat::upgrade(response)
    }
}

control_api::formats! {
    enum BrokerRequest {
        184 Admit(AdmitRequest),
        185 WriteMarkers(WriteMarkersRequest),
        186 Append { partition: PartitionId, batch: Vec<u8> },
        187 ListEnds(Vec<PartitionId>),
        182 Probe { broker: RegisteredBroker, topics: Vec<TopicId> },
        180 Backup(BackupRequest),
        178 ListSchemaIds { topic: TopicId, name: String, is_prefix: bool },
        176 ListSchemas { topic: TopicId, name: String, is_prefix: bool },
    }
}

control_api::formats! {
    enum BrokerResponse {
        188 Admitted(Admitted),
        189 MarkersWritten(Vec<Result<MarkerSafety, i16>>),
        190 Failed(i16),
        191 Appended,
        183 Ends(Vec<Result<i64, i16>>),
        181 Backup(BackupResponse),
        179 Probed(ProbeResponse),
        177 SchemaIds(Vec<i32>),
        175 Schemas(Vec<(i32, [u8; 16])>),
    }
    below 12 write compat::downgrade;
}
