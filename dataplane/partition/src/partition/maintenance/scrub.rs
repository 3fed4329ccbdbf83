//! The background scrub of one shard: it verifies the flushed data of all partitions at a limited rate, pass after pass.
//!
//! A pass starts at a random byte of the shard's data and wraps around, so a broker that restarts more often than a pass takes still
//! covers everything over time, with no stored state. The pause between passes doubles up to a limit.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::{Rc, Weak};

use crate::io::Io;
use crate::log::{Offset, ReadError, ScrubCursor};
use crate::metrics::corruption::CorruptionMetrics;
use crate::partition::Partition;
use crate::partition::maintenance::worklist::Task;
use crate::task::backoff::Backoff;
use crate::task::token_bucket::transfer_nanos;

/// How often the rate is read while the scrub waits, and how often the metrics are published.
const TICK_MS: u64 = 1000;
/// The pause before the first pass, and the longest one between two passes.
const PAUSE: Backoff = Backoff::new(10_000, 3_600_000);
/// A step covers a tenth of a second's bytes, within these bounds. A shorter step is charged as the minimum.
const STEPS_PER_SECOND: u64 = 10;
const STEP_BYTES_MIN: u64 = 16 * 1024;
const STEP_BYTES_MAX: u64 = 1024 * 1024;
/// The rate is divided by this while producers keep the disk busy.
const BUSY_SLOWDOWN: u64 = 8;
/// The rest of a partition is left to the next pass after this many failed steps in a row.
const ATTEMPTS_MAX: u32 = 10;
/// Known corrupt ranges are read again at this interval, up to so many bytes of each.
const RECHECK_MS: u64 = 10_000;
const RECHECK_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// What the scrub needs from its shard.
pub trait ScrubHost<I: Io>: 'static {
    fn partitions(&self) -> Vec<Rc<Partition<I>>>;
    /// Those that have changed since the last call, or that had corrupt ranges then. Any others may be among them.
    fn changed_partitions(&self) -> Vec<Rc<Partition<I>>> {
        self.partitions()
    }
    /// This shard's share of `log.scrub.bytes.per.second`; 0 switches the scrub off.
    fn bytes_per_second(&self) -> u64;
    fn is_stopping(&self) -> bool;
}

/// Starts the tasks, which run until the shard stops. They are separate so that a hung read does not freeze the metrics.
pub fn start<I: Io>(io: &I, host: Rc<dyn ScrubHost<I>>, metrics: CorruptionMetrics) {
    let scrub = Rc::new(Scrub {
        io: io.clone(),
        host,
        metrics,
        corrupt: RefCell::default(),
    });
    io.spawn(Rc::clone(&scrub).publish());
    io.spawn(Rc::clone(&scrub).recheck());
    io.spawn(scrub.run());
}

struct Scrub<I: Io> {
    io: I,
    host: Rc<dyn ScrubHost<I>>,
    metrics: CorruptionMetrics,
    /// The partitions that had corrupt ranges when the metrics were last published.
    corrupt: RefCell<Vec<Weak<Partition<I>>>>,
}

/// A part of a pass. It does not keep a partition alive that has left the shard.
type Part<I> = (Weak<Partition<I>>, Range<Offset>);

impl<I: Io> Scrub<I> {
    async fn publish(self: Rc<Self>) {
        while self.sleep(TICK_MS).await {
            let mut ranges = 0;
            let mut corrupt = Vec::new();
            for partition in self.host.changed_partitions() {
                let log = &partition.log;
                log.corruption().forget_deleted_corruption();
                let count = log.corruption().corrupt_ranges().len();
                if count > 0 {
                    ranges += count as i64;
                    partition.worklists().join(Task::Corruption);
                    corrupt.push(Rc::downgrade(&partition));
                }
                self.metrics
                    .ranges_found
                    .inc_by(log.corruption().take_corruptions_found());
            }
            self.metrics.ranges.set(ranges);
            self.corrupt.replace(corrupt);
        }
    }

    /// Runs even if the scrub is switched off: nothing else clears a range that is intact again.
    async fn recheck(self: Rc<Self>) {
        while self.sleep(RECHECK_MS).await {
            let corrupt = self.corrupt.borrow().clone();
            for partition in corrupt.iter().filter_map(Weak::upgrade) {
                let rechecked = partition
                    .log
                    .corruption()
                    .recheck_corrupt_ranges(RECHECK_BYTES_MAX)
                    .await;
                self.metrics
                    .scrub_errors
                    .inc_by(u64::from(rechecked.is_err()));
            }
        }
    }

    async fn run(self: Rc<Self>) {
        let mut pause_ms = PAUSE.ms_min;
        while self.pause(pause_ms).await {
            let mut is_complete = true;
            for (partition, offsets) in self.plan() {
                is_complete &= self.scrub(&partition, offsets).await;
            }
            if is_complete {
                self.metrics.last_pass.set(self.io.wall_clock_ms() / 1000);
            }
            pause_ms = PAUSE.next_ms(pause_ms);
        }
    }

    /// All offsets that are flushed now, starting from a random byte.
    fn plan(&self) -> Vec<Part<I>> {
        let mut partitions = self.host.partitions();
        partitions.retain(|partition| partition.log().bytes() > 0);
        let total: u64 = partitions.iter().map(|it| it.log().bytes()).sum();
        if total == 0 {
            return Vec::new();
        }
        let part = |it: &Rc<Partition<I>>| (Rc::downgrade(it), it.log_start()..it.log.flushed());
        let mut parts: Vec<Part<I>> = partitions.iter().map(part).collect();
        let mut skipped = self.io.random_u64() % total;
        for (index, partition) in partitions.iter().enumerate() {
            let bytes = partition.log().bytes();
            if skipped >= bytes {
                skipped -= bytes;
                continue;
            }
            let Range { start, end } = parts[index].1;
            let before = i128::from(end.0 - start.0) * i128::from(skipped) / i128::from(bytes);
            let middle = Offset(start.0 + before as i64);
            parts.rotate_left(index);
            parts[0].1 = middle..end;
            parts.push((Rc::downgrade(partition), start..middle));
            break;
        }
        parts
    }

    /// False if some of the offsets were not checked.
    async fn scrub(&self, partition: &Weak<Partition<I>>, offsets: Range<Offset>) -> bool {
        let (mut cursor, mut failures) = (ScrubCursor::new(offsets), 0);
        while !cursor.is_done() && !self.host.is_stopping() {
            let Some(partition) = partition.upgrade() else {
                return true;
            };
            let step_bytes = self.host.bytes_per_second() / STEPS_PER_SECOND;
            let step_bytes = step_bytes.clamp(STEP_BYTES_MIN, STEP_BYTES_MAX);
            match partition
                .log
                .corruption()
                .scrub(&mut cursor, step_bytes)
                .await
            {
                Ok(bytes) => {
                    failures = 0;
                    self.metrics.scrubbed_bytes.inc_by(bytes);
                    let slowdown = if partition.log.is_disk_busy() {
                        BUSY_SLOWDOWN
                    } else {
                        1
                    };
                    drop(partition);
                    self.throttle(bytes.max(STEP_BYTES_MIN) * slowdown).await;
                }
                Err(error) => {
                    failures += 1;
                    let is_truncating = matches!(error, ReadError::NotKnownYet);
                    self.metrics.scrub_errors.inc_by(u64::from(!is_truncating));
                    if failures == ATTEMPTS_MAX {
                        tracing::warn!(partition = %partition.identity(), %error, "cannot scrub the partition; skipping it in this pass");
                        return false;
                    }
                    self.sleep(TICK_MS).await;
                }
            }
        }
        cursor.is_done()
    }

    /// Waits as long as `bytes` take at the current rate, which may change meanwhile.
    async fn throttle(&self, mut bytes: u64) {
        loop {
            let rate = self.host.bytes_per_second();
            if bytes <= rate {
                let deadline = self.io.now().after_nanos(transfer_nanos(bytes, rate));
                return self.io.sleep_until(deadline).await;
            }
            bytes -= rate;
            if !self.sleep(TICK_MS).await {
                return;
            }
        }
    }

    /// Waits for the next pass, which a change of the rate starts at once. False if the shard stops.
    async fn pause(&self, pause_ms: u64) -> bool {
        let (deadline, before) = (
            self.io.now().after_ms(pause_ms),
            self.host.bytes_per_second(),
        );
        while self.sleep(TICK_MS).await {
            let rate = self.host.bytes_per_second();
            if rate > 0 && (rate != before || self.io.now() >= deadline) {
                return true;
            }
        }
        false
    }

    /// False if the shard stops.
    async fn sleep(&self, ms: u64) -> bool {
        self.io.sleep_until(self.io.now().after_ms(ms)).await;
        !self.host.is_stopping()
    }
}
