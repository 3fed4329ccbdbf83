//! Tasks that end with their owner: what serves a connection or a stream must not outlive it.

use crate::io::Io;
use crate::task::select;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::rc::Rc;
use std::task::{Poll, Waker};

/// Dropped, it ends every task that it spawned: none of them is polled again.
#[derive(Default)]
pub struct TaskOwner(Rc<Owned>);

#[derive(Default)]
struct Owned {
    is_over: Cell<bool>,
    next_task: Cell<u64>,
    /// Of the tasks that live.
    wakers: RefCell<BTreeMap<u64, Waker>>,
}

impl TaskOwner {
    pub fn spawn<I: Io>(&self, io: &I, task: impl Future<Output = ()> + 'static) {
        let number = self.0.next_task.get();
        self.0.next_task.set(number + 1);
        let place = Place(self.0.clone(), number);
        io.spawn(async move {
            // The owner's end is looked for first, so that nothing of the task runs after it.
            select::first(place.owner_is_gone(), task).await;
        });
    }

    pub fn tasks(&self) -> usize {
        self.0.wakers.borrow().len()
    }
}

impl Drop for TaskOwner {
    fn drop(&mut self) {
        self.0.is_over.set(true);
        let wakers = self.0.wakers.take();
        wakers.into_values().for_each(Waker::wake);
    }
}

/// A task's place among those of its owner.
struct Place(Rc<Owned>, u64);

impl Place {
    async fn owner_is_gone(&self) {
        let mut known = false;
        poll_fn(|context| {
            if self.0.is_over.get() {
                return Poll::Ready(());
            }
            // A task keeps its waker for life.
            if !std::mem::replace(&mut known, true) {
                let mut wakers = self.0.wakers.borrow_mut();
                wakers.insert(self.1, context.waker().clone());
            }
            Poll::Pending
        })
        .await
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let waker = self.0.wakers.borrow_mut().remove(&self.1);
        drop(waker);
    }
}
