//! The stored members of share groups (KIP-932) and Streams groups (KIP-1071). Needs feature level 10.
//!
//! Unlike a consumer group, such a group keeps its type while it is empty, so its coordinator loads it even then.

use super::as_list::AsList;
use super::topology::Topology;
use crate::ids::TopicId;
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The index of a subtopology in its [`Topology`], and a partition.
pub type Task = (u32, u32);

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum RosterKind {
    Share,
    Streams,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct Roster {
    pub kind: RosterKind,
    pub epoch: i32,
    pub topology: Option<Topology>,
    /// Sorted by id.
    pub members: Vec<RosterMember>,
    /// Wall clock of the coordinator, milliseconds since 1970.
    pub timestamp_ms: i64,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub enum RosterMember {
    Share(ShareMember),
    Streams(StreamsMember),
}

/// What members of both kinds have.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberInfo {
    pub id: String,
    pub rack: Option<String>,
    pub client_id: String,
    pub client_host: String,
    pub epoch: i32,
    /// The member still sends this epoch if a response was lost.
    pub previous_epoch: i32,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct ShareMember {
    pub info: MemberInfo,
    #[rkyv(with = AsList)]
    pub topics: Arc<[String]>,
    pub assigned: BTreeSet<(TopicId, u32)>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamsMember {
    pub info: MemberInfo,
    pub instance_id: Option<String>,
    pub rebalance_ms: u64,
    pub topology_epoch: i32,
    pub process_id: String,
    /// The host and port for interactive queries.
    pub endpoint: Option<(String, u16)>,
    pub tags: BTreeMap<String, String>,
    pub assigned: Tasks,
    /// The member was told to close these, and may still run them.
    pub revoking: Tasks,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Tasks {
    /// Each with the member epoch at which it was assigned (KIP-1251).
    pub active: BTreeMap<Task, i32>,
    pub standby: BTreeSet<Task>,
}

/// Members that have joined, changed or left. It creates the group if there is none.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct RosterUpdate {
    pub kind: RosterKind,
    pub epoch: i32,
    /// `None` keeps the stored one.
    pub topology: Option<Topology>,
    pub members: Vec<RosterMember>,
    pub removed: Vec<String>,
    /// Topics with their partition counts. A share group gets state for those partitions that have none.
    pub topics: Vec<(TopicId, u32)>,
    pub timestamp_ms: i64,
}

impl RosterKind {
    /// Kafka's name of the group type, which is also the protocol type.
    pub fn name(self) -> &'static str {
        match self {
            RosterKind::Share => "share",
            RosterKind::Streams => "streams",
        }
    }
}

impl Roster {
    pub fn new(kind: RosterKind) -> Roster {
        Roster {
            kind,
            epoch: 1,
            topology: None,
            members: Vec::new(),
            timestamp_ms: 0,
        }
    }

    pub fn bytes(&self) -> usize {
        self.topology_bytes() + self.members.iter().map(RosterMember::bytes).sum::<usize>()
    }

    pub fn topology_bytes(&self) -> usize {
        self.topology.as_ref().map_or(0, Topology::bytes)
    }

    /// The size of what [`Roster::apply`] would remove or replace, and of what it would add.
    pub fn freed_and_added_bytes(&self, update: &RosterUpdate) -> (usize, usize) {
        let members = update.members.iter();
        let added = BTreeMap::from_iter(members.map(|it| (&it.info().id, it.bytes())));
        let ids: BTreeSet<&String> = added.keys().copied().chain(&update.removed).collect();
        let replaced = ids.into_iter().filter_map(|id| self.find(id).ok());
        let freed: usize = replaced.map(|index| self.members[index].bytes()).sum();
        let added: usize = added.values().sum();
        match &update.topology {
            Some(new) => (freed + self.topology_bytes(), added + new.bytes()),
            None => (freed, added),
        }
    }

    pub fn apply(&mut self, update: &RosterUpdate) {
        self.epoch = update.epoch;
        self.timestamp_ms = update.timestamp_ms;
        if update.topology.is_some() {
            self.topology.clone_from(&update.topology);
        }
        for id in &update.removed {
            if let Ok(index) = self.find(id) {
                self.members.remove(index);
            }
        }
        for member in &update.members {
            match self.find(&member.info().id) {
                Ok(index) => self.members[index] = member.clone(),
                Err(index) => self.members.insert(index, member.clone()),
            }
        }
    }

    fn find(&self, id: &str) -> Result<usize, usize> {
        (self.members).binary_search_by(|member| member.info().id.as_str().cmp(id))
    }
}

impl RosterUpdate {
    /// An upper bound of its size in a request.
    pub fn bytes(&self) -> usize {
        let members = self.members.iter().map(RosterMember::bytes);
        let removed = self.removed.iter().map(|id| NAME_BYTES + id.len());
        members.chain(removed).sum::<usize>()
            + self.topology.as_ref().map_or(0, Topology::bytes)
            + self.topics.len() * ENTRY_BYTES
    }
}

const MEMBER_BYTES: usize = 512;
const NAME_BYTES: usize = 32;
/// For one partition or task.
const ENTRY_BYTES: usize = 32;

impl RosterMember {
    pub fn info(&self) -> &MemberInfo {
        match self {
            RosterMember::Share(member) => &member.info,
            RosterMember::Streams(member) => &member.info,
        }
    }

    /// An estimate of its memory.
    pub fn bytes(&self) -> usize {
        match self {
            RosterMember::Share(member) => member.bytes(),
            RosterMember::Streams(member) => member.bytes(),
        }
    }
}

impl MemberInfo {
    fn bytes(&self) -> usize {
        let rack = self.rack.as_ref().map_or(0, String::len);
        MEMBER_BYTES + self.id.len() + rack + self.client_id.len() + self.client_host.len()
    }
}

impl ShareMember {
    pub fn bytes(&self) -> usize {
        let topics = self.topics.iter().map(|name| NAME_BYTES + name.len());
        self.info.bytes() + topics.sum::<usize>() + self.assigned.len() * ENTRY_BYTES
    }
}

impl StreamsMember {
    pub fn bytes(&self) -> usize {
        let host = self.endpoint.iter().map(|(host, _)| host);
        let tags = self.tags.iter().flat_map(|(key, value)| [key, value]);
        let names = host.chain(tags).chain(&self.instance_id);
        let names = names.chain([&self.process_id]);
        self.info.bytes()
            + names.map(|name| NAME_BYTES + name.len()).sum::<usize>()
            + (self.assigned.len() + self.revoking.len()) * ENTRY_BYTES
    }
}

impl Tasks {
    pub fn len(&self) -> usize {
        self.active.len() + self.standby.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}
