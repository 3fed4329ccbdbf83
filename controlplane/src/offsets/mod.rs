//! The `offsets` state machine: what consumer groups have committed, and the state of transactions.
//!
//! Pure, like the `meta` one. A group remembers the highest coordinator epoch and generation under which anything was
//! committed and refuses lower ones, so a coordinator that was replaced without noticing can do no harm. A group that is
//! removed leaves that epoch behind, or the same coordinator could bring it back. Epochs belong to coordinator shards, so one
//! number for each shard does for all groups that were ever removed. From feature level 5 on, coordinators say more
//! (`decided.rs`), and whatever is in the way it was said before is refused once they have.

mod accounts;
pub(crate) mod changes;
mod committed;
mod decided;
mod expiry;
pub(crate) mod export;
pub(crate) mod growth;
mod image;
mod imports;
mod members;
pub(crate) mod ownership;
mod packed;
pub(crate) mod pinned_export;
mod restored;
mod roster;
mod running_groups;
mod share;
mod staged;
mod staged_index;
mod transaction_store;
mod transactions;
mod unsubscribed;
pub(crate) mod usage;
pub(crate) mod view;

pub use image::OffsetsImage;
pub(crate) use share::PARTITIONS_MAX as SHARE_PARTITIONS_MAX;
pub(crate) use transaction_store::{REFUSED_PARTITIONS, TransactionStore};

use self::accounts::Accounts;
use self::committed::Committed;
use self::share::ShareStore;
use self::staged_index::Staged;
use crate::command::{Commit, GroupClaim, GroupDeletion, OffsetsCommand};
use crate::rules::Rules;
use control_api::calls::Reply;
use control_api::compat;
use control_api::groups::roster::RosterKind;
use control_api::groups::{Authority, GroupSummary, PartitionOffset, StoredMembers};
use control_api::ids::TopicId;
use control_api::image::coordinator_shard;
use control_api::level::Level;
use control_api::map::Map;
use control_api::message::{CommittedOffset, ControlError, OffsetSelection, Response};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

/// A clone takes constant time. Snapshots and listings read one while commits go on, which copy
/// only the groups that they change.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OffsetsState {
    groups: Map<Arc<str>, Arc<ConsumerGroup>>,
    /// By coordinator shard: the last that was decided of any of its groups that were removed.
    removed: BTreeMap<u32, Authority>,
    /// By coordinator shard: under which epoch it was claimed last.
    claimed: BTreeMap<u32, i32>,
    /// Which commands may be in the log; none until `meta` has told.
    feature_level: Level,
    size: Size,
    /// How many offsets each topic has. This and `size` include the staged ones.
    topics: Map<TopicId, usize>,
    transactions: TransactionStore,
    staged: Staged,
    shares: ShareStore,
    group_name_bytes: usize,
    accounts: Accounts,
}

/// What some offsets and generations come to, which is bounded over all groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) offsets: usize,
    pub(crate) metadata_bytes: usize,
    pub(crate) generation_bytes: usize,
}

/// Snapshots store it as it is, so its fields never change.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
struct ConsumerGroup {
    /// Under which somebody committed last, below feature level 5.
    coordinator_epoch: i32,
    generation: i32,
    offsets: BTreeMap<(TopicId, u32), Committed>,
    completed: Option<Completed>,
    /// When offsets were deleted last.
    offsets_deleted: Authority,
}

/// Who was in a group last.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
struct Completed {
    by: Authority,
    members: StoredMembers,
}

impl Default for ConsumerGroup {
    fn default() -> Self {
        ConsumerGroup {
            coordinator_epoch: 0,
            generation: -1,
            offsets: BTreeMap::new(),
            completed: None,
            offsets_deleted: Authority::default(),
        }
    }
}

impl OffsetsState {
    pub fn apply(&mut self, command: &OffsetsCommand) -> Response {
        match command {
            OffsetsCommand::Commit { groups, commits } => {
                let claim =
                    |it: &GroupClaim| self.change_charged(&it.group, |state| state.claim(it));
                let claims: Vec<_> = groups.iter().map(claim).collect();
                let results = commits.iter().map(|commit| {
                    let position = commit.claim as usize;
                    let claim = groups.get(position).zip(claims.get(position));
                    let (claim, result) = claim.ok_or_else(|| {
                        invalid("the offset commit refers to a group that is not in the request")
                    })?;
                    result.clone()?;
                    self.change_charged(&claim.group, |state| state.commit(&claim.group, commit))
                });
                Response::Done(results.collect())
            }
            OffsetsCommand::DeleteOffsets {
                group,
                coordinator_epoch,
                partitions,
            } => Response::Done(vec![self.change_charged(group, |state| {
                state.delete_offsets(group, *coordinator_epoch, partitions)
            })]),
            OffsetsCommand::ForgetTopics(topics) => {
                self.forget(&topics.iter().copied().collect());
                Response::Done(vec![Ok(())])
            }
            OffsetsCommand::DeleteGroups(groups) => {
                let results = groups
                    .iter()
                    .map(|it| self.change_charged(&it.group, |state| state.delete_group(it)));
                Response::Done(results.collect())
            }
            OffsetsCommand::ExpireOffsets { expiry, groups } => {
                for expired in groups {
                    let one = std::slice::from_ref(expired);
                    self.change_charged(&expired.group, |state| state.expire(*expiry, one));
                }
                Response::Done(vec![Ok(())])
            }
            OffsetsCommand::ExpireUnsubscribed(offsets) => {
                self.change_charged(&offsets.group, |state| state.expire_unsubscribed(offsets));
                Response::Done(vec![Ok(())])
            }
            OffsetsCommand::RaiseFeatureLevel(level) => {
                self.feature_level = self.feature_level.max(*level);
                Response::Done(vec![Ok(())])
            }
            OffsetsCommand::ClaimCoordinators(claims) => {
                let results = claims.iter().map(|claim| self.claim_coordinator(claim));
                Response::Done(results.collect())
            }
            OffsetsCommand::ChangeTransactions(changes) => {
                let results = changes.iter().map(|change| self.change_transaction(change));
                Response::Done(results.collect())
            }
            OffsetsCommand::ChangeShares(changes) => {
                let outcomes = changes
                    .iter()
                    .map(|it| self.change_charged(&it.group, |state| state.shares.apply(it)));
                Response::SharesChanged(outcomes.collect())
            }
            OffsetsCommand::RestoreOffsets(offsets) => {
                Response::Done(vec![self.restore_offsets(offsets)])
            }
            OffsetsCommand::PruneIds(pruning) => {
                (self.transactions.packed.prune(pruning) as u64).into_response()
            }
            OffsetsCommand::ImportOffsets(groups) => {
                let results = groups
                    .iter()
                    .map(|it| self.change_charged(&it.group, |state| state.import_offsets(it)));
                Response::Done(results.collect())
            }
            OffsetsCommand::ChangeGroupsAndOwners { changes, owners } => {
                let mut results = Vec::with_capacity(changes.len() + owners.len());
                for change in changes {
                    results.push(self.change_charged(&change.group, |it| it.change_group(change)));
                }
                for owner in owners {
                    self.set_owner(owner.as_report());
                    results.push(Ok(()));
                }
                Response::Done(results)
            }
            OffsetsCommand::ChangeGroups(changes) => {
                let results =
                    changes
                        .iter()
                        .map(|change| match compat::owners::report_in(change) {
                            Some(report) if self.feature_level >= Level::OWNERS => {
                                self.set_owner(report);
                                Ok(())
                            }
                            _ => self
                                .change_charged(&change.group, |state| state.change_group(change)),
                        });
                Response::Done(results.collect())
            }
        }
    }

    /// What the group has committed, in topic and partition order. An unknown group has committed nothing.
    pub fn fetch(&self, group: &str, which: &OffsetSelection) -> Vec<CommittedOffset> {
        let Some(group) = self.groups.get(group) else {
            return Vec::new();
        };
        match which {
            OffsetSelection::All => group.offsets.iter().map(committed_offset).collect(),
            OffsetSelection::Partitions(partitions) => {
                let known = partitions
                    .iter()
                    .filter_map(|key| group.offsets.get_key_value(key));
                known.map(committed_offset).collect()
            }
        }
    }

    /// The groups behind `after`, in name order.
    pub fn groups_after(&self, after: Option<&str>) -> impl Iterator<Item = GroupSummary> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let groups = self.groups.range::<str, _>((from, Bound::Unbounded));
        groups.map(|(name, group)| group.summary(name))
    }

    pub fn summary(&self, group: &str) -> Option<GroupSummary> {
        Some(self.groups.get(group)?.summary(group))
    }

    /// Which commands may be in the log; none until `meta` has told.
    pub fn feature_level(&self) -> Level {
        self.feature_level
    }

    pub fn knows(&self, group: &str) -> bool {
        self.groups.contains_key(group)
    }

    pub fn group_count(&self) -> usize {
        self.groups.len()
    }

    pub(crate) fn shares(&self) -> &ShareStore {
        &self.shares
    }

    pub fn offset_count(&self) -> usize {
        self.size.offsets - self.transactions.staged_offsets
    }

    /// The topics that any offset is for.
    pub fn topics(&self) -> BTreeSet<TopicId> {
        self.topics
            .keys()
            .chain(self.shares.topics())
            .copied()
            .collect()
    }

    /// Checks the claim and remembers it.
    fn claim(&mut self, claim: &GroupClaim) -> Result<(), ControlError> {
        let rules = Rules::of(self.feature_level);
        if claim.group.len() > rules.group_name_bytes_max {
            return Err(invalid("the group id is too long"));
        }
        let shard = coordinator_shard(&claim.group);
        if self.claimed.contains_key(&shard) {
            return Err(ControlError::FencedCommit);
        }
        let Some(group) = self.groups.get_mut(&*claim.group) else {
            let removed = self.removed.get(&shard);
            if removed.is_some_and(|removed| claim.coordinator_epoch < removed.epoch) {
                return Err(ControlError::FencedCommit);
            }
            if self.groups.len() >= rules.groups_max {
                let text = format!(
                    "the limit of {} groups is reached; delete unused groups",
                    rules.groups_max
                );
                return Err(ControlError::LimitReached(text));
            }
            let group = ConsumerGroup {
                coordinator_epoch: claim.coordinator_epoch,
                generation: claim.generation,
                ..ConsumerGroup::default()
            };
            self.groups
                .insert(claim.group.as_str().into(), Arc::new(group));
            return Ok(());
        };
        let (epoch, generation) = (claim.coordinator_epoch, claim.generation);
        // A simple consumer (generation -1) belongs to no generation and so to none that could be over.
        let over =
            epoch == group.coordinator_epoch && generation >= 0 && generation < group.generation;
        if epoch < group.coordinator_epoch || over {
            return Err(ControlError::FencedCommit);
        }
        // A new coordinator may have begun the group's generations anew.
        let generation = match epoch > group.coordinator_epoch {
            true => generation,
            false => generation.max(group.generation),
        };
        if (epoch, generation) != (group.coordinator_epoch, group.generation) {
            let group = Arc::make_mut(group);
            group.coordinator_epoch = epoch;
            group.generation = generation;
        }
        Ok(())
    }

    fn commit(&mut self, group: &str, commit: &Commit) -> Result<(), ControlError> {
        let rules = Rules::of(self.feature_level);
        if commit.metadata.len() > rules.offset_metadata_bytes_max {
            return Err(invalid("the offset metadata is too long"));
        }
        let group = self
            .groups
            .get_mut(group)
            .ok_or(ControlError::FencedCommit)?;
        let key = (commit.topic, commit.partition);
        let replaced = group
            .offsets
            .get(&key)
            .map_or(Size::default(), Committed::size);
        let expires_ms = (commit.retention_ms >= 0)
            .then(|| commit.timestamp_ms.saturating_add(commit.retention_ms));
        let committed = Committed {
            offset: commit.offset,
            leader_epoch: commit.leader_epoch,
            metadata: commit.metadata.clone(),
            timestamp_ms: commit.timestamp_ms,
            expires_ms,
            by: Authority::default(),
        };
        let mut size = self.size;
        size.take(replaced);
        size.add(committed.size());
        size.check(rules)?;
        let known = Arc::make_mut(group).offsets.insert(key, committed);
        if known.is_none() {
            *self.topics.get_or_default(commit.topic) += 1;
        }
        self.size = size;
        Ok(())
    }

    /// Whether a coordinator of this epoch may remove anything of the group.
    fn check_removal(&self, name: &str, coordinator_epoch: i32) -> Result<(), ControlError> {
        let group = self.groups.get(name).ok_or(ControlError::UnknownGroup)?;
        let is_claimed = self.claimed.contains_key(&coordinator_shard(name));
        match is_claimed || coordinator_epoch < group.coordinator_epoch {
            true => Err(ControlError::FencedCommit),
            false => Ok(()),
        }
    }

    fn delete_offsets(
        &mut self,
        name: &str,
        coordinator_epoch: i32,
        partitions: &[(TopicId, u32)],
    ) -> Result<(), ControlError> {
        self.check_removal(name, coordinator_epoch)?;
        self.remove_offsets(name, partitions);
        Ok(())
    }

    fn delete_group(&mut self, deletion: &GroupDeletion) -> Result<(), ControlError> {
        self.check_removal(&deletion.group, deletion.coordinator_epoch)?;
        self.remove_group(&deletion.group);
        // The epoch that deletes is one that the shard has reached, even if nothing of this group was committed under it.
        let (epoch, number) = (deletion.coordinator_epoch, 0);
        self.raise_removed(&deletion.group, Authority { epoch, number });
        Ok(())
    }

    fn forget(&mut self, topics: &BTreeSet<TopicId>) {
        let names: Vec<Arc<str>> = self.groups.keys().cloned().collect();
        for name in names {
            let offsets = self.groups.get(&name).map(|group| &group.offsets);
            let keys = offsets.into_iter().flat_map(BTreeMap::keys);
            let keys = keys.filter(|(topic, _)| topics.contains(topic));
            let keys: Vec<_> = keys.copied().collect();
            self.change_charged(&name, |state| {
                state.remove_offsets(&name, &keys);
                state.drop_staged(&name, |(topic, _), _| topics.contains(topic));
                state.shares.remove_topics(&name, topics.iter());
            });
        }
    }

    /// The group itself stays, even without offsets, until it expires.
    fn remove_offsets(&mut self, name: &str, keys: &[(TopicId, u32)]) {
        let Some(group) = self.groups.get_mut(name).filter(|_| !keys.is_empty()) else {
            return;
        };
        let group = Arc::make_mut(group);
        for key in keys {
            if let Some(removed) = group.offsets.remove(key) {
                self.size.take(removed.size());
                uncount(&mut self.topics, key.0);
            }
        }
    }

    /// Removes a group with all that it has, and keeps its fence.
    fn remove_group(&mut self, name: &str) {
        self.drop_staged(name, |_, _| true);
        self.shares.remove_group(name);
        let Some(group) = self.groups.take(name) else {
            return;
        };
        for (key, removed) in &group.offsets {
            self.size.take(removed.size());
            uncount(&mut self.topics, key.0);
        }
        self.size.take(group.generation_size());
        self.raise_removed(name, group.last_decided());
    }

    fn raise_removed(&mut self, name: &str, by: Authority) {
        let removed = self.removed.entry(coordinator_shard(name));
        let removed = removed.or_insert(by);
        *removed = by.max(*removed);
    }
}

fn uncount(topics: &mut Map<TopicId, usize>, topic: TopicId) {
    if let Some(count) = topics.get_mut(&topic) {
        *count -= 1;
        if *count == 0 {
            topics.remove(&topic);
        }
    }
}

impl ConsumerGroup {
    fn summary(&self, name: &str) -> GroupSummary {
        let last = self.completed.as_ref().map(|last| &last.members);
        GroupSummary {
            name: name.to_owned(),
            offsets: self.offsets.len() as u64,
            is_consumer: matches!(
                last,
                Some(StoredMembers::Consumer(_) | StoredMembers::Roster(_))
            ),
            protocol_type: last.and_then(|last| last.protocol_type().map(str::to_owned)),
            members: last.map_or(0, |last| last.len() as u64),
        }
    }

    fn is_share_group(&self) -> bool {
        let last = self.completed.as_ref();
        last.is_some_and(|last| last.members.roster_kind() == Some(RosterKind::Share))
    }

    /// The latest that is known of it.
    fn last_decided(&self) -> Authority {
        let before = Authority {
            epoch: self.coordinator_epoch,
            number: 0,
        };
        let offsets = self.offsets.values().map(|committed| committed.by);
        let completed = self.completed.iter().map(|completed| completed.by);
        let decided = offsets.chain(completed).chain([self.offsets_deleted]);
        decided.fold(before, Authority::max)
    }
}

impl Committed {
    fn of(one: &PartitionOffset, by: Authority) -> Committed {
        let expires_ms =
            (one.retention_ms >= 0).then(|| one.timestamp_ms.saturating_add(one.retention_ms));
        Committed {
            offset: one.offset,
            leader_epoch: one.leader_epoch,
            metadata: one.metadata.clone(),
            timestamp_ms: one.timestamp_ms,
            expires_ms,
            by,
        }
    }

    fn size(&self) -> Size {
        Size {
            offsets: 1,
            metadata_bytes: self.metadata.len(),
            generation_bytes: 0,
        }
    }
}

impl Size {
    fn add(&mut self, other: Size) {
        self.offsets += other.offsets;
        self.metadata_bytes += other.metadata_bytes;
        self.generation_bytes += other.generation_bytes;
    }

    fn take(&mut self, other: Size) {
        self.offsets -= other.offsets;
        self.metadata_bytes -= other.metadata_bytes;
        self.generation_bytes -= other.generation_bytes;
    }

    fn check(self, rules: &Rules) -> Result<(), ControlError> {
        let text = if self.offsets > rules.offsets_max
            || self.metadata_bytes > rules.offset_metadata_bytes_total_max
        {
            format!(
                "the limit of {} committed offsets or {} bytes of offset metadata is reached; delete unused groups",
                rules.offsets_max, rules.offset_metadata_bytes_total_max
            )
        } else if self.generation_bytes > rules.generations_bytes_max {
            let most = rules.generations_bytes_max;
            format!("the limit of {most} bytes of member metadata for all groups is reached")
        } else {
            return Ok(());
        };
        Err(ControlError::LimitReached(text))
    }
}

fn committed_offset(entry: (&(TopicId, u32), &Committed)) -> CommittedOffset {
    let ((topic, partition), committed) = entry;
    CommittedOffset {
        topic: *topic,
        partition: *partition,
        offset: committed.offset,
        leader_epoch: committed.leader_epoch,
        metadata: committed.metadata.clone(),
        timestamp_ms: committed.timestamp_ms,
    }
}

fn invalid(text: &str) -> ControlError {
    ControlError::InvalidRequest(text.to_owned())
}

#[cfg(test)]
mod tests;
