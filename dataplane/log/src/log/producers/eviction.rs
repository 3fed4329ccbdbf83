//! The order in which a log evicts producers: segmented LRU, by the offset of each producer's last activity.
//!
//! An append by a known producer does not touch the queues. An entry is compared with its producer's state when it reaches the front, so
//! an eviction takes amortized logarithmic time.

use std::collections::BTreeSet;

use crate::log::types::Offset;

/// New producers keep this fraction of the entries, so that a full table still recognizes the retry of a first batch.
const NEW_SHARE_DIVISOR: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// It has appended one batch at most.
    New = 0,
    Established = 1,
}

/// Evictable producers, indexed by [`Class`].
pub(crate) type Counts = [usize; 2];

impl Class {
    pub(crate) fn to_evict([new, established]: Counts) -> Class {
        match new > (new + established) / NEW_SHARE_DIVISOR {
            true => Class::New,
            false => Class::Established,
        }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Activity {
    pub(super) class: Class,
    /// Of the producer's last batch or marker.
    pub(super) offset: Offset,
    pub(super) active_ms: i64,
    pub(super) is_in_transaction: bool,
}

#[derive(Clone, Debug, Default)]
pub(super) struct EvictionOrder {
    /// The offset of a producer's last activity when it was queued, its id, and the time of that activity. Only established producers
    /// need the time.
    queues: [BTreeSet<(Offset, i64, i64)>; 2],
    /// Producers that reached the front with an open transaction.
    pinned: BTreeSet<i64>,
}

impl EvictionOrder {
    pub(super) fn counts(&self) -> Counts {
        self.queues.each_ref().map(BTreeSet::len)
    }

    pub(super) fn total(&self) -> usize {
        self.counts().iter().sum::<usize>() + self.pinned.len()
    }

    pub(super) fn push_new(&mut self, id: i64, offset: Offset) {
        self.queues[Class::New as usize].insert((offset, id, 0));
    }

    pub(super) fn push(&mut self, id: i64, activity: Activity) {
        self.queues[activity.class as usize].insert((activity.offset, id, activity.active_ms));
    }

    /// No established producer has been idle since before this time.
    pub(super) fn oldest_established_ms(&self) -> Option<i64> {
        let front = self.queues[Class::Established as usize].first();
        front.map(|(.., active_ms)| *active_ms)
    }

    /// Makes a producer evictable again after its transaction has ended.
    pub(super) fn unpin(&mut self, id: i64, offset: Offset) {
        if self.pinned.remove(&id) {
            self.push_new(id, offset);
        }
    }

    pub(super) fn pop_pinned(&mut self) -> Option<i64> {
        self.pinned.pop_first()
    }

    /// Takes the front entry of a queue. Returns its producer if that was idle, and otherwise queues or pins it.
    pub(super) fn advance(
        &mut self,
        class: Class,
        activity_of: impl FnOnce(i64) -> Activity,
    ) -> Option<i64> {
        let (queued, id, _) = self.queues[class as usize].pop_first()?;
        let activity = activity_of(id);
        if activity.is_in_transaction {
            self.pinned.insert(id);
        } else if (activity.class, activity.offset) != (class, queued) {
            self.push(id, activity);
        } else {
            return Some(id);
        }
        None
    }

    pub(super) fn retain(&mut self, keeps: impl Fn(i64) -> bool) {
        self.pinned.retain(|id| keeps(*id));
        for queue in &mut self.queues {
            queue.retain(|(_, id, _)| keeps(*id));
        }
    }
}
