//! When the next log of a shard is opened: a few at a time, and one after the other while nobody waits for this broker.
//!
//! A broker is put in service once all its logs are open, so one partition that needs it is a reason to hurry with all of them. Where
//! every one does without it, reading a thousand logs at once would only take the disk and the cores from whoever shares them.

use crate::io::{Instant, Io};
use crate::limits::{LOGS_OPENED_AT_ONCE_MAX, return_ms};
use crate::partition::routes::TopicRoute;
use crate::shard::Shard;
use crate::task::turns::{Turn, Turns};
use control_api::ids::BrokerId;
use std::cell::Cell;
use std::sync::atomic::Ordering;

pub(super) struct OpeningTurns {
    turns: Turns,
    /// Between the beginnings of two; 0 while somebody may wait.
    apart_nanos: Cell<u64>,
    next: Cell<Instant>,
}

impl OpeningTurns {
    pub(super) fn new() -> OpeningTurns {
        OpeningTurns {
            turns: Turns::new(LOGS_OPENED_AT_ONCE_MAX),
            apart_nanos: Cell::new(0),
            next: Cell::default(),
        }
    }

    pub(super) async fn take<I: Io>(&self, io: &I) -> Turn<'_> {
        let turn = self.turns.take(io).await;
        let apart = self.apart_nanos.get();
        if apart > 0 {
            let begin = self.next.get().max(io.now());
            self.next.set(begin.after_nanos(apart));
            io.sleep_until(begin).await;
        }
        turn
    }
}

/// Sets the pace by the shard's routes, which have just changed.
pub(super) fn review<I: Io>(shard: &Shard<I>) {
    let recovers = !shard.registered.get() && shard.opening.load(Ordering::Acquire) > 0;
    let spared: Option<u64> = if recovers {
        let routes = shard.partitions.routes.borrow();
        let of_topics = routes.iter().map(|it| spared_replicas(it, shard.broker));
        of_topics.sum()
    } else {
        None
    };
    // Each shard spreads its own logs over the time that all of the broker's are given.
    let all_nanos = spared.map_or(0, return_ms) * 1_000_000;
    let apart = all_nanos / shard.held.borrow().len().max(1) as u64;
    shard.opening_turns.apart_nanos.set(apart);
}

/// How many replicas a broker has of a topic; `None` unless the partition of each is led, and has enough in sync, without it.
fn spared_replicas<I: Io>(route: &TopicRoute<I>, broker: BrokerId) -> Option<u64> {
    let partitions = (0..).zip(&route.record.partitions);
    partitions
        .filter(|(_, record)| record.replicas.contains(&broker))
        .map(|(number, record)| {
            let is_led = record.leader.is_some() && !record.in_sync.contains(&broker);
            (is_led && route.has_enough_in_sync(number)).then_some(1)
        })
        .sum()
}
