//! Stores and loads a group in parts of bounded size. Needs feature level 9.

use super::{
    ConsumersChange, StoredConsumer, StoredConsumers, StoredGroup, StoredMember, StoredMembers,
};
use rkyv::{Archive, Deserialize, Serialize};
use std::sync::Arc;

/// The members in one part add up to this at most, which fits a command of any feature level. A larger member is a part of its own.
pub const PART_BYTES_MAX: usize = 768 << 10;

/// Adds members to the stored generation of a classic group. Each replaces the member with the same id or instance id.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct GenerationAmendment {
    /// The amendment is refused if another generation is stored.
    pub number: i32,
    /// `None` while more members follow.
    pub leader: Option<String>,
    pub members: Vec<StoredMember>,
}

/// A [`ConsumersChange`] that has assignment epochs and does not repeat topic names that are already stored.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct ConsumersUpdate {
    pub epoch: i32,
    pub members: Vec<ConsumerUpdate>,
    pub removed: Vec<String>,
    pub timestamp_ms: i64,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct ConsumerUpdate {
    consumer: StoredConsumer,
    assignment_epochs: Vec<i32>,
    /// The stored topic names stay, and `consumer` has none.
    keeps_topics: bool,
}

/// The first member of a page. The default is the start of the first page.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct PageStart {
    pub group: String,
    /// An index into the stored members, which only the coordinator that is loading them could change.
    pub member: u64,
}

/// Groups in name order. The members of the last one may continue on the next page.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
pub struct GroupPage {
    /// Each with [`StoredMembers::assignment_epochs`].
    groups: Vec<(StoredGroup, Vec<Vec<i32>>)>,
    pub next: Option<PageStart>,
}

impl GenerationAmendment {
    pub fn bytes(&self) -> usize {
        self.members.iter().map(StoredMember::bytes).sum()
    }
}

impl ConsumerUpdate {
    pub fn new(mut consumer: StoredConsumer, keeps_topics: bool) -> Self {
        if keeps_topics {
            consumer.topics = Arc::default();
        }
        ConsumerUpdate {
            assignment_epochs: std::mem::take(&mut consumer.assignment_epochs),
            consumer,
            keeps_topics,
        }
    }

    /// An upper bound of its size in a request.
    pub fn bytes(&self) -> usize {
        self.consumer.bytes()
    }

    fn resolve(&self, stored: &StoredConsumers) -> Option<StoredConsumer> {
        let mut consumer = self.consumer.clone();
        consumer.assignment_epochs = self.assignment_epochs.clone();
        let place = stored.place(&consumer.id);
        if self.keeps_topics {
            consumer.topics = stored.members[place.ok()?].topics.clone();
            return Some(consumer);
        }
        // The members of a group usually subscribe to the same topics, so one copy of the names serves all.
        let (Ok(place) | Err(place)) = place;
        let neighbour = stored.members.get(place).or(stored.members.last());
        if let Some(neighbour) = neighbour.filter(|one| one.topics == consumer.topics) {
            consumer.topics = neighbour.topics.clone();
        }
        Some(consumer)
    }
}

impl ConsumersUpdate {
    /// An upper bound of its size in a request.
    pub fn bytes(&self) -> usize {
        let members = self.members.iter().map(ConsumerUpdate::bytes);
        members.chain(self.removed.iter().map(String::len)).sum()
    }

    /// The same change with all topic names. `None` if it refers to the names of a member that is not stored.
    pub fn resolve(&self, stored: &StoredConsumers) -> Option<ConsumersChange> {
        let members = self.members.iter().map(|member| member.resolve(stored));
        Some(ConsumersChange {
            epoch: self.epoch,
            members: members.collect::<Option<_>>()?,
            removed: self.removed.clone(),
            timestamp_ms: self.timestamp_ms,
        })
    }
}

impl GroupPage {
    pub fn push(&mut self, name: &str, mut members: StoredMembers) {
        let epochs = members.assignment_epochs();
        members.set_assignment_epochs(Vec::new());
        let name = name.to_owned();
        self.groups.push((StoredGroup { name, members }, epochs));
    }

    /// Appends the groups to those of the earlier pages, and returns where the next page starts.
    pub fn append_to(self, loaded: &mut Vec<StoredGroup>) -> Option<PageStart> {
        for (mut group, epochs) in self.groups {
            group.members.set_assignment_epochs(epochs);
            let begun = loaded.last_mut().filter(|last| last.name == group.name);
            match (begun.map(|last| &mut last.members), group.members) {
                (Some(StoredMembers::Classic(all)), StoredMembers::Classic(more)) => {
                    all.members.extend(more.members);
                }
                (Some(StoredMembers::Consumer(all)), StoredMembers::Consumer(more)) => {
                    all.members.extend(more.members);
                }
                (Some(StoredMembers::Roster(all)), StoredMembers::Roster(more)) => {
                    all.members.extend(more.members);
                }
                (_, members) => loaded.push(StoredGroup {
                    name: group.name,
                    members,
                }),
            }
        }
        self.next
    }
}
