//! Lists, for each periodic task of a shard, the partitions that it has to visit.
//!
//! A partition joins every list when its log or its role changes, except that appends concern only some tasks. A task takes its list, and
//! puts back the partitions that still need it, such as one with a pending write or an open transaction. A partition at rest is on no list,
//! so it adds nothing to a task's totals.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use crate::partition::key::PartitionKey;

#[derive(Clone, Copy)]
pub enum Task {
    Metrics,
    Health,
    Watermarks,
    /// Checkpoints, and retention of busy logs.
    Files,
    Transactions,
    Corruption,
    /// The leader's review of the ISR. It finds new partitions by itself, so one joins only after [`Membership::taken`].
    Isr,
}

const TASKS: usize = Task::Isr as usize + 1;
const ALL_TASKS: u8 = (1 << TASKS) - 1;
const OFFSET_TASKS: u8 = ALL_TASKS & !(1 << Task::Health as u8) & !(1 << Task::Corruption as u8);

#[derive(Default)]
pub struct Worklists([RefCell<VecDeque<PartitionKey>>; TASKS]);

/// One partition's membership in the lists of its shard.
#[derive(Default)]
pub struct Membership {
    /// One bit for each list that has the partition.
    listed: Cell<u8>,
    lists: OnceCell<(Rc<Worklists>, PartitionKey)>,
}

impl Worklists {
    /// The keys are sorted. The caller must call [`Membership::taken`] for each partition that is still open.
    pub fn take(&self, task: Task) -> Vec<PartitionKey> {
        self.sort(task);
        self.0[task as usize].take().into()
    }

    /// Prepares a list for [`Worklists::pop`], and returns its length.
    pub fn sort(&self, task: Task) -> usize {
        let list = &self.0[task as usize];
        let mut keys = Vec::from(list.take());
        // As one number, because the derived order calls `memcmp` for each comparison.
        keys.sort_unstable_by_key(|key| (u128::from_be_bytes(key.topic.0), key.partition));
        // A partition that was opened again is listed by both of its logs.
        keys.dedup();
        list.replace(keys.into());
        list.borrow().len()
    }

    /// As [`Worklists::take`], for the first key.
    pub fn pop(&self, task: Task) -> Option<PartitionKey> {
        self.0[task as usize].borrow_mut().pop_front()
    }
}

impl Membership {
    /// Puts the partition on all lists. Call it in the step that makes the partition open.
    pub fn attach(&self, lists: &Rc<Worklists>, key: PartitionKey) {
        let is_first = self.lists.set((Rc::clone(lists), key)).is_ok();
        assert!(is_first, "the partition is already attached");
        self.listed.set(1 << Task::Isr as u8);
        self.join_all();
    }

    #[inline]
    pub fn join_all(&self) {
        if self.listed.get() != ALL_TASKS {
            self.join_each(ALL_TASKS);
        }
    }

    /// Joins the lists of the tasks that follow the log's offsets.
    #[inline]
    pub(crate) fn join_for_offsets(&self) {
        if self.listed.get() & OFFSET_TASKS != OFFSET_TASKS {
            self.join_each(OFFSET_TASKS);
        }
    }

    pub fn join(&self, task: Task) {
        self.join_each(1 << task as u8);
    }

    pub fn taken(&self, task: Task) {
        self.listed.set(self.listed.get() & !(1 << task as u8));
    }

    fn join_each(&self, tasks: u8) {
        let Some((lists, key)) = self.lists.get() else {
            return;
        };
        let missing = tasks & !self.listed.replace(self.listed.get() | tasks);
        for (task, list) in lists.0.iter().enumerate() {
            if missing & (1 << task) != 0 {
                list.borrow_mut().push_back(*key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::ids::TopicId;

    #[test]
    fn each_task_sees_a_change_once_however_late_it_looks() {
        let key = PartitionKey {
            topic: TopicId([7; 16]),
            partition: 3,
        };
        let (lists, partition) = (Rc::default(), Membership::default());
        partition.attach(&lists, key);
        let visit = |task| {
            let keys = lists.take(task);
            partition.taken(task);
            keys
        };
        assert_eq!(visit(Task::Health), [key]);
        assert_eq!(visit(Task::Health), []);
        partition.join_all();
        assert_eq!(lists.0[Task::Files as usize].borrow().len(), 1);
        assert_eq!([Task::Health, Task::Files].map(visit), [[key], [key]]);
        partition.join(Task::Files);
        assert_eq!(visit(Task::Health), []);
        assert_eq!(visit(Task::Files), [key]);
    }
}
