//! Decides when a shard applies retention to each of its partitions.
//!
//! The segments of a topic's partitions expire together, and each deletion costs several flushes.
//! A pass therefore pauses after each deletion, so that appends get the disk in between.

use std::ops::Range;
use std::rc::{Rc, Weak};

use crate::io::{Instant, Io};
use crate::limits::RETENTION_CHECK_MS;
use crate::partition::Partition;
use crate::shard::Shard;
use crate::task::pace::Pace;

const PAUSE_NANOS_MAX: u64 = 50_000_000;

pub(super) struct RetentionChecks<I: Io> {
    /// The partitions that the current pass has not visited.
    remaining: Vec<Weak<Partition<I>>>,
    /// When the current pass should end and the next one begin.
    next_pass: Instant,
}

impl<I: Io> RetentionChecks<I> {
    pub(super) fn new(now: Instant) -> Self {
        RetentionChecks {
            remaining: Vec::new(),
            next_pass: now.after_ms(RETENTION_CHECK_MS),
        }
    }

    /// Checks the `urgent` partitions, and then continues the pass until about the end of `tick`.
    pub(super) async fn run(
        &mut self,
        shard: &Shard<I>,
        urgent: Vec<Weak<Partition<I>>>,
        tick: Range<Instant>,
    ) {
        let io = &shard.io;
        let mut pace = Pace::default();
        for partition in urgent.iter().filter_map(Weak::upgrade) {
            check(shard, partition, &mut pace).await;
        }
        let is_full = shard.log_shared.disk.is_full();
        if is_full || self.remaining.is_empty() && tick.start >= self.next_pass {
            self.begin_pass(shard, tick.start);
        }
        while let Some(partition) = self.remaining.pop() {
            let Some(partition) = partition.upgrade() else {
                continue;
            };
            let has_deleted = check(shard, partition, &mut pace).await;
            if !has_deleted || is_full || self.remaining.is_empty() {
                continue;
            }
            let now = io.now();
            let share = self.next_pass.nanos_since(now) / self.remaining.len() as u64;
            io.sleep_until(now.after_nanos(share.min(PAUSE_NANOS_MAX)))
                .await;
            // An overdue pass runs to its end, or slow urgent checks would starve it.
            if (tick.end..self.next_pass).contains(&io.now()) {
                return;
            }
        }
    }

    fn begin_pass(&mut self, shard: &Shard<I>, now: Instant) {
        let partitions = shard.open_partitions();
        self.remaining = partitions.iter().rev().map(Rc::downgrade).collect();
        self.next_pass = now.after_ms(RETENTION_CHECK_MS);
        (shard.metrics.periodic_visits).inc_by(partitions.len() as u64);
    }
}

/// Returns whether segments were deleted.
async fn check<I: Io>(shard: &Shard<I>, partition: Rc<Partition<I>>, pace: &mut Pace) -> bool {
    if shard.stopping.get() {
        return false;
    }
    let now_ms = shard.io.clock().earliest_ms;
    let deleted = partition.log().retention().enforce_retention(now_ms).await;
    if let Err(error) = &deleted {
        tracing::error!(partition = %partition.identity(), %error, "cannot delete old segments");
    }
    pace.steps(1 + partition.upkeep().producer_expiry_steps())
        .await;
    deleted.is_ok_and(|segments| segments > 0)
}
