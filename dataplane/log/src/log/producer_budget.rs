//! Keeps the producer state of one shard's logs within a memory budget.
//!
//! The log with the most new producers gives one of those up, so a flood in one topic does not displace those of another. Established
//! producers go by idle time over all logs, because a log with many live ones must not lose them while others keep departed ones.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::log::producers::Producers;
use crate::log::producers::eviction::{Class, Counts};

/// The memory of one producer in one log: its batches, its last marker, its queue entry and half-full tree nodes.
const PRODUCER_BYTES: usize = 400;

/// One update passes over at most this many active producers, so that it never stalls the shard. The next update continues, and the budget
/// is exceeded by about one part in this many meanwhile.
const SPARED_PER_UPDATE_MAX: usize = 256;

/// Logs by their rank and their account id. The last one evicts next.
type Ranking = BTreeMap<(i64, u64), Rc<Member>>;

/// A log's rank for each [`Class`] of which it has producers.
type Ranks = [Option<i64>; 2];

#[derive(Default)]
pub struct ProducerBudget {
    /// `None` means no limit.
    producers_max: Cell<Option<usize>>,
    counts: Cell<Counts>,
    /// One for each [`Class`].
    rankings: RefCell<[Ranking; 2]>,
    next_id: Cell<u64>,
    evictions: Cell<Counts>,
}

struct Member {
    id: u64,
    producers: Rc<RefCell<Producers>>,
    charged: Cell<Counts>,
    ranks: Cell<Ranks>,
}

/// One log's part of the budget, which is released on drop.
pub(crate) struct ProducerAccount {
    budget: Rc<ProducerBudget>,
    member: Rc<Member>,
}

impl ProducerBudget {
    pub fn set_bytes_max(&self, bytes: usize) {
        self.producers_max.set(Some(bytes / PRODUCER_BYTES));
    }

    pub fn producers_max(&self) -> usize {
        self.producers_max.get().unwrap_or(usize::MAX)
    }

    pub fn producers(&self) -> usize {
        self.counts.get().iter().sum()
    }

    /// The evictions since the last call, including those at a log's own limit.
    pub fn take_evictions(&self) -> Counts {
        self.evictions.take()
    }

    pub(crate) fn open(self: &Rc<Self>, producers: &Rc<RefCell<Producers>>) -> ProducerAccount {
        let account = ProducerAccount {
            budget: Rc::clone(self),
            member: Rc::new(Member {
                id: self.next_id.replace(self.next_id.get() + 1),
                producers: Rc::clone(producers),
                charged: Cell::default(),
                ranks: Cell::default(),
            }),
        };
        account.update();
        account
    }

    fn recount(&self, member: &Rc<Member>) {
        let mut producers = member.producers.borrow_mut();
        let (before, added) = (self.evictions.get(), producers.take_evictions());
        self.evictions
            .set([0, 1].map(|class| before[class] + added[class]));
        let counts = producers.evictable();
        let new = counts[Class::New as usize];
        let ranks = [
            (new > 0).then_some(new as i64),
            producers.oldest_established_ms().map(i64::saturating_neg),
        ];
        self.charge(member, counts, ranks);
    }

    fn charge(&self, member: &Rc<Member>, new: Counts, ranks: Ranks) {
        let old_ranks = member.ranks.replace(ranks);
        let (old, mut counts) = (member.charged.replace(new), self.counts.get());
        for (class, ranking) in self.rankings.borrow_mut().iter_mut().enumerate() {
            counts[class] = counts[class] + new[class] - old[class];
            if old_ranks[class] == ranks[class] {
                continue;
            }
            if let Some(rank) = old_ranks[class] {
                ranking.remove(&(rank, member.id));
            }
            if let Some(rank) = ranks[class] {
                ranking.insert((rank, member.id), Rc::clone(member));
            }
        }
        self.counts.set(counts);
    }

    fn enforce(&self) {
        let mut spared = 0;
        while self.producers() > self.producers_max() && spared < SPARED_PER_UPDATE_MAX {
            let before = self.producers();
            let class = Class::to_evict(self.counts.get());
            let next = self.rankings.borrow()[class as usize]
                .values()
                .next_back()
                .cloned();
            let Some(member) = next else { return };
            member.producers.borrow_mut().try_evict(class);
            self.recount(&member);
            spared += usize::from(self.producers() == before);
        }
    }
}

impl ProducerAccount {
    /// Charges the log's current producers, which may evict some of any log. No log's producers may be borrowed.
    pub(crate) fn update(&self) {
        self.budget.recount(&self.member);
        self.budget.enforce();
    }
}

impl Drop for ProducerAccount {
    fn drop(&mut self) {
        self.budget
            .charge(&self.member, Counts::default(), Ranks::default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::producers::tests::write;

    #[test]
    fn departed_producers_of_small_logs_go_before_live_ones_of_a_large_log() {
        let budget = Rc::new(ProducerBudget::default());
        budget.set_bytes_max(100 * PRODUCER_BYTES);
        let logs = [(); 11].map(|()| Rc::new(RefCell::new(Producers::default())));
        let accounts = logs.each_ref().map(|log| budget.open(log));
        for id in 0..150_i64 {
            let log = (id as usize / 10).min(10);
            write(&mut logs[log].borrow_mut(), id, 1, id);
            accounts[log].update();
        }
        assert_eq!((logs[10].borrow().len(), budget.producers()), (50, 100));
    }

    #[test]
    fn a_flood_evicts_from_its_own_log_and_a_closed_log_releases_its_part() {
        let budget = Rc::new(ProducerBudget::default());
        budget.set_bytes_max(100 * PRODUCER_BYTES);
        let [quiet, flooded] = [(); 2].map(|()| Rc::new(RefCell::new(Producers::default())));
        (0..10).for_each(|id| write(&mut quiet.borrow_mut(), id, 0, id));
        let (_quiet_account, account) = (budget.open(&quiet), budget.open(&flooded));
        for id in 0..1_000 {
            write(&mut flooded.borrow_mut(), id, 0, id);
            account.update();
        }
        assert_eq!((quiet.borrow().len(), flooded.borrow().len()), (10, 90));
        assert_eq!(budget.take_evictions(), [910, 0]);
        drop(account);
        assert_eq!((budget.producers(), Rc::strong_count(&flooded)), (10, 1));
    }
}
