//! A bound on concurrent futures in which a new one evicts the oldest.
//!
//! It suits work for unauthenticated peers: those that stall cannot lock out one that finishes quickly.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::Future;
use std::rc::Rc;

use super::event::Event;
use super::select;

pub struct BoundedTasks {
    running_max: usize,
    /// The eviction signal of each running future, oldest first.
    running: RefCell<VecDeque<Rc<Event>>>,
}

struct Entry<'a>(&'a BoundedTasks, Rc<Event>);

impl BoundedTasks {
    pub fn new(running_max: usize) -> BoundedTasks {
        BoundedTasks {
            running_max,
            running: RefCell::default(),
        }
    }

    /// The future's output, or `None` if it was evicted.
    pub async fn run<T>(&self, future: impl Future<Output = T>) -> Option<T> {
        let entry = Entry(self, Rc::default());
        let seen = entry.1.generation();
        {
            let mut running = self.running.borrow_mut();
            if running.len() >= self.running_max
                && let Some(oldest) = running.pop_front()
            {
                oldest.notify();
            }
            running.push_back(entry.1.clone());
        }
        let evicted = async {
            entry.1.changed_since(seen).await;
            None
        };
        select::either(async { Some(future.await) }, evicted).await
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        let mut running = self.0.running.borrow_mut();
        running.retain(|other| !Rc::ptr_eq(other, &self.1));
    }
}
