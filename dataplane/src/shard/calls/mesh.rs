//! The one door between threads: a bounded inbox per shard, and one for the control link.
//!
//! Everything a shard hears from outside its own ring comes through its inbox: requests for its partitions from other shards, the
//! answers to its own, accepted sockets, metadata, and answers of the control plane. Senders never block: a full inbox gives the
//! message back and the sender waits, which stops it from reading its socket. A receiver gives way after a few messages: others may
//! fill its inbox as fast as it empties it, and everything else on its shard would wait for ever.
//!
//! A message has a weight: the number of batches that it carries, or 1. Turns and the admission of batches go by weight.

use crate::io::budget::ReleaseSignal;
use crate::limits::{INBOX_MESSAGES_MAX, INBOX_MESSAGES_PER_TURN_MAX};
use atomic_waker::AtomicWaker;
use crossbeam_queue::ArrayQueue;
use std::cell::Cell;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;

struct Inbox<M> {
    /// Each message with its weight.
    queue: ArrayQueue<(M, usize)>,
    weight: AtomicUsize,
    receiver: AtomicWaker,
    received: ReleaseSignal,
}

/// Sends into one inbox, from any thread.
pub struct Sender<M>(Arc<Inbox<M>>);

/// The one reader of an inbox.
pub struct Receiver<M> {
    inbox: Arc<Inbox<M>>,
    /// The weight of the messages since it last waited.
    in_a_row: Cell<usize>,
}

/// An inbox of [`INBOX_MESSAGES_MAX`] messages.
pub fn inbox<M>() -> (Sender<M>, Receiver<M>) {
    let inbox = Arc::new(Inbox {
        queue: ArrayQueue::new(INBOX_MESSAGES_MAX),
        weight: AtomicUsize::new(0),
        receiver: AtomicWaker::new(),
        received: ReleaseSignal::default(),
    });
    let receiver = Receiver {
        inbox: inbox.clone(),
        in_a_row: Cell::new(0),
    };
    (Sender(inbox), receiver)
}

impl<M> Clone for Sender<M> {
    fn clone(&self) -> Self {
        Sender(self.0.clone())
    }
}

impl<M> Sender<M> {
    /// Puts a message last in the inbox; gives it back when the inbox is full.
    pub fn try_send(&self, message: M) -> Result<(), M> {
        self.try_send_weighted(message, 1)
    }

    /// As [`Sender::try_send`], for a message that takes the receiver as long as `weight` ordinary ones.
    pub fn try_send_weighted(&self, message: M, weight: usize) -> Result<(), M> {
        self.0.weight.fetch_add(weight, Ordering::SeqCst);
        if let Err((message, _)) = self.0.queue.push((message, weight)) {
            self.0.weight.fetch_sub(weight, Ordering::SeqCst);
            return Err(message);
        }
        self.0.receiver.wake();
        Ok(())
    }

    /// Puts a message last in the inbox once there is room. `pause` is a short sleep of the caller's thread: an inbox is seldom
    /// full, and the caller need not be a shard.
    pub async fn send(&self, mut message: M, pause: impl AsyncFn()) {
        while let Err(back) = self.try_send(message) {
            message = back;
            pause().await;
        }
    }

    /// The weight of the messages that wait in the inbox.
    pub fn waiting(&self) -> usize {
        self.0.weight.load(Ordering::SeqCst)
    }

    /// Fires whenever a message leaves the inbox.
    pub fn received(&self) -> ReleaseSignal {
        self.0.received.clone()
    }
}

impl<M> Receiver<M> {
    /// The oldest message, if there is one.
    pub fn try_receive(&self) -> Option<M> {
        self.pop().map(|(message, _)| message)
    }

    /// The oldest message, once there is one. Every [`INBOX_MESSAGES_PER_TURN_MAX`] messages the shard's other tasks have their turn
    /// first.
    pub async fn receive(&self) -> M {
        poll_fn(|context| {
            if self.in_a_row.get() >= INBOX_MESSAGES_PER_TURN_MAX {
                self.in_a_row.set(0);
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            if let Some(message) = self.next_in_a_row() {
                return Poll::Ready(message);
            }
            // Register first and look again: a message pushed in between would otherwise wake no one.
            self.inbox.receiver.register(context.waker());
            if let Some(message) = self.next_in_a_row() {
                return Poll::Ready(message);
            }
            self.in_a_row.set(0);
            Poll::Pending
        })
        .await
    }

    fn next_in_a_row(&self) -> Option<M> {
        let (message, weight) = self.pop()?;
        self.in_a_row.set(self.in_a_row.get() + weight);
        Some(message)
    }

    fn pop(&self) -> Option<(M, usize)> {
        let (message, weight) = self.inbox.queue.pop()?;
        self.inbox.weight.fetch_sub(weight, Ordering::SeqCst);
        self.inbox.received.notify();
        Some((message, weight))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::task::{Context, Waker};

    #[test]
    fn messages_arrive_in_order() {
        let (sender, receiver) = inbox();
        for number in 0..10 {
            sender.try_send(number).expect("room");
        }
        let received: Vec<i32> = std::iter::from_fn(|| receiver.try_receive()).collect();
        assert_eq!(received, (0..10).collect::<Vec<_>>());
    }

    #[test]
    fn a_full_inbox_gives_the_message_back() {
        let (sender, receiver) = inbox();
        for number in 0..INBOX_MESSAGES_MAX {
            sender.try_send(number).expect("room");
        }
        assert_eq!(sender.try_send(7), Err(7));
        assert_eq!(receiver.try_receive(), Some(0));
        assert_eq!(sender.try_send(7), Ok(()));
    }

    #[test]
    fn a_message_waits_for_room_and_arrives_last() {
        let (sender, receiver) = inbox();
        for number in 0..INBOX_MESSAGES_MAX {
            sender.try_send(number).expect("room");
        }
        let mut context = Context::from_waker(Waker::noop());
        let yield_once = async || {
            let mut yielded = false;
            poll_fn(|_| match std::mem::replace(&mut yielded, true) {
                true => Poll::Ready(()),
                false => Poll::Pending,
            })
            .await;
        };
        let mut sending = pin!(sender.send(INBOX_MESSAGES_MAX, yield_once));
        for _ in 0..3 {
            assert!(sending.as_mut().poll(&mut context).is_pending());
        }
        assert_eq!(receiver.try_receive(), Some(0));
        assert!(sending.as_mut().poll(&mut context).is_ready());
        let rest: Vec<_> = std::iter::from_fn(|| receiver.try_receive()).collect();
        assert!(rest.into_iter().eq(1..=INBOX_MESSAGES_MAX));
    }

    #[test]
    fn a_heavy_message_counts_by_its_weight_and_ends_the_turn() {
        let (sender, receiver) = inbox();
        let weight = INBOX_MESSAGES_PER_TURN_MAX + 1;
        sender.try_send_weighted(1, weight).expect("room");
        sender.try_send(2).expect("room");
        assert_eq!(sender.waiting(), weight + 1);
        let mut context = Context::from_waker(Waker::noop());
        let polls = [(); 3].map(|()| pin!(receiver.receive()).poll(&mut context));
        assert_eq!(polls, [Poll::Ready(1), Poll::Pending, Poll::Ready(2)]);
        assert_eq!(sender.waiting(), 0);
    }

    /// A receiver that never waits would keep its thread from everything else.
    #[test]
    fn a_full_inbox_does_not_keep_its_receiver_from_giving_way() {
        let (sender, receiver) = inbox();
        for number in 0..INBOX_MESSAGES_MAX {
            sender.try_send(number).expect("room");
        }
        let mut context = Context::from_waker(Waker::noop());
        let mut received = 0;
        let mut turns = 0;
        while received < INBOX_MESSAGES_MAX {
            let mut in_this_turn = 0;
            while let Poll::Ready(number) = pin!(receiver.receive()).poll(&mut context) {
                assert_eq!(number, received);
                received += 1;
                in_this_turn += 1;
                assert!(in_this_turn <= INBOX_MESSAGES_PER_TURN_MAX);
            }
            turns += 1;
        }
        assert!(turns >= INBOX_MESSAGES_MAX / INBOX_MESSAGES_PER_TURN_MAX);
    }
}
