//! The members of a Streams group, who holds each task, and the steps that move a member to its target.
//!
//! A task has one active holder, and no process holds it twice. A member holds a task until it reports that it has closed it.

use crate::groups::classic::NEVER;
use crate::io::Instant;
use crate::messages::group::Name;
use crate::messages::roster::{TaskProgress, TaskSets};
use control_api::groups::roster::{StreamsMember, Task, Tasks};
use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Member {
    pub(super) record: StreamsMember,
    pub(super) progress: TaskProgress,
    /// Another member still holds a task of its target.
    pub(super) is_waiting: bool,
    /// It is removed unless it has closed `record.revoking` by then.
    pub(super) revoke_by: Instant,
}

#[derive(Default)]
pub(super) struct Members {
    by_id: BTreeMap<Name, Member>,
    by_instance: BTreeMap<String, Name>,
    /// Each holder, and whether it holds the task as an active one.
    holders: BTreeMap<Task, Vec<(Name, bool)>>,
    bytes: usize,
}

impl Member {
    pub(super) fn new(record: StreamsMember) -> Member {
        let target = TaskSets {
            active: record.assigned.active.keys().copied().collect(),
            standby: record.assigned.standby.clone(),
        };
        let progress = TaskProgress {
            target,
            ..TaskProgress::default()
        };
        Member {
            record,
            progress,
            is_waiting: false,
            revoke_by: NEVER,
        }
    }

    pub(super) fn is_settled(&self, epoch: i32) -> bool {
        self.record.info.epoch == epoch && self.record.revoking.is_empty() && !self.is_waiting
    }

    fn held(&self) -> impl Iterator<Item = (Task, bool)> {
        [&self.record.assigned, &self.record.revoking]
            .into_iter()
            .flat_map(|tasks| {
                let active = tasks.active.keys().map(|task| (*task, true));
                active.chain(tasks.standby.iter().map(|task| (*task, false)))
            })
    }

    fn bytes(&self) -> usize {
        const TASK_BYTES: usize = 40;
        let TaskProgress {
            target,
            offsets,
            end_offsets,
        } = &self.progress;
        let tasks = target.active.len() + target.standby.len() + offsets.len() + end_offsets.len();
        3 * self.record.bytes() + tasks * TASK_BYTES
    }
}

impl Members {
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn get(&self, id: &str) -> Option<&Member> {
        self.by_id.get(id)
    }

    pub(super) fn of_instance(&self, instance_id: &str) -> Option<&Name> {
        self.by_instance.get(instance_id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Member> {
        self.by_id.values()
    }

    pub(super) fn is_active(&self, task: &Task) -> bool {
        self.holders
            .get(task)
            .is_some_and(|all| all.iter().any(|(_, is_active)| *is_active))
    }

    /// Adds or replaces a member.
    pub(super) fn put(&mut self, id: &Name, member: Member) {
        self.remove(id);
        for (task, is_active) in member.held() {
            self.holders
                .entry(task)
                .or_default()
                .push((id.clone(), is_active));
        }
        if let Some(instance_id) = &member.record.instance_id {
            self.by_instance.insert(instance_id.clone(), id.clone());
        }
        self.bytes += member.bytes();
        self.by_id.insert(id.clone(), member);
    }

    pub(super) fn remove(&mut self, id: &str) -> Option<Member> {
        let member = self.by_id.remove(id)?;
        for (task, _) in member.held() {
            let holders = self.holders.entry(task).or_default();
            holders.retain(|(holder, _)| **holder != *id);
            if holders.is_empty() {
                self.holders.remove(&task);
            }
        }
        if let Some(instance_id) = &member.record.instance_id {
            self.by_instance.remove(instance_id);
        }
        self.bytes -= member.bytes();
        Some(member)
    }

    /// In the order of [`Members::iter`].
    pub(super) fn set_targets(&mut self, targets: Vec<TaskSets>) {
        for (member, target) in self.by_id.values_mut().zip(targets) {
            self.bytes -= member.bytes();
            member.progress.target = target;
            self.bytes += member.bytes();
        }
    }

    /// Takes one step towards the member's target, which is that of `epoch`. `owned` is what it reports, if anything.
    pub(super) fn reconcile(
        &self,
        now: Instant,
        member: &mut Member,
        epoch: i32,
        owned: Option<&TaskSets>,
    ) {
        if member.is_settled(epoch) || may_own_any(owned, &member.record.revoking) {
            return;
        }
        let (record, target) = (&mut member.record, &member.progress.target);
        let Tasks { active, standby } = std::mem::take(&mut record.assigned);
        let (mut assigned, mut revoking) = (Tasks::default(), Tasks::default());
        (assigned.active, revoking.active) = active
            .into_iter()
            .partition(|(task, _)| target.active.contains(task));
        // A standby that is to become active keeps restoring until then.
        let is_wanted = |task: &Task| target.standby.contains(task) || target.active.contains(task);
        (assigned.standby, revoking.standby) = standby.into_iter().partition(is_wanted);
        let is_free = |task: &Task, as_active| self.is_free(task, as_active, record);
        let new_active = target
            .active
            .iter()
            .filter(|task| !assigned.active.contains_key(task));
        let (new_active, held_active): (Vec<Task>, Vec<Task>) =
            new_active.partition(|task| is_free(task, true));
        let new_standby = target.standby.difference(&assigned.standby);
        let (new_standby, held_standby): (Vec<Task>, Vec<Task>) =
            new_standby.partition(|task| is_free(task, false));
        if may_own_any(owned, &revoking) {
            // An active task that is to become a standby keeps its state open.
            let demoted = new_standby
                .into_iter()
                .filter(|task| revoking.active.contains_key(task));
            assigned.standby.extend(demoted);
            (record.assigned, record.revoking) = (assigned, revoking);
            member.revoke_by = now.after_ms(record.rebalance_ms);
            return;
        }
        assigned.standby.extend(new_standby);
        for task in new_active {
            assigned.standby.remove(&task);
            assigned.active.insert(task, epoch);
        }
        (record.assigned, record.revoking, record.info.epoch) = (assigned, Tasks::default(), epoch);
        member.is_waiting = !held_active.is_empty() || !held_standby.is_empty();
        member.revoke_by = NEVER;
    }

    fn is_free(&self, task: &Task, as_active: bool, member: &StreamsMember) -> bool {
        let holders = self.holders.get(task).into_iter().flatten();
        let mut others = holders.filter(|(id, _)| **id != *member.info.id);
        others.all(|(id, is_active)| {
            !(as_active && *is_active) && self.by_id[id].record.process_id != member.process_id
        })
    }
}

fn may_own_any(owned: Option<&TaskSets>, tasks: &Tasks) -> bool {
    !tasks.is_empty()
        && owned.is_none_or(|owned| {
            tasks.active.keys().any(|task| owned.active.contains(task))
                || !tasks.standby.is_disjoint(&owned.standby)
        })
}
