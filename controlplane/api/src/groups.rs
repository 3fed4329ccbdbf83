//! What coordinators of consumer groups have the control plane keep: offsets, and the last generation of each group. From feature level 5
//! on.
//!
//! Every decision of a coordinator has a place in an order ([`Authority`]). What arrives late, or twice, or from a broker that coordinates the
//! group no more, is told by that, whatever has happened meanwhile.

mod as_list;
pub mod parts;
pub mod roster;
pub mod topology;

use self::as_list::AsList;
use self::parts::{ConsumersUpdate, GenerationAmendment};
use self::roster::{Roster, RosterKind, RosterUpdate};
use crate::ids::TopicId;
use crate::level::Level;
use crate::share::ShareReset;
use crate::transactions::StagedOffsets;
use rkyv::with::Skip;
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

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
    // The variants from here on are boxed so that the archive of the enum keeps its size.
    AmendGeneration(Box<GenerationAmendment>),
    UpdateConsumers(Box<ConsumersUpdate>),
    /// Fails with `TransactionEnded` unless that transaction is open.
    Stage(Box<StagedOffsets>),
    /// This and the next one fail with `UnknownGroup` if the group has another type.
    UpdateRoster(Box<RosterUpdate>),
    ResetShares(Box<ShareReset>),
}

impl GroupAction {
    /// The feature level from which on every program reads it.
    pub fn level(&self) -> Level {
        match self {
            GroupAction::Commit(_)
            | GroupAction::Complete(_)
            | GroupAction::DeleteOffsets(_)
            | GroupAction::Delete
            | GroupAction::ChangeConsumers(_) => Level::GROUPS,
            GroupAction::AmendGeneration(_) | GroupAction::UpdateConsumers(_) => Level::SECTIONS,
            GroupAction::Stage(_) => Level::TRANSACTIONS,
            GroupAction::UpdateRoster(_) | GroupAction::ResetShares(_) => Level::SHARE_GROUPS,
        }
    }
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
    /// Boxed so that the archive of the enum keeps its size.
    Roster(Box<Roster>),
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
    #[rkyv(with = AsList)]
    pub metadata: Arc<[u8]>,
    #[rkyv(with = AsList)]
    pub assignment: Arc<[u8]>,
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
    #[rkyv(with = AsList)]
    pub topics: Arc<[String]>,
    pub regex: Option<String>,
    pub assignor: Option<String>,
    pub epoch: i32,
    pub previous_epoch: i32,
    pub assigned: Vec<(TopicId, u32)>,
    /// What it was told to give up, and may still read.
    pub revoking: Vec<(TopicId, u32)>,
    /// The member epoch at which each partition of `assigned`, then of `revoking`, was assigned (KIP-1251). The formats
    /// of [`parts`] and snapshots carry it beside this archive. It is empty below feature level 9, and then `epoch` counts instead.
    #[rkyv(with = Skip)]
    pub assignment_epochs: Vec<i32>,
}

/// Members that have come, gone, or are at something else.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct ConsumersChange {
    pub epoch: i32,
    pub members: Vec<StoredConsumer>,
    pub removed: Vec<String>,
    pub timestamp_ms: i64,
}

/// Where the log of a partition ends for consumers, as its leader says.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogEnd {
    pub topic: TopicId,
    pub partition: u32,
    pub log_start: i64,
    pub offset: i64,
    /// Retention will soon delete the records before this offset. It is 0 below feature level 12.
    pub expiring_end: i64,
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
    /// Whether its type is not `classic`. The protocol type is then also the group type.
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

impl GroupSummary {
    /// Kafka's name of the group type.
    pub fn group_type(&self) -> &'static str {
        match (self.is_consumer, self.protocol_type.as_deref()) {
            (false, _) => "classic",
            (true, Some("share")) => "share",
            (true, Some("streams")) => "streams",
            (true, _) => "consumer",
        }
    }
}

impl StoredGeneration {
    /// About what it takes of memory.
    pub fn bytes(&self) -> usize {
        self.members.iter().map(StoredMember::bytes).sum()
    }

    /// Whether members are missing. Only the last part of a generation that is stored in several names the leader.
    pub fn is_partial(&self) -> bool {
        self.leader.is_none() && !self.members.is_empty()
    }
}

impl StoredMember {
    /// About what it takes of memory.
    pub fn bytes(&self) -> usize {
        const MEMBER_BYTES: usize = 256;
        let names = self.id.len() + self.client_id.len() + self.client_host.len();
        let instance = self.instance_id.as_ref().map_or(0, String::len);
        MEMBER_BYTES + names + instance + self.metadata.len() + self.assignment.len()
    }
}

impl StoredMembers {
    pub fn len(&self) -> usize {
        match self {
            StoredMembers::Classic(generation) => generation.members.len(),
            StoredMembers::Consumer(consumers) => consumers.members.len(),
            StoredMembers::Roster(roster) => roster.members.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// `None` for a classic or consumer group.
    pub fn roster_kind(&self) -> Option<RosterKind> {
        match self {
            StoredMembers::Classic(_) | StoredMembers::Consumer(_) => None,
            StoredMembers::Roster(roster) => Some(roster.kind),
        }
    }

    pub fn protocol_type(&self) -> Option<&str> {
        match self {
            StoredMembers::Classic(generation) => generation.protocol_type.as_deref(),
            StoredMembers::Consumer(_) => Some("consumer"),
            StoredMembers::Roster(roster) => Some(roster.kind.name()),
        }
    }

    /// When that was decided.
    pub fn timestamp_ms(&self) -> i64 {
        match self {
            StoredMembers::Classic(generation) => generation.timestamp_ms,
            StoredMembers::Consumer(consumers) => consumers.timestamp_ms,
            StoredMembers::Roster(roster) => roster.timestamp_ms,
        }
    }

    /// About what it takes of memory.
    pub fn bytes(&self) -> usize {
        match self {
            StoredMembers::Classic(generation) => generation.bytes(),
            StoredMembers::Consumer(consumers) => bytes_of_consumers(&consumers.members),
            StoredMembers::Roster(roster) => roster.bytes(),
        }
    }

    /// The size of the member at this index.
    pub fn member_bytes(&self, index: usize) -> usize {
        match self {
            StoredMembers::Classic(generation) => generation.members[index].bytes(),
            StoredMembers::Consumer(consumers) => consumers.members[index].bytes(),
            StoredMembers::Roster(roster) => roster.members[index].bytes(),
        }
    }

    /// The size of the strings that belong to no member.
    pub fn header_bytes(&self) -> usize {
        match self {
            StoredMembers::Classic(one) => {
                let names = [&one.protocol_type, &one.protocol, &one.leader];
                names.into_iter().flatten().map(String::len).sum()
            }
            StoredMembers::Consumer(_) => 0,
            StoredMembers::Roster(roster) => roster.topology_bytes(),
        }
    }

    /// The same group with only the members at these indexes.
    pub fn slice(&self, indexes: Range<usize>) -> StoredMembers {
        match self {
            StoredMembers::Classic(generation) => StoredMembers::Classic(StoredGeneration {
                protocol_type: generation.protocol_type.clone(),
                protocol: generation.protocol.clone(),
                leader: generation.leader.clone(),
                members: generation.members[indexes].to_vec(),
                ..*generation
            }),
            StoredMembers::Consumer(consumers) => StoredMembers::Consumer(StoredConsumers {
                members: consumers.members[indexes].to_vec(),
                ..*consumers
            }),
            StoredMembers::Roster(roster) => StoredMembers::Roster(Box::new(Roster {
                topology: roster.topology.clone(),
                members: roster.members[indexes].to_vec(),
                ..**roster
            })),
        }
    }

    /// [`StoredConsumer::assignment_epochs`] of each member, in order. Empty for a classic group.
    pub fn assignment_epochs(&self) -> Vec<Vec<i32>> {
        let StoredMembers::Consumer(consumers) = self else {
            return Vec::new();
        };
        let members = consumers.members.iter();
        members.map(|one| one.assignment_epochs.clone()).collect()
    }

    pub fn set_assignment_epochs(&mut self, epochs: Vec<Vec<i32>>) {
        if let StoredMembers::Consumer(consumers) = self {
            let mut epochs = epochs.into_iter();
            for member in &mut consumers.members {
                member.assignment_epochs = epochs.next().unwrap_or_default();
            }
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

    /// The size of the members that [`StoredConsumers::apply`] would remove or replace, and of those that it would put in.
    pub fn freed_and_added_bytes(&self, change: &ConsumersChange) -> (usize, usize) {
        let members = change.members.iter();
        let added: BTreeMap<&String, usize> = members.map(|one| (&one.id, one.bytes())).collect();
        let ids: BTreeSet<&String> = added.keys().copied().chain(&change.removed).collect();
        let places = ids.into_iter().filter_map(|id| self.place(id).ok());
        let freed = places.map(|place| self.members[place].bytes());
        (freed.sum(), added.values().sum())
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

impl StoredConsumer {
    /// About what it takes of memory.
    pub fn bytes(&self) -> usize {
        const MEMBER_BYTES: usize = 320;
        const NAME_BYTES: usize = 32;
        const PARTITION_BYTES: usize = 24;
        let names = [&self.instance_id, &self.rack, &self.regex, &self.assignor];
        let names = names.into_iter().flatten().map(String::len);
        let topics = self.topics.iter().map(|name| NAME_BYTES + name.len());
        let partitions = self.assigned.len() + self.revoking.len();
        MEMBER_BYTES
            + self.id.len()
            + self.client_id.len()
            + self.client_host.len()
            + names.chain(topics).sum::<usize>()
            + partitions * PARTITION_BYTES
    }
}

fn bytes_of_consumers(members: &[StoredConsumer]) -> usize {
    members.iter().map(StoredConsumer::bytes).sum()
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
