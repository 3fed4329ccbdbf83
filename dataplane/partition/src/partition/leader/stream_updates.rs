//! Wakes the sender of a replication stream, and queues the partitions that have something to send.
//!
//! A partition is in the stream's queues once at most, and each has its turn, however much is new in the others. Those that somebody waits for
//! come before the others, but for one turn in eight: many that catch up keep no producer waiting, and go on all the same.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use smallvec::SmallVec;

use crate::io::Instant;
use crate::log::prefetch::{WINDOW, WINDOW_MIN};
use crate::task::event::Event;

/// Of so many turns one at least is for partitions that nobody waits for.
const TURNS_TO_OTHERS: u32 = 8;

/// A stream's queues.
#[derive(Default)]
pub struct News {
    awaited: RefCell<VecDeque<Rc<Subscription>>>,
    others: RefCell<VecDeque<Rc<Subscription>>>,
    /// Those whose news can wait for their next turn, or until it is released.
    deferred: RefCell<Vec<Rc<Subscription>>>,
    /// All that is queued may wait until then.
    deadline: Cell<Option<Instant>>,
    /// Turns since the others had one.
    awaited_turns: Cell<u32>,
    pub changed: Event,
    /// Notified when there is deferred news again.
    pub first_deferred: Event,
}

/// One partition's place on one stream.
pub struct Subscription {
    news: Rc<News>,
    /// What the stream knows it by.
    pub number: u32,
    is_awaited: Cell<bool>,
    /// In which queue it stands. It may have left another one without having had its turn there.
    queued: Cell<Option<Queue>>,
    is_in_deferred: Cell<bool>,
    /// `None` if it has had a turn since [`Subscription::tell_later`].
    deferred_age: Cell<Option<Age>>,
    ended: Cell<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Queue {
    Awaited,
    Others,
}

/// Whether deferred news was there at the last call of [`News::release_old`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum Age {
    New,
    Old,
}

impl News {
    pub fn subscription(self: &Rc<Self>, number: u32) -> Rc<Subscription> {
        Rc::new(Subscription {
            news: Rc::clone(self),
            number,
            is_awaited: Cell::new(false),
            queued: Cell::new(None),
            is_in_deferred: Cell::new(false),
            deferred_age: Cell::new(None),
            ended: Cell::new(false),
        })
    }

    /// Whether somebody waits for what is new.
    pub fn is_awaited(&self) -> bool {
        !self.awaited.borrow().is_empty()
    }

    /// `None` unless something is queued, and all of it may wait.
    pub fn deadline(&self) -> Option<Instant> {
        self.deadline.get()
    }

    pub fn is_empty(&self) -> bool {
        self.awaited.borrow().is_empty() && self.others.borrow().is_empty()
    }

    pub fn has_deferred(&self) -> bool {
        !self.deferred.borrow().is_empty()
    }

    /// Queues the partitions whose deferred news no turn has covered meanwhile.
    pub fn release_deferred(&self) {
        for subscription in self.deferred.borrow_mut().drain(..) {
            subscription.release();
        }
    }

    /// As [`News::release_deferred`], for news that has waited since before the last call. A busy partition's next turn comes first.
    pub fn release_old(&self) {
        self.deferred.borrow_mut().retain(|subscription| {
            let is_new = subscription.deferred_age.get() == Some(Age::New);
            match is_new {
                true => subscription.deferred_age.set(Some(Age::Old)),
                false => subscription.release(),
            }
            is_new
        });
    }

    /// Empties the queues, whose subscriptions keep this alive.
    pub fn clear(&self) {
        self.release_deferred();
        while self.next().is_some() {}
    }

    /// The numbers that [`News::next`] will most likely return next, if there are enough of them to prefetch.
    pub fn upcoming(&self) -> SmallVec<[u32; WINDOW]> {
        let (awaited, others) = (self.awaited.borrow(), self.others.borrow());
        if awaited.len() + others.len() < WINDOW_MIN {
            return SmallVec::new();
        }
        let queued = awaited.iter().chain(others.iter());
        queued.take(WINDOW).map(|it| it.number).collect()
    }

    /// The number of the partition whose turn it is: of its kind the one that has waited longest.
    pub fn next(&self) -> Option<u32> {
        self.deadline.set(None);
        loop {
            let turns = self.awaited_turns.get() + 1;
            let others_are_due = turns >= TURNS_TO_OTHERS && !self.others.borrow().is_empty();
            let awaited = match others_are_due {
                true => None,
                false => self.awaited.borrow_mut().pop_front(),
            };
            let (next, queue) = match awaited {
                Some(next) => (next, Queue::Awaited),
                None => (self.others.borrow_mut().pop_front()?, Queue::Others),
            };
            if next.queued.get() != Some(queue) {
                continue;
            }
            self.awaited_turns.set(match queue {
                Queue::Awaited => turns,
                Queue::Others => 0,
            });
            next.queued.set(None);
            next.deferred_age.set(None);
            if !next.ended.get() {
                return Some(next.number);
            }
        }
    }
}

impl Subscription {
    /// There is something new.
    pub fn tell(self: &Rc<Self>) {
        if !self.ended.get() {
            self.news.deadline.set(None);
            self.enqueue();
            self.news.changed.notify();
        }
    }

    /// There is something new that may wait until `deadline`.
    pub(crate) fn tell_by(self: &Rc<Self>, deadline: Instant) {
        if self.ended.get() {
            return;
        }
        let news = &self.news;
        if news.is_empty() || news.deadline.get().is_some_and(|known| deadline < known) {
            news.deadline.set(Some(deadline));
            news.changed.notify();
        }
        self.enqueue();
    }

    /// There is something new that nobody waits for.
    pub(crate) fn tell_later(self: &Rc<Self>) {
        self.deferred_age.update(|age| age.or(Some(Age::New)));
        if self.ended.get() || self.is_in_deferred.replace(true) {
            return;
        }
        let mut deferred = self.news.deferred.borrow_mut();
        deferred.push(Rc::clone(self));
        if deferred.len() == 1 {
            self.news.first_deferred.notify();
            self.news.changed.notify();
        }
    }

    fn release(self: &Rc<Self>) {
        self.is_in_deferred.set(false);
        match (self.deferred_age.get(), self.news.deadline.get()) {
            (None, _) => {}
            (Some(_), None) => self.tell(),
            (Some(_), Some(deadline)) => self.tell_by(deadline),
        }
    }

    fn enqueue(self: &Rc<Self>) {
        if self.queued.get().is_none() {
            self.queue_up();
        }
    }

    fn queue_up(self: &Rc<Self>) {
        let (kind, queue) = match self.is_awaited.get() {
            true => (Queue::Awaited, &self.news.awaited),
            false => (Queue::Others, &self.news.others),
        };
        self.queued.set(Some(kind));
        queue.borrow_mut().push_back(Rc::clone(self));
    }

    /// Whether a producer may wait until the stream's other end has what is new. If so, it does not stay behind those that nobody waits for.
    pub fn set_awaited(self: &Rc<Self>, is_awaited: bool) {
        self.is_awaited.set(is_awaited);
        if is_awaited && self.queued.get() == Some(Queue::Others) {
            self.queue_up();
        }
    }

    pub fn is_awaited(&self) -> bool {
        self.is_awaited.get()
    }

    /// The stream does not want to know any more.
    pub fn end(&self) {
        self.ended.set(true);
    }

    pub fn has_ended(&self) -> bool {
        self.ended.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_partition_is_named_once_in_the_order_in_which_they_had_news() {
        let news = Rc::new(News::default());
        let [one, two, three] = [1, 2, 3].map(|number| news.subscription(number));
        for told in [&two, &one, &two, &three, &one] {
            told.tell();
        }
        three.end();
        three.tell();
        assert_eq!(news.next(), Some(2));
        two.tell();
        assert_eq!(
            [news.next(), news.next(), news.next()],
            [Some(1), Some(2), None]
        );
    }

    #[test]
    fn deferred_news_wait_for_their_release_unless_a_turn_covers_them() {
        let news = Rc::new(News::default());
        let all = [1, 2, 3].map(|number| news.subscription(number));
        all.iter().chain(&all).for_each(Subscription::tell_later);
        assert_eq!(news.next(), None);
        all[0].tell();
        all[1].tell();
        assert_eq!([(); 2].map(|()| news.next()), [Some(1), Some(2)]);
        all[1].tell_later();
        news.release_deferred();
        assert!(!news.has_deferred());
        assert_eq!([(); 3].map(|()| news.next()), [Some(2), Some(3), None]);
    }

    #[test]
    fn deferred_news_is_released_once_it_has_had_no_turn_for_a_whole_interval() {
        let news = Rc::new(News::default());
        let [quiet, busy] = [1, 2].map(|number| news.subscription(number));
        quiet.tell_later();
        for released in [None, Some(1), None] {
            busy.tell();
            assert_eq!(news.next(), Some(2));
            busy.tell_later();
            news.release_old();
            assert_eq!([(); 2].map(|()| news.next()), [released, None]);
        }
    }

    #[test]
    fn a_stream_may_wait_only_while_all_of_its_news_may() {
        let news = Rc::new(News::default());
        let [one, two] = [1, 2].map(|number| news.subscription(number));
        one.tell_by(Instant(9));
        two.tell_by(Instant(7));
        one.tell_by(Instant(8));
        assert_eq!(news.deadline(), Some(Instant(7)));
        let seen = news.changed.generation();
        one.tell();
        assert_ne!(news.changed.generation(), seen);
        two.tell_by(Instant(7));
        assert_eq!(news.deadline(), None);
        assert_eq!([(); 3].map(|()| news.next()), [Some(1), Some(2), None]);
    }

    #[test]
    fn who_is_awaited_comes_first_and_others_have_one_turn_in_eight() {
        let news = Rc::new(News::default());
        let others = [1, 2, 3].map(|number| news.subscription(number));
        let awaited = [11, 12].map(|number| news.subscription(number));
        awaited.iter().for_each(|one| one.set_awaited(true));
        others.iter().chain(&awaited).for_each(Subscription::tell);
        let turn = |_| {
            let next = news.next();
            // There is always more of those that are awaited.
            awaited.iter().for_each(Subscription::tell);
            next
        };
        let turns: Vec<u32> = (0..24).filter_map(turn).collect();
        let of_others = turns.iter().enumerate().filter(|(_, number)| **number < 10);
        let of_others: Vec<_> = of_others.map(|(place, number)| (place, *number)).collect();
        assert_eq!(of_others, [(7, 1), (15, 2), (23, 3)]);
    }

    #[test]
    fn who_is_awaited_from_now_on_leaves_the_others_behind() {
        let news = Rc::new(News::default());
        let all = [1, 2, 3].map(|number| news.subscription(number));
        all.iter().for_each(Subscription::tell);
        all[2].set_awaited(true);
        all[2].tell();
        assert_eq!(
            [(); 4].map(|()| news.next()),
            [Some(3), Some(1), Some(2), None]
        );
        all[2].tell();
        assert_eq!([(); 2].map(|()| news.next()), [Some(3), None]);
    }
}
