//! How the `offsets` state is stored in a snapshot: as sections from feature level 9 on, and as one archive below that.
//!
//! The stored types, and the entry types that they hold, never change. New state goes into a new section.

use super::packed::{Block, PackedIds};
use super::share::{ShareImage, ShareStore};
use super::staged_index::Offsets;
use super::{ArchivedConsumerGroup, Committed, ConsumerGroup, OffsetsState};
use control_api::codec::{self, CodecError, Format, check_level};
use control_api::groups::Authority;
use control_api::ids::TopicId;
use control_api::level::Level;
use control_api::owners::{OwnerReport, Subject};
use control_api::sections::{BorrowedSections, SectionId, SectionSource, Sectioned, Sections};
use control_api::transactions::record::TransactionRecord;
use rkyv::rancor::Fallible;
use rkyv::{Archive, Deserialize, Place, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

const FEATURE_LEVEL: SectionId = SectionId::new(1, 1);
const GROUPS: SectionId = SectionId::new(2, 1);
const REMOVED: SectionId = SectionId::new(3, 1);
const CLAIMED: SectionId = SectionId::new(4, 1);
const ASSIGNMENT_EPOCHS: SectionId = SectionId::new(5, 1);
const TRANSACTIONS: SectionId = SectionId::new(6, 1);
const STAGED_OFFSETS: SectionId = SectionId::new(7, 1);
const EXPIRED_TRANSACTIONS: SectionId = SectionId::new(8, 1);
const REFUSED_TRANSACTIONS: SectionId = SectionId::new(9, 1);
const SHARES: SectionId = SectionId::new(10, 1);
const GROUP_OWNERS: SectionId = SectionId::new(11, 1);
const ID_OWNERS: SectionId = SectionId::new(12, 1);
const PACKED_IDS: SectionId = SectionId::new(13, 1);

/// By principal: the names of the groups or the transactional ids that it owns.
type Owned = BTreeMap<String, Vec<String>>;

/// By group name: the assignment epochs (KIP-1251) of each member, in the order of the stored members.
type AssignmentEpochs = BTreeMap<String, Vec<Vec<i32>>>;

#[derive(Clone, Debug, PartialEq)]
pub struct OffsetsImage {
    /// Which commands may be in the log.
    feature_level: Level,
    /// In name order.
    groups: Vec<(String, GroupImage)>,
    removed: BTreeMap<u32, Authority>,
    claimed: BTreeMap<u32, i32>,
    transactions: TransactionsImage,
    /// Empty below feature level 10.
    shares: ShareImage,
    /// Empty below feature level 11.
    owners: OwnersImage,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct OwnersImage {
    groups: Owned,
    ids: Owned,
}

/// Empty below feature level 9.
#[derive(Clone, Debug, Default, PartialEq)]
struct TransactionsImage {
    records: Vec<TransactionRecord>,
    /// Each with its group and its transactional id.
    staged: Vec<(String, String, Offsets)>,
    expired: BTreeMap<u32, Authority>,
    refused: BTreeMap<u32, Authority>,
    /// Empty below feature level 11.
    packed: Vec<Block>,
}

control_api::sectioned! { OffsetsImage: 226 was [1 below 5: ImageWithoutMembers, 2 below 9: ImageV2] }

impl Sectioned for OffsetsImage {
    fn put_sections(&self, sections: &mut Sections) {
        sections.put(FEATURE_LEVEL, &self.feature_level);
        sections.put(GROUPS, &self.groups);
        sections.put(REMOVED, &self.removed);
        sections.put(CLAIMED, &self.claimed);
        sections.put(ASSIGNMENT_EPOCHS, &assignment_epochs(&self.groups));
        sections.put(TRANSACTIONS, &self.transactions.records);
        sections.put(STAGED_OFFSETS, &self.transactions.staged);
        sections.put(EXPIRED_TRANSACTIONS, &self.transactions.expired);
        sections.put(REFUSED_TRANSACTIONS, &self.transactions.refused);
        sections.put(SHARES, &self.shares);
        sections.put(GROUP_OWNERS, &self.owners.groups);
        sections.put(ID_OWNERS, &self.owners.ids);
        sections.put(PACKED_IDS, &self.transactions.packed);
    }

    fn take_sections(sections: &mut Sections) -> Result<Self, CodecError> {
        OffsetsImage::take_from(sections)
    }
}

impl OffsetsImage {
    /// As [`codec::decode`], with less memory.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, CodecError> {
        let kind = Self::KINDS[0];
        match bytes.strip_prefix(&[kind.kind, kind.newest]) {
            Some(archive) => BorrowedSections::decode(kind, kind.newest, archive, Self::take_from),
            None => codec::decode(bytes),
        }
    }

    fn take_from(sections: &mut impl SectionSource) -> Result<Self, CodecError> {
        let feature_level = sections.take(FEATURE_LEVEL)?;
        check_level(feature_level)?;
        let mut groups: Vec<(String, GroupImage)> = sections.take(GROUPS)?;
        let mut epochs: AssignmentEpochs = sections.take(ASSIGNMENT_EPOCHS)?;
        for (name, group) in &mut groups {
            if let Some(epochs) = epochs.remove(name)
                && let Some(completed) = &mut Arc::make_mut(&mut group.0).completed
            {
                completed.members.set_assignment_epochs(epochs);
            }
        }
        Ok(OffsetsImage {
            feature_level,
            groups,
            removed: sections.take(REMOVED)?,
            claimed: sections.take(CLAIMED)?,
            shares: sections.take(SHARES)?,
            owners: OwnersImage {
                groups: sections.take(GROUP_OWNERS)?,
                ids: sections.take(ID_OWNERS)?,
            },
            transactions: TransactionsImage {
                records: sections.take(TRANSACTIONS)?,
                staged: sections.take(STAGED_OFFSETS)?,
                expired: sections.take(EXPIRED_TRANSACTIONS)?,
                refused: sections.take(REFUSED_TRANSACTIONS)?,
                packed: sections.take(PACKED_IDS)?,
            },
        })
    }
}

fn assignment_epochs(groups: &[(String, GroupImage)]) -> AssignmentEpochs {
    let of_group = |(name, group): &(String, GroupImage)| {
        let epochs = group.0.completed.as_ref()?.members.assignment_epochs();
        let has_any = epochs.iter().any(|member| !member.is_empty());
        has_any.then(|| (name.clone(), epochs))
    };
    groups.iter().filter_map(of_group).collect()
}

/// Shares a group with the state, and is archived as the group itself.
#[derive(Clone, Debug, PartialEq)]
struct GroupImage(Arc<ConsumerGroup>);

impl Archive for GroupImage {
    type Archived = ArchivedConsumerGroup;
    type Resolver = <ConsumerGroup as Archive>::Resolver;

    fn resolve(&self, resolver: Self::Resolver, out: Place<ArchivedConsumerGroup>) {
        ConsumerGroup::resolve(&self.0, resolver, out);
    }
}

impl<S: Fallible + ?Sized> Serialize<S> for GroupImage
where
    ConsumerGroup: Serialize<S>,
{
    fn serialize(&self, serializer: &mut S) -> Result<Self::Resolver, S::Error> {
        ConsumerGroup::serialize(&self.0, serializer)
    }
}

impl<D: Fallible + ?Sized> Deserialize<GroupImage, D> for ArchivedConsumerGroup
where
    Self: Deserialize<ConsumerGroup, D>,
{
    fn deserialize(&self, deserializer: &mut D) -> Result<GroupImage, D::Error> {
        let group = Deserialize::<ConsumerGroup, D>::deserialize(self, deserializer)?;
        Ok(GroupImage(Arc::new(group)))
    }
}

/// Feature levels 5 to 8.
#[derive(Archive, Serialize, Deserialize)]
struct ImageV2 {
    feature_level: Level,
    groups: Vec<(String, GroupImage)>,
    removed: BTreeMap<u32, Authority>,
    claimed: BTreeMap<u32, i32>,
}

impl From<&OffsetsImage> for ImageV2 {
    fn from(image: &OffsetsImage) -> Self {
        ImageV2 {
            feature_level: image.feature_level,
            groups: image.groups.clone(),
            removed: image.removed.clone(),
            claimed: image.claimed.clone(),
        }
    }
}

impl From<ImageV2> for OffsetsImage {
    fn from(stored: ImageV2) -> Self {
        OffsetsImage {
            feature_level: stored.feature_level,
            groups: stored.groups,
            removed: stored.removed,
            claimed: stored.claimed,
            transactions: TransactionsImage::default(),
            shares: ShareImage::default(),
            owners: OwnersImage::default(),
        }
    }
}

/// Before coordinators claimed groups and had generations kept.
#[derive(Archive, Serialize, Deserialize)]
pub struct ImageWithoutMembers {
    feature_level: Level,
    groups: Vec<(String, GroupWithoutMembers)>,
    removed_epochs: BTreeMap<u32, i32>,
}

#[derive(Archive, Serialize, Deserialize)]
struct GroupWithoutMembers {
    coordinator_epoch: i32,
    generation: i32,
    offsets: BTreeMap<(TopicId, u32), PlainOffset>,
}

#[derive(Archive, Serialize, Deserialize)]
struct PlainOffset {
    offset: i64,
    leader_epoch: i32,
    metadata: String,
    timestamp_ms: i64,
    expires_ms: Option<i64>,
}

impl OffsetsState {
    pub fn to_image(&self) -> OffsetsImage {
        let groups = self.groups.iter();
        let staged = self.staged.iter();
        let staged =
            staged.map(|(group, id, offsets)| (group.clone(), id.clone(), offsets.clone()));
        let mut owners = OwnersImage::default();
        for (subject, principal) in self.accounts.owners() {
            let owned = match subject.is_group() {
                true => &mut owners.groups,
                false => &mut owners.ids,
            };
            let names = owned.entry(principal.to_owned()).or_default();
            names.push(subject.name().to_owned());
        }
        OffsetsImage {
            owners,
            transactions: TransactionsImage {
                records: self.transactions().cloned().collect(),
                staged: staged.collect(),
                expired: self.transactions.expired.clone(),
                refused: self.transactions.refused.clone(),
                packed: self.transactions.packed.to_blocks(),
            },
            groups: groups
                .map(|(name, group)| (name.to_string(), GroupImage(group.clone())))
                .collect(),
            removed: self.removed.clone(),
            claimed: self.claimed.clone(),
            shares: self.shares.to_image(),
            feature_level: self.feature_level,
        }
    }

    pub fn from_image(image: OffsetsImage) -> Self {
        let mut state = OffsetsState {
            removed: image.removed,
            claimed: image.claimed,
            shares: ShareStore::from_image(image.shares),
            feature_level: image.feature_level,
            ..OffsetsState::default()
        };
        for (name, GroupImage(group)) in image.groups {
            for (key, committed) in &group.offsets {
                state.size.add(committed.size());
                *state.topics.get_or_default(key.0) += 1;
            }
            state.size.add(group.generation_size());
            state.groups.insert(name.into(), group);
        }
        for record in image.transactions.records {
            state.transactions.insert(record);
        }
        for (group, id, offsets) in image.transactions.staged {
            state.insert_staged(&group, &id, offsets);
        }
        state.transactions.expired = image.transactions.expired;
        state.transactions.refused = image.transactions.refused;
        state.transactions.packed = PackedIds::from_blocks(image.transactions.packed);
        state.recount();
        for (principal, groups) in &image.owners.groups {
            for name in groups {
                state.set_owner(OwnerReport::new(Subject::Group(name), principal));
            }
        }
        for (principal, ids) in &image.owners.ids {
            for id in ids {
                state.set_owner(OwnerReport::new(Subject::TransactionalId(id), principal));
            }
        }
        state
    }
}

impl From<&OffsetsImage> for ImageWithoutMembers {
    fn from(new: &OffsetsImage) -> Self {
        let removed = new.removed.iter();
        let groups = new.groups.iter();
        let groups = groups.map(|(name, group)| (name.clone(), group.into()));
        ImageWithoutMembers {
            feature_level: new.feature_level,
            groups: groups.collect(),
            removed_epochs: removed.map(|(shard, by)| (*shard, by.epoch)).collect(),
        }
    }
}

impl From<ImageWithoutMembers> for OffsetsImage {
    fn from(old: ImageWithoutMembers) -> Self {
        let removed = old.removed_epochs.into_iter();
        let removed = removed.map(|(shard, epoch)| (shard, Authority { epoch, number: 0 }));
        let groups = old.groups.into_iter();
        OffsetsImage {
            feature_level: old.feature_level,
            groups: groups.map(|(name, group)| (name, group.into())).collect(),
            removed: removed.collect(),
            claimed: BTreeMap::new(),
            transactions: TransactionsImage::default(),
            shares: ShareImage::default(),
            owners: OwnersImage::default(),
        }
    }
}

impl From<&GroupImage> for GroupWithoutMembers {
    fn from(GroupImage(new): &GroupImage) -> Self {
        let offsets = new.offsets.iter().map(|(key, committed)| {
            let plain = PlainOffset {
                offset: committed.offset,
                leader_epoch: committed.leader_epoch,
                metadata: committed.metadata.clone(),
                timestamp_ms: committed.timestamp_ms,
                expires_ms: committed.expires_ms,
            };
            (*key, plain)
        });
        GroupWithoutMembers {
            coordinator_epoch: new.coordinator_epoch,
            generation: new.generation,
            offsets: offsets.collect(),
        }
    }
}

impl From<GroupWithoutMembers> for GroupImage {
    fn from(old: GroupWithoutMembers) -> Self {
        let offsets = old.offsets.into_iter().map(|(key, plain)| {
            let committed = Committed {
                offset: plain.offset,
                leader_epoch: plain.leader_epoch,
                metadata: plain.metadata,
                timestamp_ms: plain.timestamp_ms,
                expires_ms: plain.expires_ms,
                by: Authority::default(),
            };
            (key, committed)
        });
        GroupImage(Arc::new(ConsumerGroup {
            coordinator_epoch: old.coordinator_epoch,
            generation: old.generation,
            offsets: offsets.collect(),
            completed: None,
            offsets_deleted: Authority::default(),
        }))
    }
}
