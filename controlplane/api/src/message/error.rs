//! The errors in a controller's responses. Archives hold a variant's position, so new variants go last.

use rkyv::{Archive, Deserialize, Serialize};

/// Why a controller refused. The broker maps each to one Kafka error code, in one place.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ControlError {
    #[error("not the leader of this Raft group")]
    NotLeader { leader: Option<String> },
    #[error("controller quorum unavailable: no majority responded in time")]
    Unavailable,
    #[error("topic already exists")]
    TopicExists,
    #[error("no such topic")]
    UnknownTopic,
    #[error("{0}")]
    InvalidTopic(String),
    #[error("{0}")]
    InvalidPartitions(String),
    #[error("{0}")]
    InvalidReplicationFactor(String),
    #[error("{0}")]
    InvalidAssignment(String),
    #[error("{0}")]
    InvalidConfig(String),
    #[error("{0}")]
    InvalidRequest(String),
    #[error("another live broker is registered under this id")]
    DuplicateBroker,
    #[error("stale broker epoch")]
    StaleBrokerEpoch,
    #[error("no broker is registered under this id")]
    UnknownBroker,
    #[error("the broker belongs to cluster {0}")]
    WrongCluster(String),
    #[error("stale coordinator epoch or group generation")]
    FencedCommit,
    #[error("the operation needs a higher feature level; see `millrace features`")]
    UnsupportedVersion,
    #[error("no such group")]
    UnknownGroup,
    /// More would not fit what the control plane keeps.
    #[error("{0}")]
    LimitReached(String),
    /// A program does not support the cluster's feature level, or one that it is to be raised to.
    #[error("{0}")]
    UnsupportedLevel(String),
    #[error("Attempt to delete a user credential that does not exist")]
    UnknownCredential,
    #[error("the transaction is no longer open")]
    TransactionEnded,
    #[error("the broker was removed from the cluster")]
    RemovedBroker,
    /// A config of the topic or the cluster forbids it.
    #[error("{0}")]
    PolicyViolation(String),
}

impl ControlError {
    /// The same error, without what it says: two programs may word that differently.
    pub fn without_text(&self) -> ControlError {
        let none = String::new;
        match self {
            ControlError::InvalidTopic(_) => ControlError::InvalidTopic(none()),
            ControlError::InvalidPartitions(_) => ControlError::InvalidPartitions(none()),
            ControlError::InvalidReplicationFactor(_) => {
                ControlError::InvalidReplicationFactor(none())
            }
            ControlError::InvalidAssignment(_) => ControlError::InvalidAssignment(none()),
            ControlError::InvalidConfig(_) => ControlError::InvalidConfig(none()),
            ControlError::InvalidRequest(_) => ControlError::InvalidRequest(none()),
            ControlError::WrongCluster(_) => ControlError::WrongCluster(none()),
            ControlError::LimitReached(_) => ControlError::LimitReached(none()),
            ControlError::UnsupportedLevel(_) => ControlError::UnsupportedLevel(none()),
            ControlError::PolicyViolation(_) => ControlError::PolicyViolation(none()),
            ControlError::NotLeader { .. }
            | ControlError::Unavailable
            | ControlError::TopicExists
            | ControlError::UnknownTopic
            | ControlError::DuplicateBroker
            | ControlError::StaleBrokerEpoch
            | ControlError::UnknownBroker
            | ControlError::FencedCommit
            | ControlError::UnsupportedVersion
            | ControlError::UnknownCredential
            | ControlError::TransactionEnded
            | ControlError::RemovedBroker
            | ControlError::UnknownGroup => self.clone(),
        }
    }
}
