//! Asks for a task of one kind for a partition, with at most one running for each.

use crate::partition::placement::routes::PartitionKey;
use std::cell::RefCell;
use std::collections::BTreeSet;

#[derive(Default)]
pub(crate) struct PartitionTasks {
    wanted: RefCell<Vec<PartitionKey>>,
    /// Also those that are wanted.
    running: RefCell<BTreeSet<PartitionKey>>,
}

impl PartitionTasks {
    pub(super) fn request(&self, key: PartitionKey) {
        if self.running.borrow_mut().insert(key) {
            self.wanted.borrow_mut().push(key);
        }
    }

    pub(crate) fn take_wanted(&self) -> Vec<PartitionKey> {
        self.wanted.take()
    }

    pub(crate) fn finish(&self, key: PartitionKey) {
        self.running.borrow_mut().remove(&key);
    }
}
