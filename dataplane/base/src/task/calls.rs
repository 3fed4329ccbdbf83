//! Calls that a shard has open to other shards and to the control plane, each waiting for one reply through the inbox.
//!
//! There is a table for each kind of reply, so that whoever waits for one kind can be given no other. All of them share one limit.

use crate::io::budget::ReleaseSignal;
use crate::limits::CALLS_MAX;
use std::cell::{Cell, RefCell};
use std::fmt;
use std::future::Future;
use std::marker::PhantomData;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// Names an open call in messages. A reply to a call that was given up finds its generation gone and is dropped.
pub struct CallId<R> {
    index: usize,
    generation: u64,
    reply: PhantomData<fn(R)>,
}

impl<R> Clone for CallId<R> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<R> Copy for CallId<R> {}

impl<R> PartialEq for CallId<R> {
    fn eq(&self, other: &Self) -> bool {
        (self.index, self.generation) == (other.index, other.generation)
    }
}

impl<R> fmt::Debug for CallId<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.index, self.generation)
    }
}

struct Slot<R> {
    generation: u64,
    awaited: bool,
    reply: Option<R>,
    waiter: Option<Waker>,
}

/// The open calls of one shard that are answered with an `R`.
pub struct Calls<R> {
    table: RefCell<Table<R>>,
    open: OpenCount,
}

/// How many calls of a shard are open, of every kind: a reply that nobody has looked at yet keeps its slot and is not in anybody's way.
#[derive(Clone, Default)]
pub struct OpenCount {
    count: Rc<Cell<usize>>,
    closed: ReleaseSignal,
}

struct Table<R> {
    slots: Vec<Slot<R>>,
    free: Vec<usize>,
}

/// A call: resolves to the reply. Dropping it gives the call up.
pub struct Call<R> {
    calls: Rc<Calls<R>>,
    id: CallId<R>,
}

impl OpenCount {
    pub fn get(&self) -> usize {
        self.count.get()
    }

    /// Fires whenever the count falls.
    pub fn closed(&self) -> ReleaseSignal {
        self.closed.clone()
    }

    fn add(&self) {
        self.count.set(self.count.get() + 1);
    }

    fn subtract(&self) {
        self.count.set(self.count.get() - 1);
        self.closed.notify();
    }
}

impl<R> Calls<R> {
    /// Counts its calls in `open`.
    pub fn new(open: &OpenCount) -> Rc<Self> {
        let table = Table {
            slots: Vec::new(),
            free: Vec::new(),
        };
        Rc::new(Calls {
            table: RefCell::new(table),
            open: open.clone(),
        })
    }

    /// Opens a call, or `None` when [`CALLS_MAX`] are open.
    pub fn open(self: &Rc<Self>) -> Option<Call<R>> {
        if self.open.get() >= CALLS_MAX {
            return None;
        }
        self.open.add();
        let mut table = self.table.borrow_mut();
        let index = table.free.pop().unwrap_or_else(|| {
            table.slots.push(Slot {
                generation: 0,
                awaited: false,
                reply: None,
                waiter: None,
            });
            table.slots.len() - 1
        });
        let slot = &mut table.slots[index];
        slot.awaited = true;
        let generation = slot.generation;
        Some(Call {
            calls: self.clone(),
            id: CallId {
                index,
                generation,
                reply: PhantomData,
            },
        })
    }

    /// Delivers a reply. One for a call that was given up is dropped.
    pub fn complete(&self, id: CallId<R>, reply: R) {
        let waiter = {
            let mut table = self.table.borrow_mut();
            let Some(slot) = table.slots.get_mut(id.index) else {
                return;
            };
            if slot.generation != id.generation {
                return;
            }
            assert!(slot.awaited, "duplicate reply to a cross-shard call");
            slot.awaited = false;
            self.open.subtract();
            slot.reply = Some(reply);
            slot.waiter.take()
        };
        if let Some(waiter) = waiter {
            waiter.wake();
        }
    }
}

impl<R> Call<R> {
    pub fn id(&self) -> CallId<R> {
        self.id
    }

    /// Whether the reply has arrived.
    pub fn is_ready(&self) -> bool {
        self.calls.table.borrow().slots[self.id.index]
            .reply
            .is_some()
    }

    /// The reply, if it has arrived.
    pub fn take(&self) -> Option<R> {
        self.calls.table.borrow_mut().slots[self.id.index]
            .reply
            .take()
    }
}

impl<R> Future for Call<R> {
    type Output = R;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<R> {
        let mut table = self.calls.table.borrow_mut();
        let slot = &mut table.slots[self.id.index];
        match slot.reply.take() {
            Some(reply) => Poll::Ready(reply),
            None => {
                slot.waiter = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl<R> Drop for Call<R> {
    fn drop(&mut self) {
        let mut table = self.calls.table.borrow_mut();
        let table = &mut *table;
        let slot = &mut table.slots[self.id.index];
        if std::mem::take(&mut slot.awaited) {
            self.calls.open.subtract();
        }
        slot.generation += 1;
        slot.reply = None;
        slot.waiter = None;
        table.free.push(self.id.index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_to_a_call_given_up_does_not_reach_the_next_call() {
        let calls = Calls::<u32>::new(&OpenCount::default());
        let given_up = calls.open().expect("room");
        let stale = given_up.id();
        drop(given_up);
        let next = calls.open().expect("room");
        calls.complete(stale, 1);
        assert!(!next.is_ready());
        calls.complete(next.id(), 2);
        assert!(next.is_ready());
        assert_eq!(next.take(), Some(2));
    }

    #[test]
    fn open_calls_of_all_kinds_are_bounded_together() {
        let count = OpenCount::default();
        let (calls, others) = (Calls::<u32>::new(&count), Calls::<()>::new(&count));
        let other = others.open().expect("room");
        let open: Vec<_> = std::iter::from_fn(|| calls.open()).collect();
        assert_eq!(open.len(), CALLS_MAX - 1);
        assert!(others.open().is_none());
        drop((open, other));
        assert!(others.open().is_some());
        assert_eq!(count.get(), 0);
    }

    /// A request may need more calls than may be open at a time, and a client that does not read its answers leaves replies lying: neither
    /// may keep others from theirs.
    #[test]
    fn a_reply_that_nobody_has_looked_at_is_not_in_the_way_of_the_next_call() {
        let count = OpenCount::default();
        let calls = Calls::<usize>::new(&count);
        let mut replied = Vec::new();
        for number in 0..3 * CALLS_MAX {
            let call = calls.open().expect("the ones before have their replies");
            calls.complete(call.id(), number);
            replied.push(call);
        }
        assert_eq!(count.get(), 0);
        let replies: Vec<_> = replied.iter().filter_map(Call::take).collect();
        assert!(replies.into_iter().eq(0..3 * CALLS_MAX));
        drop(replied);
        let open: Vec<_> = std::iter::from_fn(|| calls.open()).collect();
        assert_eq!((open.len(), count.get()), (CALLS_MAX, CALLS_MAX));
    }
}
