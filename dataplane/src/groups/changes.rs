//! What coordinators have the control plane change, for all groups of a shard together.
//!
//! One request is under way at a time, and whatever comes meanwhile goes with the next: so a commit waits for no timer, and thousands of them cost
//! the control plane as much as one.
//!
//! A group's changes arrive in the order in which they were decided. Groups share a request fairly.

use super::fair_queue::FairQueue;
use super::request_size::RequestSize;
use crate::io::{Instant, Io};
use crate::messages::group::Commit;
use crate::shard::calls::peers::Peers;
use control_api::calls::ChangeGroups;
use control_api::groups::{GroupAction, GroupChange, PartitionOffset};
use control_api::message::ControlError;
use control_api::transactions::StagedOffsets;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// Is told what became of a change.
type Then = Box<dyn FnOnce(Result<(), ControlError>)>;

#[derive(Default)]
pub(super) struct Changes {
    waiting: RefCell<FairQueue<(GroupChange, Then)>>,
    is_asking: Cell<bool>,
    size: Cell<RequestSize>,
}

impl Changes {
    /// Has a change made.
    pub(super) fn make<I: Io>(
        self: &Rc<Self>,
        io: &I,
        peers: &Rc<Peers<I>>,
        change: GroupChange,
        then: impl FnOnce(Result<(), ControlError>) + 'static,
    ) {
        self.push(change, Box::new(then));
        if !self.is_asking.replace(true) {
            io.spawn(self.clone().ask(io.clone(), peers.clone()));
        }
    }

    async fn ask<I: Io>(self: Rc<Self>, io: I, peers: Rc<Peers<I>>) {
        loop {
            let sent = io.now();
            let is_light = self.waiting.borrow().is_next_light();
            let (changes, waiting) = self.next(sent);
            if changes.is_empty() {
                self.is_asking.set(false);
                return;
            }
            let results = peers.call_controller_batch(ChangeGroups(changes)).await;
            if is_light {
                (self.size).set(self.size.get().after_light_request(sent, io.now()));
            }
            for (then, result) in waiting.into_iter().zip(results) {
                then(result);
            }
        }
    }

    fn push(&self, change: GroupChange, then: Then) {
        let group = Rc::from(change.group.as_str());
        let bytes = change.group.len() + bytes_of(&change.action);
        let mut waiting = self.waiting.borrow_mut();
        match change.action {
            // A deletion fences earlier changes that create any group of its coordinator shard.
            GroupAction::Delete => waiting.push_last(group, bytes, (change, then)),
            _ => waiting.push(group, bytes, (change, then)),
        }
    }

    fn next(&self, now: Instant) -> (Vec<GroupChange>, Vec<Then>) {
        let next = self
            .waiting
            .borrow_mut()
            .take(self.size.get().bytes_max(now));
        next.into_iter().unzip()
    }
}

/// About what it takes in a request.
fn bytes_of(action: &GroupAction) -> usize {
    const CHANGE_BYTES: usize = 128;
    CHANGE_BYTES
        + match action {
            GroupAction::Commit(offsets) => offsets.iter().map(bytes_of_offset).sum(),
            GroupAction::Stage(staged) => {
                let offsets = staged.offsets.iter().map(bytes_of_offset);
                staged.transactional_id.len() + offsets.sum::<usize>()
            }
            GroupAction::Complete(generation) => generation.bytes(),
            GroupAction::ChangeConsumers(change) => change.bytes(),
            GroupAction::AmendGeneration(amendment) => amendment.bytes(),
            GroupAction::UpdateConsumers(update) => update.bytes(),
            GroupAction::UpdateRoster(update) => update.bytes(),
            GroupAction::ResetShares(reset) => {
                32 * (reset.starts.len() + reset.deleted_topics.len())
            }
            GroupAction::DeleteOffsets(partitions) => 32 * partitions.len(),
            GroupAction::Delete => 0,
        }
}

pub(crate) fn bytes_of_offset(offset: &PartitionOffset) -> usize {
    const OFFSET_BYTES: usize = 96;
    OFFSET_BYTES + offset.metadata.len()
}

/// Commits the offsets, or stages them if they belong to a transaction.
pub(super) fn commit_action(commit: Commit) -> GroupAction {
    match commit.transaction {
        None => GroupAction::Commit(commit.offsets),
        Some(transaction) => GroupAction::Stage(Box::new(StagedOffsets {
            transactional_id: transaction.transactional_id,
            producer: transaction.producer,
            number: transaction.number,
            offsets: commit.offsets,
        })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::groups::Authority;
    use control_api::ids::TopicId;

    fn deletion(number: u64, partitions: usize) -> (GroupChange, Then) {
        let change = GroupChange {
            group: "g".into(),
            by: Authority { epoch: 1, number },
            action: GroupAction::DeleteOffsets(vec![(TopicId([0; 16]), 0); partitions]),
        };
        (change, Box::new(|_| {}))
    }

    #[test]
    fn a_request_has_all_that_waits_up_to_its_size_and_one_change_at_least() {
        let changes = Changes::default();
        let sizes = [10, 10, 20_000, 10, 4_000, 4_000];
        let waiting = (0..)
            .zip(sizes)
            .map(|(number, size)| deletion(number, size));
        waiting.for_each(|(change, then)| changes.push(change, then));
        let numbers = || {
            let (changes, waiting) = changes.next(Instant(0));
            assert_eq!(changes.len(), waiting.len());
            let numbers = changes.iter().map(|change| change.by.number);
            numbers.collect::<Vec<_>>()
        };
        assert_eq!(numbers(), [0, 1]);
        assert_eq!(numbers(), [2]);
        assert_eq!(numbers(), [3, 4, 5]);
        assert!(numbers().is_empty());
    }
}
