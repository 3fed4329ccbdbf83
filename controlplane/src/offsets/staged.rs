//! Offsets that open transactions have staged (TxnOffsetCommit).
//!
//! Staging creates the group and counts the offsets against the limits, so committing them cannot fail. A staged offset keeps the
//! `Authority` of its staging, so an offset that was committed or staged later wins. As in Kafka, deleting an offset, a group or a topic
//! also deletes what is staged for it, and expiry spares it.

use super::staged_index::Offsets;
use super::{Committed, OffsetsState, Size, invalid, uncount};
use crate::rules::Rules;
use control_api::groups::Authority;
use control_api::map::Map;
use control_api::message::{ControlError, OffsetSelection};
use control_api::transactions::{PartitionId, StableOffsets, StagedOffsets};
use std::collections::BTreeSet;
use std::sync::Arc;

impl OffsetsState {
    /// As [`Self::fetch`], with the partitions that have a staged offset listed apart.
    pub fn fetch_stable(&self, group: &str, which: &OffsetSelection) -> StableOffsets {
        let staged = self.staged.of_group(group).flat_map(Offsets::keys);
        let mut unstable: BTreeSet<PartitionId> = staged.copied().collect();
        if let OffsetSelection::Partitions(partitions) = which {
            let selected = partitions.iter().filter(|key| unstable.contains(key));
            unstable = selected.copied().collect();
        }
        let mut offsets = self.fetch(group, which);
        offsets.retain(|offset| !unstable.contains(&(offset.topic, offset.partition)));
        let unstable = unstable.into_iter().collect();
        StableOffsets { offsets, unstable }
    }

    /// Each staged offset with its group, its transactional id and its partition.
    pub fn staged_offsets(&self) -> impl Iterator<Item = (&str, &str, PartitionId, i64)> {
        self.staged.iter().flat_map(|(group, id, offsets)| {
            let offsets = offsets.iter();
            offsets.map(|(key, staged)| (group.as_str(), id.as_str(), *key, staged.offset))
        })
    }

    pub(super) fn stage(
        &mut self,
        name: &str,
        by: Authority,
        stage: &StagedOffsets,
    ) -> Result<(), ControlError> {
        let id = stage.transactional_id.as_str();
        let is_open = self.transactions.records.get(id).is_some_and(|record| {
            record.ongoing().is_some()
                && (record.producer, record.number) == (stage.producer, stage.number)
        });
        if !is_open {
            return Err(ControlError::TransactionEnded);
        }
        self.check_name(name)?;
        let present = self.staged.get(name, id);
        let deleted = self.groups.get(name).map(|group| group.offsets_deleted);
        let mut new = Offsets::new();
        let rules = Rules::of(self.feature_level);
        for one in &stage.offsets {
            if one.metadata.len() > rules.offset_metadata_bytes_max {
                return Err(invalid("the offset metadata is too long"));
            }
            let key = (one.topic, one.partition);
            let staged = present.and_then(|present| present.get(&key));
            let committed = || self.groups.get(name)?.offsets.get(&key);
            let last = staged.or_else(committed).map(|last| last.by);
            if last.or(deleted) < Some(by) {
                new.insert(key, Committed::of(one, by));
            }
        }
        if new.is_empty() {
            return Ok(());
        }
        self.check_staging(present, &new, rules)?;
        self.groups.get_or_default(name.into());
        self.insert_staged(name, id, new);
        Ok(())
    }

    pub(super) fn insert_staged(&mut self, group: &str, id: &str, new: Offsets) {
        if self.staged.get(group, id).is_none() {
            self.staged.link(group, id);
            self.transactions.bytes += name_bytes(group, id);
        }
        let Some(offsets) = self.staged.get_mut(group, id) else {
            return;
        };
        for (key, offset) in new {
            self.size.add(offset.size());
            self.transactions.staged_metadata_bytes += offset.metadata.len();
            match offsets.insert(key, offset) {
                Some(replaced) => {
                    self.size.take(replaced.size());
                    self.transactions.staged_metadata_bytes -= replaced.metadata.len();
                }
                None => {
                    *self.topics.get_or_default(key.0) += 1;
                    self.transactions.staged_offsets += 1;
                }
            }
        }
    }

    /// Commits or drops everything that the transactional id has staged.
    pub(super) fn end_staged(&mut self, id: &str, commit: bool) {
        let groups = self.staged.groups_of.get(id).cloned().unwrap_or_default();
        for name in groups {
            self.change_charged(&name, |state| {
                let offsets = state.take_staged(&name, id, |_, _| true);
                if commit {
                    state.commit_staged(&name, offsets);
                }
            });
        }
    }

    fn commit_staged(&mut self, name: &str, offsets: Offsets) {
        let group = Arc::make_mut(self.groups.get_or_default(name.into()));
        for (key, offset) in offsets {
            if (group.offsets.get(&key)).is_some_and(|last| last.by > offset.by) {
                continue;
            }
            self.size.add(offset.size());
            match group.offsets.insert(key, offset) {
                Some(replaced) => self.size.take(replaced.size()),
                None => *self.topics.get_or_default(key.0) += 1,
            }
        }
    }

    /// Drops the selected offsets that any transaction has staged for the group.
    pub(super) fn drop_staged(
        &mut self,
        group: &str,
        is_selected: impl Fn(&PartitionId, &Committed) -> bool,
    ) {
        let ids = self.staged.by_group.get(group).into_iter();
        let ids: Vec<String> = ids.flat_map(Map::keys).cloned().collect();
        for id in ids {
            self.take_staged(group, &id, &is_selected);
        }
    }

    fn take_staged(
        &mut self,
        group: &str,
        id: &str,
        is_selected: impl Fn(&PartitionId, &Committed) -> bool,
    ) -> Offsets {
        let Some(offsets) = self.staged.get_mut(group, id) else {
            return Offsets::new();
        };
        let all = std::mem::take(offsets).into_iter();
        let (taken, kept): (Offsets, Offsets) = all.partition(|(key, it)| is_selected(key, it));
        *offsets = kept;
        if offsets.is_empty() {
            self.staged.unlink(group, id);
            self.transactions.bytes -= name_bytes(group, id);
        }
        self.transactions.staged_offsets -= taken.len();
        for (key, offset) in &taken {
            self.size.take(offset.size());
            self.transactions.staged_metadata_bytes -= offset.metadata.len();
            uncount(&mut self.topics, key.0);
        }
        taken
    }

    fn check_staging(
        &self,
        present: Option<&Offsets>,
        new: &Offsets,
        rules: &Rules,
    ) -> Result<(), ControlError> {
        let mut size = self.size;
        for (key, offset) in new {
            let replaced = present.and_then(|present| present.get(key));
            size.take(replaced.map_or(Size::default(), Committed::size));
            size.add(offset.size());
        }
        size.check(rules)?;
        let added = size.offsets - self.size.offsets;
        if self.transactions.staged_offsets + added > rules.staged_offsets_max {
            return Err(ControlError::LimitReached(format!(
                "the limit of {} offsets in open transactions is reached",
                rules.staged_offsets_max
            )));
        }
        self.transactions.check_bytes(rules)
    }
}

/// Both indexes hold both names.
pub(super) fn name_bytes(group: &str, id: &str) -> usize {
    2 * (group.len() + id.len())
}
