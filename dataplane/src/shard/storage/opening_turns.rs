//! When the next log of a shard is opened: a few at a time, and one after the other while nobody waits for this broker.
//!
//! A broker is put in service once all its logs are open, so one partition that needs it is a reason to hurry with all of them. Where
//! every one does without it, reading a thousand logs at once would only take the disk and the cores from whoever shares them.

use crate::io::{Instant, Io};
use crate::limits::{LOGS_OPENED_AT_ONCE_MAX, return_ms};
use crate::partition::admission::min_isr::MinIsr;
use crate::partition::placement::routes::{Routes, TopicRoute};
use crate::task::lock::{LocalSemaphore, Permit, semaphore};
use control_api::ids::BrokerId;
use std::cell::Cell;

/// How long a broker that starts waits for current metadata before it opens its logs at full speed. Its stored metadata shows it in
/// every ISR, so that cannot say whether anybody needs it.
const METADATA_MS_MAX: u64 = 250;
const METADATA_LOOK_MS: u64 = 5;

pub(in crate::shard) struct OpeningTurns {
    turns: LocalSemaphore,
    /// These apply instead until the broker is in service.
    starting_turns: LocalSemaphore,
    is_starting: Cell<bool>,
    /// Between the beginnings of two; 0 while somebody may wait.
    apart_nanos: Cell<u64>,
    next: Cell<Instant>,
    paused_until: Cell<Instant>,
    /// When a log was last opened successfully.
    pub(in crate::shard) last_opened: Cell<Instant>,
}

impl OpeningTurns {
    pub(in crate::shard) fn new(starting_at_once: usize) -> OpeningTurns {
        OpeningTurns {
            turns: semaphore(LOGS_OPENED_AT_ONCE_MAX),
            starting_turns: semaphore(starting_at_once),
            is_starting: Cell::new(false),
            apart_nanos: Cell::new(0),
            next: Cell::default(),
            paused_until: Cell::default(),
            last_opened: Cell::default(),
        }
    }

    pub(in crate::shard) async fn take<I: Io>(&self, io: &I) -> Permit<'_> {
        let turns = match self.is_starting.get() {
            true => &self.starting_turns,
            false => &self.turns,
        };
        let turn = turns.acquire(1).await;
        while io.now() < self.paused_until.get() {
            io.sleep_until(io.now().after_ms(METADATA_LOOK_MS)).await;
        }
        let apart = self.apart_nanos.get();
        if apart > 0 {
            let begin = self.next.get().max(io.now());
            self.next.set(begin.after_nanos(apart));
            io.sleep_until(begin).await;
        }
        turn
    }

    /// Pauses briefly until the next metadata, unless this broker has the only replica of a partition.
    pub(in crate::shard) fn await_metadata<I: Io>(
        &self,
        routes: &Routes<I>,
        broker: BrokerId,
        now: Instant,
    ) {
        let mut records = routes.iter().flat_map(|route| &route.record.partitions);
        if !records.any(|record| record.replicas == [broker]) {
            self.paused_until.set(now.after_ms(METADATA_MS_MAX));
        }
    }

    pub(in crate::shard) fn hurry(&self) {
        self.is_starting.set(false);
        self.paused_until.take();
        self.apart_nanos.set(0);
    }

    /// Sets the pace for a broker that is not in service yet; `logs` are those of this shard.
    pub(in crate::shard) fn pace<I: Io>(
        &self,
        routes: &Routes<I>,
        min_isr: &MinIsr,
        broker: BrokerId,
        logs: usize,
    ) {
        self.is_starting.set(true);
        self.paused_until.take();
        let of_topics = routes
            .iter()
            .map(|route| spared_replicas(route, min_isr, broker));
        let spared: Option<u64> = of_topics.sum();
        // Each shard spreads its own logs over the time that all of the broker's are given.
        let all_nanos = spared.map_or(0, return_ms) * 1_000_000;
        self.apart_nanos.set(all_nanos / logs.max(1) as u64);
    }
}

/// How many replicas a broker has of a topic; `None` unless the partition of each is led, and has enough in sync, without it.
fn spared_replicas<I: Io>(
    route: &TopicRoute<I>,
    min_isr: &MinIsr,
    broker: BrokerId,
) -> Option<u64> {
    let partitions = (0..).zip(&route.record.partitions);
    partitions
        .filter(|(_, record)| record.replicas.contains(&broker))
        .map(|(number, record)| {
            let is_led = record.leader.is_some() && !record.in_sync.contains(&broker);
            (is_led && min_isr.is_met(route, number)).then_some(1)
        })
        .sum()
}
