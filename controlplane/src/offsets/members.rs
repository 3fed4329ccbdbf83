//! Changes and loads the stored members of a group a few at a time. The cost of a change follows its size, not the group's.

use super::{Completed, OffsetsState, Size, invalid};
use crate::rules::Rules;
use control_api::groups::parts::{ConsumersUpdate, GenerationAmendment, GroupPage, PageStart};
use control_api::groups::{
    Authority, ConsumersChange, StoredConsumers, StoredMember, StoredMembers,
};
use control_api::image::coordinator_shard;
use control_api::message::ControlError;
use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

type Outcome = Result<(), ControlError>;

impl OffsetsState {
    pub(super) fn update_consumers(
        &mut self,
        name: &str,
        by: Authority,
        update: &ConsumersUpdate,
    ) -> Outcome {
        let change = match self.members(name) {
            Some(StoredMembers::Consumer(consumers)) => update.resolve(consumers),
            Some(StoredMembers::Classic(_) | StoredMembers::Roster(_)) | None => {
                update.resolve(&StoredConsumers::default())
            }
        };
        let change = change.ok_or_else(|| {
            invalid("the update refers to a member subscription that is not stored")
        })?;
        self.change_consumers(name, by, &change)
    }

    pub(super) fn change_consumers(
        &mut self,
        name: &str,
        by: Authority,
        change: &ConsumersChange,
    ) -> Outcome {
        let Some(StoredMembers::Consumer(consumers)) = self.members(name) else {
            // The group is new, or its coordinator has converted it from the classic protocol.
            let mut consumers = StoredConsumers::default();
            consumers.apply(change);
            return self.keep_members(name, by, StoredMembers::Consumer(consumers));
        };
        let (freed, added) = consumers.freed_and_added_bytes(change);
        if let Some(StoredMembers::Consumer(consumers)) = self.resize(name, by, freed, added)? {
            consumers.apply(change);
        }
        Ok(())
    }

    pub(super) fn amend_generation(
        &mut self,
        name: &str,
        by: Authority,
        amendment: &GenerationAmendment,
    ) -> Outcome {
        let generation = match self.members(name) {
            Some(StoredMembers::Classic(stored)) if stored.number == amendment.number => stored,
            _ => return Err(ControlError::FencedCommit),
        };
        let new = &amendment.members;
        let is_replaced = replaced_by(amendment);
        let replaced = generation.members.iter().filter(|one| is_replaced(one));
        let freed = replaced.map(StoredMember::bytes).sum();
        if let Some(StoredMembers::Classic(generation)) =
            self.resize(name, by, freed, amendment.bytes())?
        {
            generation.members.retain(|member| !is_replaced(member));
            generation.members.extend_from_slice(new);
            generation.leader.clone_from(&amendment.leader);
        }
        Ok(())
    }

    /// The members of these coordinator shards' groups from `start` on: about `bytes_max` of them, and at least one.
    pub fn group_page(&self, shards: &[u32], start: &PageStart, bytes_max: usize) -> GroupPage {
        let mut page = GroupPage::default();
        let mut bytes = 0;
        let from = (Bound::Included(start.group.as_str()), Bound::Unbounded);
        for (name, group) in self.groups.range::<str, _>(from) {
            let Some(Completed { members, .. }) = &group.completed else {
                continue;
            };
            if !shards.contains(&coordinator_shard(name)) {
                continue;
            }
            let first = match **name == *start.group {
                true => usize::try_from(start.member).unwrap_or(usize::MAX),
                false => 0,
            };
            let mut end = first;
            while end < members.len() && bytes <= bytes_max {
                bytes += members.member_bytes(end);
                end += 1;
            }
            if bytes > bytes_max && end == first && members.roster_kind().is_some() {
                let (group, member) = (name.to_string(), first as u64);
                page.next = Some(PageStart { group, member });
                break;
            }
            if end > first || (members.is_empty() && members.roster_kind().is_some()) {
                bytes += name.len() + members.header_bytes();
                page.push(
                    name,
                    members.slice(first.min(members.len())..end.min(members.len())),
                );
            }
            if end < members.len() {
                let (group, member) = (name.to_string(), end as u64);
                page.next = Some(PageStart { group, member });
                break;
            }
        }
        page
    }

    pub(super) fn members(&self, name: &str) -> Option<&StoredMembers> {
        let completed = self.groups.get(name)?.completed.as_ref();
        completed.map(|completed| &completed.members)
    }

    /// Accounts for a change of a group's stored members, and returns them so that the caller makes it.
    pub(super) fn resize(
        &mut self,
        name: &str,
        by: Authority,
        freed: usize,
        added: usize,
    ) -> Result<Option<&mut StoredMembers>, ControlError> {
        let size = Size {
            generation_bytes: self.size.generation_bytes - freed + added,
            ..self.size
        };
        size.check(Rules::of(self.feature_level))?;
        self.size = size;
        let group = self.groups.get_mut(name).map(Arc::make_mut);
        let completed = group.and_then(|group| group.completed.as_mut());
        Ok(completed.map(|completed| {
            completed.by = by;
            &mut completed.members
        }))
    }
}

/// Whether a stored member is one that the amendment replaces.
pub(super) fn replaced_by(amendment: &GenerationAmendment) -> impl Fn(&StoredMember) -> bool {
    let new = &amendment.members;
    let ids: BTreeSet<&String> = new.iter().map(|member| &member.id).collect();
    let instances: BTreeSet<&String> = new.iter().flat_map(|one| &one.instance_id).collect();
    move |member| {
        let instance = member.instance_id.as_ref();
        ids.contains(&member.id) || instance.is_some_and(|id| instances.contains(id))
    }
}
