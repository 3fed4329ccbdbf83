//! A queue that a bounded number of sender tasks drain in batches.
//!
//! No timer is involved: a batch is whatever was queued before its sender ran. The callers bound the length of the queue.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

pub(crate) struct Batches<T> {
    queue: RefCell<VecDeque<T>>,
    senders: Cell<usize>,
    senders_max: usize,
    /// A sender is spawned and has not taken its first batch.
    is_starting: Cell<bool>,
}

impl<T> Batches<T> {
    pub(crate) fn new(senders_max: usize) -> Self {
        Batches {
            queue: RefCell::default(),
            senders: Cell::new(0),
            senders_max,
            is_starting: Cell::new(false),
        }
    }

    /// True if the caller must spawn a sender, which calls [`Batches::take`] until it returns `None`.
    #[must_use]
    pub(crate) fn push(&self, item: T) -> bool {
        self.queue.borrow_mut().push_back(item);
        self.needs_sender()
    }

    /// As the result of [`Batches::push`]. A sender asks after each `take`, which may have left items behind.
    #[must_use]
    pub(crate) fn needs_sender(&self) -> bool {
        let is_needed = !self.is_starting.get()
            && self.senders.get() < self.senders_max
            && !self.queue.borrow().is_empty();
        if is_needed {
            self.is_starting.set(true);
            self.senders.set(self.senders.get() + 1);
        }
        is_needed
    }

    /// The oldest items up to a total weight, and at least one. `None` ends the sender.
    pub(crate) fn take(&self, weight_max: usize, weigh: impl Fn(&T) -> usize) -> Option<Vec<T>> {
        self.is_starting.set(false);
        let mut queue = self.queue.borrow_mut();
        if queue.is_empty() {
            self.senders.set(self.senders.get() - 1);
            return None;
        }
        let mut weight = 0;
        let fitting = queue.iter().take_while(|item| {
            weight += weigh(item);
            weight <= weight_max
        });
        let count = fitting.count().max(1);
        Some(queue.drain(..count).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_share_a_sender_until_it_runs_and_senders_are_bounded() {
        let batches = Batches::new(2);
        let take = || batches.take(10, |item| *item);
        assert_eq!([batches.push(1), batches.push(2)], [true, false]);
        assert_eq!(take(), Some(vec![1, 2]));
        assert!(batches.push(30));
        assert_eq!(take(), Some(vec![30]));
        assert_eq!([batches.push(6), batches.push(7)], [false, false]);
        assert_eq!([take(), take()], [Some(vec![6]), Some(vec![7])]);
        assert_eq!([take(), take()], [None, None]);
        assert!(batches.push(1));
    }
}
