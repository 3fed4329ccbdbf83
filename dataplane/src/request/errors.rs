//! Why a request cannot be answered at all, and what a client is told when the control plane refuses.

use crate::connection::frame::FrameError;
use control_api::message::ControlError;
use wire::{ApiKey, DecodeError, EncodeError, ErrorCode};

/// Why a request cannot be answered at all. Each ends the connection, as in Kafka.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    #[error("malformed request: {0}")]
    Malformed(#[from] DecodeError),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("unknown or unsupported API key {0}")]
    UnknownApi(i16),
    /// Another broker's, which does not talk Kafka from here on.
    #[error("the connection is an inter-broker replication stream")]
    Stream(Vec<u8>),
    #[error("version {version} of {api:?} is not supported")]
    UnsupportedVersion { api: ApiKey, version: i16 },
    #[error("a request of {0} bytes exceeds the size limit for requests other than Produce")]
    TooLarge(usize),
    #[error("cannot encode the response: {0}")]
    Encode(#[from] EncodeError),
    #[error("a produce request with acks=0 failed; closing the connection to notify the producer")]
    UnacknowledgedFailed,
    /// An EndTxn may be a delayed one that would end the producer's next transaction (KAFKA-17754),
    /// or a replaced broker cannot answer FindCoordinator or InitProducerId.
    #[error(
        "the transactional producer has moved to a newer connection, or this broker was replaced"
    )]
    Superseded,
    #[error("the SASL login was aborted")]
    LoginAborted,
    #[error("too many requests are waiting for the producer's quota")]
    QuotaExceeded,
    #[error("{0}")]
    Unauthenticated(&'static str),
}

/// What a client is told when the control plane refuses.
pub fn control_error_code(error: &ControlError) -> ErrorCode {
    match error {
        ControlError::NotLeader { .. } => ErrorCode::NotController,
        ControlError::Unavailable => ErrorCode::RequestTimedOut,
        ControlError::TopicExists => ErrorCode::TopicAlreadyExists,
        ControlError::UnknownTopic => ErrorCode::UnknownTopicOrPartition,
        ControlError::InvalidTopic(_) => ErrorCode::InvalidTopicException,
        ControlError::InvalidPartitions(_) => ErrorCode::InvalidPartitions,
        ControlError::InvalidReplicationFactor(_) => ErrorCode::InvalidReplicationFactor,
        ControlError::InvalidAssignment(_) => ErrorCode::InvalidReplicaAssignment,
        ControlError::InvalidConfig(_) => ErrorCode::InvalidConfig,
        ControlError::InvalidRequest(_) => ErrorCode::InvalidRequest,
        ControlError::DuplicateBroker => ErrorCode::DuplicateBrokerRegistration,
        ControlError::StaleBrokerEpoch => ErrorCode::StaleBrokerEpoch,
        ControlError::UnknownBroker | ControlError::RemovedBroker => {
            ErrorCode::BrokerIdNotRegistered
        }
        ControlError::WrongCluster(_) => ErrorCode::InconsistentClusterId,
        ControlError::FencedCommit => ErrorCode::IllegalGeneration,
        ControlError::UnsupportedVersion => ErrorCode::UnsupportedVersion,
        ControlError::UnsupportedLevel(_) => ErrorCode::InvalidUpdateVersion,
        ControlError::UnknownCredential => ErrorCode::ResourceNotFound,
        ControlError::UnknownGroup => ErrorCode::GroupIdNotFound,
        ControlError::TransactionEnded => ErrorCode::InvalidTxnState,
        // As Kafka for what is more than a cluster should have.
        ControlError::LimitReached(_) | ControlError::PolicyViolation(_) => {
            ErrorCode::PolicyViolation
        }
    }
}
