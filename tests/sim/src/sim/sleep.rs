//! Sleeping in virtual time.

use std::cell::Cell;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};

use dataplane_base::io::Instant;

use super::executor::EventKey;
use super::world::{Event, Incarnation, Shared};

/// A timer, taken back when it is dropped. Like a kernel's it is never early and often a little late.
pub(super) struct Sleep {
    shared: Rc<Shared>,
    incarnation: Incarnation,
    deadline: Instant,
    event: Cell<Option<EventKey>>,
}

impl Sleep {
    pub(super) fn new(shared: Rc<Shared>, incarnation: Incarnation, deadline: Instant) -> Sleep {
        let event = Cell::new(None);
        Sleep {
            shared,
            incarnation,
            deadline,
            event,
        }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if !self.shared.is_running(self.incarnation) {
            return Poll::Pending;
        }
        let mut world = self.shared.world.borrow_mut();
        if let Some(key) = self.event.take() {
            world.executor.unschedule(&key);
        }
        if world.executor.now() >= self.deadline.0 {
            return Poll::Ready(());
        }
        let world = &mut *world;
        let late = world.random.below(100_000);
        let key = world.executor.schedule(
            self.deadline.0.saturating_add(late),
            Some(self.incarnation),
            Event::Wake(context.waker().clone()),
            &mut world.random,
        );
        self.event.set(Some(key));
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(key) = self.event.take() {
            let mut world = self.shared.world.borrow_mut();
            world.executor.unschedule(&key);
        }
    }
}
