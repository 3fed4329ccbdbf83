//! What is asked of a group whose members speak the consumer protocol (KIP-848), and what it answers.

use crate::messages::group::Name;
use crate::security::authorizer::TopicViewer;
use control_api::ids::TopicId;
use std::collections::BTreeSet;
use std::sync::Arc;
use wire::ErrorCode;

pub type Partitions = BTreeSet<(TopicId, u32)>;

/// ConsumerGroupHeartbeat. What is `None` has not changed since the member said it last.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Beat {
    pub member_id: Name,
    pub instance_id: Option<Name>,
    /// That the member is at; 0 for one that joins.
    pub epoch: i32,
    pub rack: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub rebalance_ms: Option<u64>,
    pub topics: Option<BTreeSet<String>>,
    /// Empty for none any more.
    pub regex: Option<String>,
    /// As in Kafka, errors about the group and the member come before this one.
    pub is_regex_invalid: bool,
    /// Limits which topics its pattern matches; `None` without an authorizer.
    pub viewer: Option<TopicViewer>,
    pub assignor: Option<String>,
    pub owned: Option<Partitions>,
}

pub type BeatAnswer = Result<Beaten, ErrorCode>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Beaten {
    pub epoch: i32,
    /// What the member may read from now on; `None` if that is as before.
    pub assignment: Option<Partitions>,
    /// Until its next heartbeat.
    pub interval_ms: u64,
}

/// How a member leaves: it says so in its heartbeat, too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Departure {
    pub member_id: Name,
    pub instance_id: Option<Name>,
    /// It will be back with its instance id, and keeps its partitions until then.
    pub returns: bool,
}

pub struct ConsumerDescriptions(pub Vec<Result<ConsumerDescription, ErrorCode>>);

/// ConsumerGroupDescribe.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerDescription {
    pub state: &'static str,
    pub epoch: i32,
    pub assignment_epoch: i32,
    pub assignor: &'static str,
    pub members: Vec<DescribedConsumer>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedConsumer {
    pub member_id: Name,
    pub instance_id: Option<Name>,
    pub rack: Option<String>,
    pub epoch: i32,
    pub client_id: String,
    pub client_host: String,
    /// Sorted.
    pub topics: Arc<[String]>,
    pub regex: Option<String>,
    /// Includes the partitions that it has yet to revoke.
    pub assigned: Partitions,
    pub target: Partitions,
    /// It has not changed to the consumer protocol yet, or is on its way back.
    pub speaks_classic: bool,
}
