//! What coordinators of consumer groups have the control plane keep: offsets, and the last generation of each group. From feature level 5
//! on.
//!
//! Every decision of a coordinator has a place in an order ([`Authority`]). What arrives late, or twice, or from a broker that coordinates the
//! group no more, is told by that, whatever has happened meanwhile.

use crate::ids::TopicId;
use rkyv::{Archive, Deserialize, Serialize};

/// When a coordinator decided something: decisions of a later epoch are later, and within an epoch they are numbered.
#[derive(
    Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord,
)]
pub struct Authority {
    /// Under which the broker coordinates the group (`CoordinatorRecord::epoch`).
    pub epoch: i32,
    pub number: u64,
}

/// A broker coordinates the groups of a coordinator shard from now on, under this epoch.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct CoordinatorClaim {
    pub shard: u32,
    pub epoch: i32,
}

/// One decision about one group, which is applied whole or not at all.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct GroupChange {
    pub group: String,
    pub by: Authority,
    pub action: GroupAction,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub enum GroupAction {
    Commit(Vec<PartitionOffset>),
    /// The members of a generation have their assignments.
    Complete(StoredGeneration),
    DeleteOffsets(Vec<(TopicId, u32)>),
    /// With all that it has.
    Delete,
    ChangeConsumers(ConsumersChange),
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct PartitionOffset {
    pub topic: TopicId,
    pub partition: u32,
    pub offset: i64,
    /// -1 when the client did not say.
    pub leader_epoch: i32,
    pub metadata: String,
    /// Wall clock of the coordinator, milliseconds since 1970.
    pub timestamp_ms: i64,
    /// How long the client wants it kept; -1 leaves that to `offsets.retention.minutes`.
    pub retention_ms: i64,
}

/// Who is in a group, by the protocol that they speak.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub enum StoredMembers {
    Classic(StoredGeneration),
    Consumer(StoredConsumers),
}

/// A generation of a classic group. Without members: the group has been empty since.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct StoredGeneration {
    pub number: i32,
    pub protocol_type: Option<String>,
    pub protocol: Option<String>,
    pub leader: Option<String>,
    pub members: Vec<StoredMember>,
    /// Wall clock of the coordinator, milliseconds since 1970.
    pub timestamp_ms: i64,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct StoredMember {
    pub id: String,
    pub instance_id: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub session_ms: u64,
    pub rebalance_ms: u64,
    /// What it said for the protocol of the generation.
    pub metadata: Vec<u8>,
    pub assignment: Vec<u8>,
}

/// What the members of a group of the consumer protocol (KIP-848) read. Without members: the group has been empty since.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
pub struct StoredConsumers {
    pub epoch: i32,
    /// In the order of their ids.
    pub members: Vec<StoredConsumer>,
    /// Wall clock of the coordinator, milliseconds since 1970.
    pub timestamp_ms: i64,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct StoredConsumer {
    pub id: String,
    pub instance_id: Option<String>,
    pub rack: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub rebalance_ms: u64,
    pub topics: Vec<String>,
    pub regex: Option<String>,
    pub assignor: Option<String>,
    pub epoch: i32,
    pub previous_epoch: i32,
    pub assigned: Vec<(TopicId, u32)>,
    /// What it was told to give up, and may still read.
    pub revoking: Vec<(TopicId, u32)>,
}

/// Members that have come, gone, or are at something else.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct ConsumersChange {
    pub epoch: i32,
    pub members: Vec<StoredConsumer>,
    pub removed: Vec<String>,
    pub timestamp_ms: i64,
}

/// Where the log of a partition ends for consumers, as its leader says. In a report, an entry with the log start may come right before it.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogEnd {
    pub topic: TopicId,
    pub partition: u32,
    pub offset: i64,
}

/// A group that has members.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct StoredGroup {
    pub name: String,
    pub members: StoredMembers,
}

/// A group that is known: it has something committed, or had members.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct GroupSummary {
    pub name: String,
    pub offsets: u64,
    /// Whether its members speak the consumer protocol, or did.
    pub is_consumer: bool,
    /// Of the last generation, if there was one.
    pub protocol_type: Option<String>,
    pub members: u64,
}

/// In name order.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct GroupSummaries(pub Vec<GroupSummary>);

/// As groups are listed below feature level 5.
#[derive(Archive, Serialize, Deserialize)]
pub struct GroupsWithoutMembers(Vec<GroupWithoutMembers>);

#[derive(Archive, Serialize, Deserialize)]
struct GroupWithoutMembers {
    name: String,
    offsets: u64,
}

impl StoredGeneration {
    /// About what it takes of memory.
    pub fn bytes(&self) -> usize {
        const MEMBER_BYTES: usize = 256;
        let members = self.members.iter();
        let bytes = members.map(|member| {
            let names = member.id.len() + member.client_id.len() + member.client_host.len();
            let instance = member.instance_id.as_ref().map_or(0, String::len);
            MEMBER_BYTES + names + instance + member.metadata.len() + member.assignment.len()
        });
        bytes.sum()
    }
}

impl StoredMembers {
    pub fn len(&self) -> usize {
        match self {
            StoredMembers::Classic(generation) => generation.members.len(),
            StoredMembers::Consumer(consumers) => consumers.members.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn protocol_type(&self) -> Option<&str> {
        match self {
            StoredMembers::Classic(generation) => generation.protocol_type.as_deref(),
            StoredMembers::Consumer(_) => Some("consumer"),
        }
    }

    /// When that was decided.
    pub fn timestamp_ms(&self) -> i64 {
        match self {
            StoredMembers::Classic(generation) => generation.timestamp_ms,
            StoredMembers::Consumer(consumers) => consumers.timestamp_ms,
        }
    }

    /// About what it takes of memory.
    pub fn bytes(&self) -> usize {
        match self {
            StoredMembers::Classic(generation) => generation.bytes(),
            StoredMembers::Consumer(consumers) => bytes_of_consumers(&consumers.members),
        }
    }
}

impl StoredConsumers {
    pub fn apply(&mut self, change: &ConsumersChange) {
        self.epoch = change.epoch;
        self.timestamp_ms = change.timestamp_ms;
        for id in &change.removed {
            if let Ok(place) = self.place(id) {
                self.members.remove(place);
            }
        }
        for member in &change.members {
            match self.place(&member.id) {
                Ok(place) => self.members[place] = member.clone(),
                Err(place) => self.members.insert(place, member.clone()),
            }
        }
    }

    fn place(&self, id: &str) -> Result<usize, usize> {
        self.members
            .binary_search_by(|member| member.id.as_str().cmp(id))
    }
}

impl ConsumersChange {
    /// About what it takes in a request.
    pub fn bytes(&self) -> usize {
        bytes_of_consumers(&self.members) + self.removed.iter().map(String::len).sum::<usize>()
    }
}

fn bytes_of_consumers(members: &[StoredConsumer]) -> usize {
    const MEMBER_BYTES: usize = 320;
    const NAME_BYTES: usize = 32;
    const PARTITION_BYTES: usize = 24;
    let bytes = members.iter().map(|member| {
        let names = [
            &member.instance_id,
            &member.rack,
            &member.regex,
            &member.assignor,
        ];
        let names = names.into_iter().flatten().map(String::len);
        let topics = member.topics.iter().map(|name| NAME_BYTES + name.len());
        let partitions = member.assigned.len() + member.revoking.len();
        MEMBER_BYTES
            + member.id.len()
            + member.client_id.len()
            + member.client_host.len()
            + names.chain(topics).sum::<usize>()
            + partitions * PARTITION_BYTES
    });
    bytes.sum()
}

impl From<&GroupSummaries> for GroupsWithoutMembers {
    fn from(GroupSummaries(new): &GroupSummaries) -> Self {
        let old = new.iter().map(|group| GroupWithoutMembers {
            name: group.name.clone(),
            offsets: group.offsets,
        });
        GroupsWithoutMembers(old.collect())
    }
}

impl From<GroupsWithoutMembers> for GroupSummaries {
    fn from(GroupsWithoutMembers(old): GroupsWithoutMembers) -> Self {
        let new = old.into_iter().map(|group| GroupSummary {
            name: group.name,
            offsets: group.offsets,
            is_consumer: false,
            protocol_type: None,
            members: 0,
        });
        GroupSummaries(new.collect())
    }
}
