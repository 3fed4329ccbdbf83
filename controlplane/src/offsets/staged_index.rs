//! Staged offsets by group and by transactional id.

use super::committed::Committed;
use control_api::groups::Authority;
use control_api::map::Map;
use control_api::transactions::PartitionId;
use std::collections::{BTreeMap, BTreeSet};

/// What one transaction has staged for one group. Never empty.
pub(super) type Offsets = BTreeMap<PartitionId, Committed>;

/// A clone takes constant time.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Staged {
    /// By group, then by transactional id.
    pub(super) by_group: Map<String, Map<String, Offsets>>,
    /// The groups of each transactional id.
    pub(super) groups_of: Map<String, BTreeSet<String>>,
}

impl Staged {
    pub(super) fn has_group(&self, group: &str) -> bool {
        self.by_group.contains_key(group)
    }

    pub(super) fn has_partition(&self, group: &str, key: &PartitionId) -> bool {
        self.of_group(group)
            .any(|offsets| offsets.contains_key(key))
    }

    pub(super) fn has_later(&self, group: &str, by: Authority) -> bool {
        let mut staged = self.of_group(group).flat_map(Offsets::values);
        staged.any(|offset| offset.by > by)
    }

    /// Each with its group and its transactional id.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&String, &String, &Offsets)> {
        let groups = self.by_group.iter();
        groups.flat_map(|(group, ids)| ids.iter().map(move |(id, offsets)| (group, id, offsets)))
    }

    pub(super) fn of_group(&self, group: &str) -> impl Iterator<Item = &Offsets> {
        self.by_group.get(group).into_iter().flat_map(Map::values)
    }

    pub(super) fn get(&self, group: &str, id: &str) -> Option<&Offsets> {
        self.by_group.get(group)?.get(id)
    }

    pub(super) fn get_mut(&mut self, group: &str, id: &str) -> Option<&mut Offsets> {
        self.by_group.get_mut(group)?.get_mut(id)
    }

    pub(super) fn link(&mut self, group: &str, id: &str) {
        if !self.by_group.contains_key(group) {
            self.by_group.insert(group.to_owned(), Map::default());
        }
        if let Some(ids) = self.by_group.get_mut(group) {
            ids.insert(id.to_owned(), Offsets::new());
        }
        match self.groups_of.get_mut(id) {
            Some(groups) => drop(groups.insert(group.to_owned())),
            None => (self.groups_of).insert(id.to_owned(), [group.to_owned()].into()),
        }
    }

    pub(super) fn unlink(&mut self, group: &str, id: &str) {
        if let Some(ids) = self.by_group.get_mut(group)
            && ids.remove(id)
            && ids.is_empty()
        {
            self.by_group.remove(group);
        }
        if let Some(groups) = self.groups_of.get_mut(id)
            && groups.remove(group)
            && groups.is_empty()
        {
            self.groups_of.remove(id);
        }
    }
}
