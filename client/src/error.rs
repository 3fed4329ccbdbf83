//! The errors of a request, and which of them a retry can resolve.

use anyhow::Result;
use std::fmt;
use wire::{ApiKey, ErrorCode};

/// What a broker answered instead of doing what it was asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusal(pub i16);

impl fmt::Display for Refusal {
    /// The name, which is what one searches for.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match ErrorCode::from_i16(self.0) {
            Some(known) => formatter.write_str(known.name()),
            None => write!(formatter, "error code {}", self.0),
        }
    }
}

impl std::error::Error for Refusal {}

impl Refusal {
    /// Whether it is how a partition answers whose leader is just being found.
    pub fn is_passing(self) -> bool {
        matches!(
            ErrorCode::from_i16(self.0),
            Some(
                ErrorCode::NotLeaderOrFollower
                    | ErrorCode::LeaderNotAvailable
                    | ErrorCode::UnknownTopicOrPartition
            )
        )
    }
}

/// The context of an error in connecting to a broker or in exchanging a request with it.
#[derive(Debug)]
pub struct Unreachable(pub(crate) String);

impl fmt::Display for Unreachable {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "cannot reach the broker at {}", self.0)
    }
}

/// TLS or SASL failed for a reason that a retry does not resolve.
#[derive(Debug)]
pub(crate) struct Rejected(pub(crate) String);

impl fmt::Display for Rejected {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for Rejected {}

pub(crate) fn connection_failure(address: &str, error: anyhow::Error) -> anyhow::Error {
    match error.downcast::<Rejected>() {
        Ok(rejected) => anyhow::anyhow!("cannot connect to the broker at {address}: {rejected}"),
        Err(error) => error.context(Unreachable(address.to_owned())),
    }
}

/// Whether the broker's authorizer denied the request.
pub fn is_denied(error: &anyhow::Error) -> bool {
    denied_resource(error).is_some()
}

fn denied_resource(error: &anyhow::Error) -> Option<&'static str> {
    match code_of(error)? {
        ErrorCode::TopicAuthorizationFailed => Some("topic"),
        ErrorCode::GroupAuthorizationFailed => Some("group"),
        ErrorCode::ClusterAuthorizationFailed => Some("cluster"),
        ErrorCode::TransactionalIdAuthorizationFailed => Some("transactional id"),
        _ => None,
    }
}

/// Adds to a denial the permission that the request needs.
pub fn name_permission(api: ApiKey, error: anyhow::Error) -> anyhow::Error {
    let Some(resource) = denied_resource(&error) else {
        return error;
    };
    let (operation, resource) = match (api, resource) {
        (ApiKey::InitProducerId, "transactional id") => ("Write", resource),
        (ApiKey::Produce | ApiKey::InitProducerId, _) => ("Write", "topic"),
        (ApiKey::Fetch | ApiKey::OffsetCommit | ApiKey::DescribeProducers, _)
        | (ApiKey::ConsumerGroupHeartbeat, "group") => ("Read", resource),
        (ApiKey::OffsetDelete | ApiKey::DeleteShareGroupOffsets, "group") => ("Delete", resource),
        (
            ApiKey::ShareFetch
            | ApiKey::ShareAcknowledge
            | ApiKey::AlterShareGroupOffsets
            | ApiKey::OffsetDelete
            | ApiKey::DeleteShareGroupOffsets,
            _,
        )
        | (ApiKey::ShareGroupHeartbeat, "group") => ("Read", resource),
        (ApiKey::CreateTopics, _) => ("Create", resource),
        (ApiKey::DeleteTopics | ApiKey::DeleteGroups | ApiKey::DeleteRecords, _) => {
            ("Delete", resource)
        }
        (ApiKey::DescribeConfigs | ApiKey::DescribeClientQuotas, _) => {
            ("DescribeConfigs", resource)
        }
        (ApiKey::IncrementalAlterConfigs | ApiKey::AlterClientQuotas, _) => {
            ("AlterConfigs", resource)
        }
        (
            ApiKey::CreatePartitions
            | ApiKey::AlterPartitionReassignments
            | ApiKey::ElectLeaders
            | ApiKey::WriteTxnMarkers
            | ApiKey::CreateAcls
            | ApiKey::DeleteAcls
            | ApiKey::AlterUserScramCredentials,
            _,
        ) => ("Alter", resource),
        _ => ("Describe", resource),
    };
    error.context(format!("{operation} on the {resource} is required"))
}

/// Turns the error code of a response into an error, explained by the broker's message or by ours.
pub fn check(code: i16, message: Option<&str>) -> Result<()> {
    if code == 0 {
        return Ok(());
    }
    let error = anyhow::Error::new(Refusal(code));
    let message = message.map(|text| text.trim_end_matches('.'));
    let message = message.filter(|text| !text.is_empty());
    let text = match ErrorCode::from_i16(code) {
        // It also means that a group cannot change its protocol, which only the broker's message tells.
        Some(ErrorCode::GroupIdNotFound) => message.or(explanation(code)),
        _ => explanation(code).or(message),
    };
    match text {
        Some(text) => Err(error.context(text.to_owned())),
        None => Err(error),
    }
}

fn explanation(code: i16) -> Option<&'static str> {
    Some(match ErrorCode::from_i16(code)? {
        ErrorCode::UnknownTopicOrPartition => "the topic or partition does not exist",
        ErrorCode::GroupIdNotFound => "the group does not exist",
        ErrorCode::NonEmptyGroup | ErrorCode::UnknownMemberId => {
            "the group has active members; stop them first"
        }
        ErrorCode::GroupSubscribedToTopic => {
            "members of the group subscribe to the topic; stop them first"
        }
        ErrorCode::MessageTooLarge => {
            "a record is larger than the topic's max.message.bytes, or than Millrace's limit of 16 MiB"
        }
        ErrorCode::TopicAuthorizationFailed
        | ErrorCode::GroupAuthorizationFailed
        | ErrorCode::TransactionalIdAuthorizationFailed
        | ErrorCode::ClusterAuthorizationFailed => "permission denied",
        ErrorCode::TransactionalIdNotFound => "the transactional id does not exist",
        ErrorCode::SecurityDisabled => {
            "the broker has no authorizer; start it with --authorizer-class-name standard"
        }
        ErrorCode::InvalidGroupId => "the group's name is empty or too long",
        ErrorCode::CoordinatorNotAvailable => {
            "no coordinator is available; see `millrace cluster status`"
        }
        ErrorCode::NotEnoughReplicas | ErrorCode::NotEnoughReplicasAfterAppend => {
            "fewer replicas than min.insync.replicas are in sync; see `millrace cluster status`"
        }
        _ => return None,
    })
}

/// The Kafka error code behind an error, if a broker returned one.
pub fn code_of(error: &anyhow::Error) -> Option<ErrorCode> {
    ErrorCode::from_i16(error.downcast_ref::<Refusal>()?.0)
}

pub fn is_retriable(error: &anyhow::Error) -> bool {
    error.is::<Unreachable>()
        || matches!(
            code_of(error),
            Some(
                // A leader can learn of a new partition later than the broker that named it.
                ErrorCode::UnknownTopicOrPartition
                    | ErrorCode::LeaderNotAvailable
                    | ErrorCode::NotLeaderOrFollower
                    | ErrorCode::OffsetNotAvailable
                    | ErrorCode::ReplicaNotAvailable
                    | ErrorCode::RequestTimedOut
                    | ErrorCode::KafkaStorageError
                    | ErrorCode::NotEnoughReplicas
                    | ErrorCode::NotEnoughReplicasAfterAppend
                    | ErrorCode::CoordinatorLoadInProgress
                    | ErrorCode::CoordinatorNotAvailable
                    | ErrorCode::NotCoordinator
                    | ErrorCode::ConcurrentTransactions
            )
        )
}
