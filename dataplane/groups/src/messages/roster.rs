//! The requests to the coordinator of a share group (KIP-932) or a Streams group (KIP-1071), and its responses.

use control_api::groups::roster::{MemberInfo, Roster, RosterKind, Task};
use control_api::groups::topology::{InternalTopic, Topology};
use control_api::share::PartitionId;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use wire::ErrorCode;

/// Member epochs with a special meaning.
pub const JOINING: i32 = 0;
pub const LEAVING: i32 = -1;
/// A static member leaves, and keeps its tasks until it returns.
pub const AWAY: i32 = -2;

/// Here and in [`StreamsHeartbeat`], `None` means that the value has not changed.
#[derive(Clone, Debug)]
pub struct Heartbeat {
    pub member_id: Arc<str>,
    pub epoch: i32,
    pub rack: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub body: HeartbeatBody,
}

#[derive(Clone, Debug)]
pub enum HeartbeatBody {
    Share { topics: Option<BTreeSet<String>> },
    Streams(Box<StreamsHeartbeat>),
}

#[derive(Clone, Debug, Default)]
pub struct StreamsHeartbeat {
    pub instance_id: Option<String>,
    pub rebalance_ms: Option<u64>,
    pub topology: Option<Topology>,
    /// Active, standby and warm-up tasks.
    pub owned: Option<[NamedTasks; 3]>,
    pub process_id: Option<String>,
    pub endpoint: Option<(String, u16)>,
    pub tags: Option<BTreeMap<String, String>>,
    pub task_offsets: Option<Vec<(String, i32, i64)>>,
    pub task_end_offsets: Option<Vec<(String, i32, i64)>>,
    pub requests_shutdown: bool,
    pub endpoint_epoch: i32,
}

/// Partition numbers by subtopology id or by topic name.
pub type NamedTasks = Vec<(String, Vec<i32>)>;

pub type RosterAnswer = Result<HeartbeatReply, Refusal>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub error: ErrorCode,
    pub message: Option<Cow<'static, str>>,
}

/// The fields of the other group type keep their defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeartbeatReply {
    pub epoch: i32,
    pub interval_ms: u64,
    /// Of a share group's member, if it may not know them.
    pub partitions: Option<BTreeSet<PartitionId>>,
    pub streams: Box<StreamsReply>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamsReply {
    /// Active and standby tasks, if the member may not know them.
    pub tasks: Option<[NamedTasks; 2]>,
    pub statuses: Vec<(StreamsStatus, String)>,
    /// The caller creates them, with its client's permissions.
    pub missing_topics: Vec<InternalTopic>,
    pub endpoint_epoch: i32,
    pub endpoints: Option<Vec<EndpointPartitions>>,
}

/// Kafka's status codes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamsStatus {
    StaleTopology = 0,
    MissingSourceTopics = 1,
    IncorrectlyPartitionedTopics = 2,
    MissingInternalTopics = 3,
    ShutdownApplication = 4,
    AssignmentDelayed = 5,
    MissingClientTags = 6,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndpointPartitions {
    pub endpoint: (String, u16),
    /// The input partitions of the member's active and standby tasks.
    pub partitions: [NamedTasks; 2],
}

pub struct RosterDescriptions(pub Vec<Result<RosterDescription, ErrorCode>>);

#[derive(Clone, Debug)]
pub struct RosterDescription {
    pub state: &'static str,
    pub assignment_epoch: i32,
    pub roster: Roster,
    /// For each member of a Streams group, in order.
    pub progress: Vec<TaskProgress>,
}

/// What a Streams coordinator knows about a member and does not store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskProgress {
    pub target: TaskSets,
    pub offsets: BTreeMap<Task, i64>,
    pub end_offsets: BTreeMap<Task, i64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskSets {
    pub active: BTreeSet<Task>,
    pub standby: BTreeSet<Task>,
}

impl Heartbeat {
    pub fn kind(&self) -> RosterKind {
        match self.body {
            HeartbeatBody::Share { .. } => RosterKind::Share,
            HeartbeatBody::Streams(_) => RosterKind::Streams,
        }
    }

    /// Copies the sender's identity to its record.
    pub(crate) fn identify(&self, info: &mut MemberInfo) {
        (*self.member_id).clone_into(&mut info.id);
        info.client_id.clone_from(&self.client_id);
        info.client_host.clone_from(&self.client_host);
        if self.rack.is_some() {
            info.rack.clone_from(&self.rack);
        }
    }
}

impl Refusal {
    pub fn new(error: ErrorCode, message: impl Into<Cow<'static, str>>) -> Refusal {
        let message = Some(message.into());
        Refusal { error, message }
    }

    pub fn invalid(message: impl Into<Cow<'static, str>>) -> Refusal {
        Refusal::new(ErrorCode::InvalidRequest, message)
    }
}

impl From<ErrorCode> for Refusal {
    fn from(error: ErrorCode) -> Refusal {
        let message = match error {
            ErrorCode::UnknownMemberId => "The member is not in the group.",
            ErrorCode::FencedMemberEpoch => {
                "The member epoch is not the current one. The member must rejoin."
            }
            ErrorCode::FencedInstanceId => "Another member has taken over this instance id.",
            ErrorCode::UnreleasedInstanceId => {
                "The member that has this instance id has not left the group."
            }
            ErrorCode::GroupIdNotFound => "The group does not exist, or has another type.",
            ErrorCode::GroupMaxSizeReached => {
                "The group has reached its maximum size, or the coordinator has no capacity for this member."
            }
            _ => {
                return Refusal {
                    error,
                    message: None,
                };
            }
        };
        Refusal::new(error, message)
    }
}

/// Groups sorted tasks by the id of their subtopology.
pub fn name_tasks<'a>(
    topology: &Topology,
    tasks: impl IntoIterator<Item = &'a Task>,
) -> NamedTasks {
    let mut named = NamedTasks::new();
    for (index, partition) in tasks {
        let Some(subtopology) = topology.subtopologies.get(*index as usize) else {
            continue;
        };
        match named.last_mut().filter(|(id, _)| *id == subtopology.id) {
            Some((_, partitions)) => partitions.push(*partition as i32),
            None => named.push((subtopology.id.clone(), vec![*partition as i32])),
        }
    }
    named
}
