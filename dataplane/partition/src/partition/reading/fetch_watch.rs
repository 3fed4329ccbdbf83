//! Tells a fetch which of its partitions have changed, on whichever shard they are.
//!
//! ```text
//! ReadyQueue::watch(slot) --> Watch --> a partition's Watches --> dropped at the next change --> the slot is in the queue
//! ```
//! A watch reports its slot when it is dropped. One that never reaches its partition, or whose partition is closed, therefore
//! reports too, and no fetch waits for a partition that is gone. A fetch never unsubscribes: partitions discard the watches of dropped
//! queues.

use std::cell::RefCell;
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::Poll;

use atomic_waker::AtomicWaker;
use crossbeam_queue::SegQueue;

use crate::io::prefetch;

#[derive(Default)]
struct Shared {
    /// One entry for each dropped watch, so the number of watches bounds it.
    slots: SegQueue<u32>,
    waker: AtomicWaker,
    is_parked: AtomicBool,
}

/// The slots of one fetch or fetch session whose partitions have changed.
#[derive(Default)]
pub struct ReadyQueue(Arc<Shared>);

/// A request for one notification about one partition.
pub struct Watch {
    queue: Weak<Shared>,
    slot: u32,
}

/// The watches on one partition.
#[derive(Default)]
pub struct Watches(RefCell<Vec<Watch>>);

struct Parked<'a>(&'a Shared);

impl ReadyQueue {
    pub fn watch(&self, slot: u32) -> Watch {
        let queue = Arc::downgrade(&self.0);
        Watch { queue, slot }
    }

    pub fn pop(&self) -> Option<u32> {
        self.0.slots.pop()
    }

    /// Resolves once the queue is not empty.
    pub async fn ready(&self) {
        self.0.is_parked.store(true, Ordering::Relaxed);
        let _parked = Parked(&self.0);
        poll_fn(|context| {
            // The waker comes first, because another shard may push in between.
            self.0.waker.register(context.waker());
            match self.0.slots.is_empty() {
                true => Poll::Pending,
                false => Poll::Ready(()),
            }
        })
        .await;
    }
}

impl Drop for Parked<'_> {
    fn drop(&mut self) {
        self.0.is_parked.store(false, Ordering::Relaxed);
        self.0.waker.take();
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        if let Some(queue) = self.queue.upgrade() {
            queue.slots.push(self.slot);
            queue.waker.wake();
        }
    }
}

impl Watches {
    pub fn add(&self, watch: Watch) {
        let mut watches = self.0.borrow_mut();
        if watches.len() == watches.capacity() {
            watches.retain(|watch| watch.queue.strong_count() > 0);
            // With as many free entries as live ones, the scans take constant time for each watch.
            let live = watches.len();
            watches.reserve(live);
        }
        watches.push(watch);
    }

    #[inline]
    pub fn notify(&self) {
        self.0.borrow_mut().clear();
    }

    #[inline]
    pub(crate) fn prefetch(&self) {
        let watches = self.0.borrow();
        if watches.capacity() > 0 {
            prefetch::range(watches.as_ptr().cast(), size_of::<Watch>());
        }
    }

    /// Whether a fetch or a session that still exists has a watch here.
    pub fn has_any(&self) -> bool {
        self.0
            .borrow()
            .iter()
            .any(|watch| watch.queue.strong_count() > 0)
    }

    /// How many of the watches belong to a fetch that is waiting now.
    pub(crate) fn parked(&self) -> usize {
        let watches = self.0.borrow();
        let queues = watches.iter().filter_map(|watch| watch.queue.upgrade());
        let is_parked = |queue: &Arc<Shared>| queue.is_parked.load(Ordering::Relaxed);
        queues.filter(is_parked).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_reports_once_at_a_change_or_when_it_is_lost() {
        let (queue, watches) = (ReadyQueue::default(), Watches::default());
        watches.add(queue.watch(7));
        assert_eq!(queue.pop(), None);
        watches.notify();
        watches.notify();
        drop(queue.watch(8));
        assert_eq!([(); 3].map(|()| queue.pop()), [Some(7), Some(8), None]);
    }

    #[test]
    fn a_quiet_partition_does_not_collect_the_watches_of_finished_fetches() {
        let (session, watches) = (ReadyQueue::default(), Watches::default());
        watches.add(session.watch(1));
        for _ in 0..10_000 {
            watches.add(ReadyQueue::default().watch(0));
        }
        assert!(watches.0.borrow().capacity() <= 8);
        assert_eq!(session.pop(), None);
        watches.notify();
        assert_eq!(session.pop(), Some(1));
    }
}
