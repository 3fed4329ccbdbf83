//! Plain system calls that wait, for which io_uring has no operation: a thread of the ring's own makes them.
//!
//! On the ring's thread one could wait for ever. The kernel ends unbuffered writes there, when that thread next asks for completions, and
//! until they have ended it may keep others from a file, and through them from its directory.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::thread;

type Call = Box<dyn FnOnce() + Send>;

/// The thread, which ends with this.
pub(crate) struct Elsewhere {
    sender: Sender<Vec<Call>>,
    /// The calls of this turn. They are sent together, so that the thread wakes once.
    queued: RefCell<Vec<Call>>,
}

struct Answer<T> {
    value: Option<T>,
    waiter: Option<Waker>,
}

impl Elsewhere {
    pub(crate) fn new() -> io::Result<Elsewhere> {
        let (sender, calls) = channel::<Vec<Call>>();
        let thread = thread::Builder::new().name("calls".to_owned());
        thread.spawn(move || {
            // On the ring's own core it would keep the ring waiting. Where it cannot leave, it is still of use.
            let _ = crate::host::unpin();
            calls.into_iter().flatten().for_each(|call| call());
        })?;
        let queued = RefCell::default();
        Ok(Elsewhere { sender, queued })
    }

    /// Must be called at the end of each turn.
    #[inline]
    pub(crate) fn submit(&self) {
        if !self.queued.borrow().is_empty() {
            let sent = self.sender.send(self.queued.take());
            assert!(sent.is_ok(), "the blocking-call thread has exited");
        }
    }

    /// What `call` returns. Calls are made one after the other.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let answer = Arc::new(Mutex::new(Answer {
            value: None,
            waiter: None,
        }));
        let shared = Arc::clone(&answer);
        self.queued.borrow_mut().push(Box::new(move || {
            let value = call();
            let mut answer = lock(&shared);
            answer.value = Some(value);
            let waiter = answer.waiter.take();
            drop(answer);
            waiter.into_iter().for_each(Waker::wake);
        }));
        poll_fn(|context| {
            let mut answer = lock(&answer);
            match answer.value.take() {
                Some(value) => Poll::Ready(value),
                None => {
                    answer.waiter = Some(context.waker().clone());
                    Poll::Pending
                }
            }
        })
        .await
    }
}

fn lock<T>(answer: &Mutex<Answer<T>>) -> MutexGuard<'_, Answer<T>> {
    answer.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Ring, RingConfig};

    #[test]
    fn a_call_that_waits_for_the_ring_keeps_it_from_nothing() {
        let ring = Ring::new(RingConfig::default()).unwrap();
        let (sender, waits_for) = channel();
        let after = ring.now() + 1_000_000;
        let (done, ring_too) = (ring.clone(), ring.clone());
        ring.spawn(async move {
            ring_too.sleep_until(after).await;
            sender.send(7).unwrap();
        });
        let said = ring.block_on(done.0.elsewhere.run(move || waits_for.recv()));
        assert_eq!(said, Ok(7));
    }
}
