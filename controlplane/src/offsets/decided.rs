//! What coordinators decide from feature level 5 on: who coordinates, offsets, and generations.
//!
//! A broker claims a coordinator shard before it does anything for its groups; what any other one decides is refused from then on. Within
//! its epoch, each of its decisions has a number, and may arrive late or twice:
//!
//! | Then | and after it |
//! |---|---|
//! | a generation is complete, or members have changed | what was decided earlier is refused: partitions may be others' by now |
//! | an offset is committed, or deleted | an earlier commit to the same partition changes nothing |
//! | a group is deleted | what was decided earlier makes none of that name again |

use super::{Committed, Completed, ConsumerGroup, OffsetsState, Size, invalid};
use crate::rules::Rules;
use control_api::compat;
use control_api::groups::{
    Authority, CoordinatorClaim, GroupAction, GroupChange, PartitionOffset, StoredMembers,
};
use control_api::ids::TopicId;
use control_api::image::{COORDINATOR_SHARDS, coordinator_shard};
use control_api::level::Level;
use control_api::message::ControlError;
use control_api::mirror::ImportedOffsets;
use std::collections::BTreeSet;
use std::sync::Arc;

type Outcome = Result<(), ControlError>;

impl OffsetsState {
    pub(super) fn claim_coordinator(&mut self, claim: &CoordinatorClaim) -> Outcome {
        if claim.shard >= COORDINATOR_SHARDS {
            return Err(invalid("the coordinator shard is out of range"));
        }
        let claimed = self.claimed.entry(claim.shard).or_insert(claim.epoch);
        if claim.epoch < *claimed {
            return Err(ControlError::FencedCommit);
        }
        *claimed = claim.epoch;
        Ok(())
    }

    pub(super) fn change_group(&mut self, change: &GroupChange) -> Outcome {
        let GroupChange { group, by, action } = change;
        let shard = coordinator_shard(group);
        if self.claimed.get(&shard) != Some(&by.epoch) {
            return Err(ControlError::FencedCommit);
        }
        let last = match self.groups.get(group.as_str()) {
            Some(known) => known.completed.as_ref().map(|completed| completed.by),
            None => self.removed.get(&shard).copied(),
        };
        self.check_type(group, action)?;
        match action {
            // It is repeated.
            GroupAction::Complete(_)
            | GroupAction::ChangeConsumers(_)
            | GroupAction::AmendGeneration(_)
            | GroupAction::UpdateConsumers(_)
            | GroupAction::UpdateRoster(_)
            | GroupAction::ResetShares(_)
            | GroupAction::Delete
                if last == Some(*by) =>
            {
                Ok(())
            }
            _ if last.is_some_and(|last| *by < last) => Err(ControlError::FencedCommit),
            GroupAction::Commit(offsets) => self.commit_offsets(group, *by, offsets),
            GroupAction::Complete(generation) => {
                self.keep_members(group, *by, StoredMembers::Classic(generation.clone()))
            }
            GroupAction::ChangeConsumers(change) => self.change_consumers(group, *by, change),
            GroupAction::AmendGeneration(amendment) => self.amend_generation(group, *by, amendment),
            GroupAction::UpdateConsumers(update) => self.update_consumers(group, *by, update),
            GroupAction::DeleteOffsets(partitions) => self.delete_decided(group, *by, partitions),
            GroupAction::UpdateRoster(update) => self.update_roster(group, *by, update),
            GroupAction::ResetShares(reset) => self.reset_shares(group, *by, reset),
            GroupAction::Stage(staged) => self.stage(group, *by, staged),
            // A delayed copy must not take the offsets out of a later transaction, or delete a group that was created again.
            GroupAction::Delete
                if self.staged.has_later(group, *by) || self.has_later_commit(group, *by) =>
            {
                Err(ControlError::FencedCommit)
            }
            GroupAction::Delete => {
                let known = self.groups.contains_key(group.as_str());
                self.remove_group(group);
                self.raise_removed(group, *by);
                known.then_some(()).ok_or(ControlError::UnknownGroup)
            }
        }
    }

    /// A group that has had members takes nothing. Any other keeps the offsets that were committed or deleted here.
    pub(super) fn import_offsets(&mut self, import: &ImportedOffsets) -> Outcome {
        if self.feature_level >= Level::HANDOVERS {
            return self.import_by_partition(import);
        }
        let (name, by) = (import.group.as_str(), import.authority());
        let known = self.groups.get(name);
        let is_stale = |key: &&(TopicId, u32)| {
            known
                .and_then(|it| it.offsets.get(*key))
                .is_some_and(|it| it.by < by)
        };
        let stale = Vec::from_iter(import.removed.iter().filter(is_stale).copied());
        self.remove_offsets(name, &stale);
        if import.offsets.is_empty() {
            return Ok(());
        }
        let known = self.groups.get(name);
        if known.is_some_and(|it| it.completed.is_some()) {
            return Err(ControlError::FencedCommit);
        }
        let is_local = |offset: &PartitionOffset| {
            known.is_some_and(|group| {
                let committed = group.offsets.get(&(offset.topic, offset.partition));
                committed.map_or(group.offsets_deleted, |it| it.by).epoch > by.epoch
            })
        };
        let is_in_use = import.offsets.iter().any(is_local);
        self.commit_offsets(name, by, &compat::imports::old_offsets(import))?;
        match is_in_use {
            true => Err(ControlError::FencedCommit),
            false => Ok(()),
        }
    }

    /// False below the level of transactions, where earlier versions may apply the same commands.
    fn has_later_commit(&self, name: &str, by: Authority) -> bool {
        self.feature_level >= Level::TRANSACTIONS
            && (self.groups.get(name))
                .is_some_and(|group| group.offsets.values().any(|it| it.by > by))
    }

    pub(super) fn commit_offsets(
        &mut self,
        name: &str,
        by: Authority,
        offsets: &[PartitionOffset],
    ) -> Outcome {
        let rules = Rules::of(self.feature_level);
        let too_long = |one: &PartitionOffset| one.metadata.len() > rules.offset_metadata_bytes_max;
        if offsets.iter().any(too_long) {
            return Err(invalid("the offset metadata is too long"));
        }
        self.check_name(name)?;
        let known = self.groups.get(name);
        let mut size = self.size;
        // Of a partition that is named twice, the last one stays.
        let mut counted = BTreeSet::new();
        let last = offsets.iter().rev();
        for one in last.filter(|one| counted.insert((one.topic, one.partition))) {
            let replaced = known.and_then(|known| known.offsets.get(&(one.topic, one.partition)));
            size.take(replaced.map_or(Size::default(), Committed::size));
            size.add(Size {
                offsets: 1,
                metadata_bytes: one.metadata.len(),
                ..Size::default()
            });
        }
        size.check(rules)?;
        let group = self.groups.get_or_default(name.into());
        let group = Arc::make_mut(group);
        for one in offsets {
            let key = (one.topic, one.partition);
            let replaced = group.offsets.get(&key);
            let last = replaced.map_or(group.offsets_deleted, |replaced| replaced.by);
            if by < last {
                continue;
            }
            let committed = Committed::of(one, by);
            self.size.add(committed.size());
            match group.offsets.insert(key, committed) {
                Some(replaced) => self.size.take(replaced.size()),
                None => *self.topics.get_or_default(one.topic) += 1,
            }
        }
        Ok(())
    }

    pub(super) fn keep_members(
        &mut self,
        name: &str,
        by: Authority,
        members: StoredMembers,
    ) -> Outcome {
        self.check_name(name)?;
        let known = self.groups.get(name);
        let mut size = self.size;
        size.take(known.map_or(Size::default(), |known| known.generation_size()));
        size.add(Size {
            generation_bytes: members.bytes(),
            ..Size::default()
        });
        size.check(Rules::of(self.feature_level))?;
        let group = self.groups.get_or_default(name.into());
        Arc::make_mut(group).completed = Some(Completed { by, members });
        self.size = size;
        Ok(())
    }

    fn delete_decided(
        &mut self,
        name: &str,
        by: Authority,
        partitions: &[(TopicId, u32)],
    ) -> Outcome {
        let group = self
            .groups
            .get_mut(name)
            .ok_or(ControlError::UnknownGroup)?;
        let group = Arc::make_mut(group);
        group.offsets_deleted = group.offsets_deleted.max(by);
        let is_earlier = |key: &&(TopicId, u32)| {
            let committed = group.offsets.get(*key);
            committed.is_some_and(|committed| committed.by < by)
        };
        let earlier: Vec<_> = partitions.iter().filter(is_earlier).copied().collect();
        self.remove_offsets(name, &earlier);
        let partitions: BTreeSet<_> = partitions.iter().collect();
        self.drop_staged(name, |key, staged| {
            staged.by < by && partitions.contains(key)
        });
        Ok(())
    }

    /// Whether there may be a group of that name, if there is none yet.
    pub(super) fn check_name(&self, name: &str) -> Outcome {
        let rules = Rules::of(self.feature_level);
        if name.len() > rules.group_name_bytes_max {
            return Err(invalid("the group id is too long"));
        }
        if !self.groups.contains_key(name) && self.groups.len() >= rules.groups_max {
            let text = format!(
                "the limit of {} groups is reached; delete unused groups",
                rules.groups_max
            );
            return Err(ControlError::LimitReached(text));
        }
        Ok(())
    }
}

impl ConsumerGroup {
    pub(super) fn generation_size(&self) -> Size {
        let completed = self.completed.as_ref();
        Size {
            generation_bytes: completed.map_or(0, |completed| completed.members.bytes()),
            ..Size::default()
        }
    }
}
