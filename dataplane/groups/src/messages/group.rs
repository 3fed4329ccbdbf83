//! What is asked of the shard that coordinates a group, and what it answers.

use crate::messages::consumer_group::{Beat, BeatAnswer, ConsumerDescriptions, Departure};
use crate::messages::roster::{Heartbeat, RosterAnswer, RosterDescriptions};
use crate::task::calls::CallId;
use control_api::groups::PartitionOffset;
use control_api::ids::TopicId;
use control_api::message::ControlError;
use control_api::share::ShareReset;
use control_api::transactions::Producer;
use std::sync::Arc;
use wire::ErrorCode;

/// Who fetches a group's offsets.
#[derive(Clone)]
pub enum Reader {
    Member(Sender),
    /// librdkafka does not say which member it is. It asks for these partitions of restored topics.
    Unnamed(Vec<(TopicId, u32)>),
}

/// With the group's name.
pub enum GroupQuestion {
    Join(CallId<JoinAnswer>, String, Box<Join>),
    Sync(CallId<SyncAnswer>, String, Box<Sync>),
    Heartbeat(CallId<GroupAnswer>, String, Sender),
    Leave(CallId<LeaveAnswer>, String, Vec<Leaving>),
    /// Answered once the control plane has it.
    Change(CallId<ChangeAnswer>, String, Box<Change>),
    /// In the order of the names; `None` for a group that is not in memory.
    Describe(CallId<Descriptions>, Vec<String>),
    /// All that are in memory.
    List(CallId<ListedGroups>),
    /// The next four are for the consumer protocol.
    Beat(CallId<BeatAnswer>, String, Box<Beat>),
    Depart(CallId<BeatAnswer>, String, Departure),
    /// Whether the sender may know what the group has committed.
    CheckReader(CallId<GroupAnswer>, String, Reader),
    DescribeConsumers(CallId<ConsumerDescriptions>, Vec<String>),
    /// The next three are for share groups and Streams groups.
    RosterHeartbeat(CallId<RosterAnswer>, String, Box<Heartbeat>),
    DescribeRosters(CallId<RosterDescriptions>, Vec<String>),
    ResetShares(CallId<GroupAnswer>, String, Box<ShareReset>),
}

pub type GroupAnswer = Result<(), ErrorCode>;

/// One result for each member that is named, in order.
pub type LeaveAnswer = Result<Vec<Result<(), ErrorCode>>, ErrorCode>;

/// A change of what a group has committed.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    Commit(Commit),
    DeleteOffsets(Vec<(TopicId, u32)>),
    /// All of it, and the group.
    Delete,
}

/// OffsetCommit or TxnOffsetCommit.
#[derive(Clone, Debug, PartialEq)]
pub struct Commit {
    pub sender: Sender,
    pub offsets: Vec<PartitionOffset>,
    /// Whether the request's version is one that members of the consumer protocol may use (KIP-848, version 9). For a
    /// transactional commit, whether it has their error codes (KIP-1319, version 6).
    pub knows_member_epochs: bool,
    /// If set, the offsets are only staged, and are committed with this transaction.
    pub transaction: Option<Box<Transaction>>,
}

/// A transaction that its coordinator has confirmed to be open.
#[derive(Clone, Debug, PartialEq)]
pub struct Transaction {
    pub transactional_id: String,
    pub producer: Producer,
    pub number: i32,
}

pub type ChangeAnswer = Result<(), ChangeRefusal>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeRefusal {
    /// By the group's coordinator.
    Now(ErrorCode),
    /// By the control plane.
    Later(ControlError),
}

pub struct Descriptions(pub Vec<Result<Option<Description>, ErrorCode>>);

pub struct ListedGroups(pub Vec<ListedGroup>);

pub struct ListedGroup {
    pub name: String,
    /// Whether its type is not `classic`. The protocol type is then also the group type.
    pub is_consumer: bool,
    pub state: &'static str,
    pub protocol_type: Option<Name>,
}

/// A member's id or instance id. Many answers name the same ones.
pub type Name = Arc<str>;

/// What only members understand: subscriptions and assignments.
pub type Opaque = Arc<[u8]>;

/// Stands for a request whose answer waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Ticket(pub u64);

/// JoinGroup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Join {
    /// Empty for a member that has none yet.
    pub member_id: Name,
    /// The one that it gets then: drawn at random, and never another's.
    pub new_id: Name,
    pub instance_id: Option<Name>,
    pub client_id: String,
    pub client_host: String,
    pub session_ms: u64,
    pub rebalance_ms: u64,
    pub protocol_type: Name,
    /// In the order in which the member prefers them; no two of one name.
    pub protocols: Vec<Protocol>,
    /// Whether its client comes back with the id that it is given (KIP-394, version 4).
    pub takes_id_first: bool,
    /// Whether its client can be told that it leads and has nothing to assign (KIP-814, version 9).
    pub may_skip_assignment: bool,
}

/// A way to assign partitions that a member knows, and what it says for that.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Protocol {
    pub name: Name,
    pub metadata: Opaque,
}

pub type JoinAnswer = Result<Joined, JoinRefusal>;

/// The generation that a member belongs to now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    pub generation: i32,
    pub protocol_type: Option<Name>,
    pub protocol: Option<Name>,
    pub leader: Name,
    pub member_id: Name,
    /// For the leader only.
    pub members: Vec<JoinedMember>,
    pub skip_assignment: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedMember {
    pub member_id: Name,
    pub instance_id: Option<Name>,
    pub metadata: Opaque,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinRefusal {
    pub error: ErrorCode,
    /// The id to come back with; empty for none.
    pub member_id: Name,
}

/// Who a request says that it comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sender {
    pub member_id: Name,
    pub instance_id: Option<Name>,
    /// Below 0 for one that is in no generation.
    pub generation: i32,
}

/// SyncGroup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sync {
    pub sender: Sender,
    pub protocol_type: Option<String>,
    pub protocol: Option<String>,
    /// From the leader, by member id.
    pub assignments: Vec<(Name, Opaque)>,
}

pub type SyncAnswer = Result<Synced, ErrorCode>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Synced {
    pub protocol_type: Option<Name>,
    pub protocol: Option<Name>,
    pub assignment: Opaque,
}

/// One member that LeaveGroup names: by its id, or by its instance id alone, as operators do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leaving {
    pub member_id: Name,
    pub instance_id: Option<Name>,
}

/// A group as tools are shown it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Description {
    pub state: &'static str,
    pub protocol_type: Option<Name>,
    /// That of the generation that was the last to begin, to which the members' metadata belongs.
    pub protocol: Option<Name>,
    pub members: Vec<DescribedMember>,
    /// The metadata of the members that the generation began with. `None` before the first generation.
    pub subscriptions: Option<Vec<Opaque>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedMember {
    pub member_id: Name,
    pub instance_id: Option<Name>,
    pub client_id: String,
    pub client_host: String,
    pub metadata: Opaque,
    pub assignment: Opaque,
}

/// A generation that is complete: who is in it and what each was assigned. Its coordinator has it stored, so that the next one can go on
/// with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Generation {
    pub number: i32,
    pub protocol_type: Option<Name>,
    pub protocol: Option<Name>,
    pub leader: Option<Name>,
    pub members: Vec<GenerationMember>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GenerationMember {
    pub member_id: Name,
    pub instance_id: Option<Name>,
    pub client_id: String,
    pub client_host: String,
    pub session_ms: u64,
    pub rebalance_ms: u64,
    /// For the protocol of the generation.
    pub metadata: Opaque,
    pub assignment: Opaque,
}

impl Sender {
    /// Whether it names no member, instance or generation.
    pub fn is_anonymous(&self) -> bool {
        self.generation < 0 && self.member_id.is_empty() && self.instance_id.is_none()
    }
}

impl Join {
    pub fn has_protocols(&self) -> bool {
        !self.protocol_type.is_empty() && !self.protocols.is_empty()
    }
}

impl JoinRefusal {
    pub fn new(error: ErrorCode, member_id: &Name) -> Self {
        let member_id = member_id.clone();
        JoinRefusal { error, member_id }
    }

    /// For a client that is to come as a new member.
    pub fn nameless(error: ErrorCode) -> Self {
        JoinRefusal::new(error, &Name::from(""))
    }
}
