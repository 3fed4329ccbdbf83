//! The log cleaner of one shard. It works in rounds: each compacted partition that is due gets one pass, the dirtiest first.

use dataplane_base::io::pressure;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use config_tables::topic_config::broker_value;

use crate::io::{Instant, Io};
use crate::log::budgets::key_maps::KeyMapClaim;
use crate::log::{CleanError, CleanerLimits, CleaningNeed, MapNeed, Offset, PassStats};
use crate::metrics::cleaner::CleanerMetrics;
use crate::partition::Partition;
use crate::partition::placement::routes::PartitionKey;
use crate::shard::Shard;
use crate::shard::metadata::reconcile::configs_of_broker;
use crate::shard::storage::held::Held;
use crate::task::backoff::Backoff;
use crate::task::log_limit::LogLimit;
use crate::task::pace::Pace;

/// The pause before a failed partition is retried.
const RETRY_BACKOFF: Backoff = Backoff::new(1_000, 300_000);
/// How often a cleaner looks whether other shards have freed the memory for its key map.
const MAP_POLL_MS: u64 = 20;

pub(crate) struct Cleaner<I: Io> {
    shard: Rc<Shard<I>>,
    metrics: CleanerMetrics,
    is_running: Cell<bool>,
    /// When it last looked for work or finished a pass.
    last_run: Cell<Instant>,
    /// A segment was rolled, so the next round does not wait for the backoff.
    expects_work: Cell<bool>,
    current: RefCell<Weak<Partition<I>>>,
    failures: RefCell<BTreeMap<PartitionKey, Failure>>,
    pass_lines: LogLimit,
    failure_lines: LogLimit,
}

#[derive(Clone, Copy)]
struct Failure {
    pause_ms: u64,
    retry_at: Instant,
    dirty_bytes: u64,
}

/// A partition that is due. It does not keep one alive that has left the shard.
type Due<I> = (PartitionKey, Weak<Partition<I>>, CleaningNeed);

impl<I: Io> Cleaner<I> {
    pub(crate) fn new(shard: Rc<Shard<I>>) -> Rc<Self> {
        let families = &shard.metrics.families.cleaner;
        Rc::new(Cleaner {
            metrics: families.of_shard(&shard.id.0.to_string()),
            is_running: Cell::new(false),
            last_run: Cell::new(shard.io.now()),
            expects_work: Cell::new(false),
            current: RefCell::default(),
            failures: RefCell::default(),
            pass_lines: LogLimit::default(),
            failure_lines: LogLimit::default(),
            shard,
        })
    }

    /// Must be called every second. Starts the rounds when the backoff is over.
    pub(crate) fn tick(self: &Rc<Self>) {
        let (shard, now) = (&self.shard, self.shard.io.now());
        let (backoff_ms, limits) = settings(&self.shard);
        if let Some(partition) = self.current.borrow().upgrade() {
            partition
                .log()
                .cleaner()
                .set_cleaning_rate(limits.bytes_per_second);
        }
        let is_due = self.expects_work.get() || now >= self.last_run.get().after_ms(backoff_ms);
        if is_due && !self.is_running.get() && may_clean(&self.shard) {
            if self.compacted().is_empty() {
                self.last_run.set(now);
                self.expects_work.set(false);
                self.failures.take();
                self.metrics.max_dirty_percent.set(0);
                self.metrics.waiting_partitions.set(0);
            } else {
                self.is_running.set(true);
                shard.io.spawn(Rc::clone(self).run());
            }
        }
        let idle = now.nanos_since(self.last_run.get()) / 1_000_000_000;
        self.metrics.time_since_last_run_seconds.set(idle as i64);
        self.publish_failures();
    }

    fn compacted(&self) -> Vec<(PartitionKey, Rc<Partition<I>>)> {
        let held = self.shard.held.borrow();
        let compacted = held.iter().filter_map(|(key, held)| match held {
            Held::Open(partition) if partition.compaction().is_compacted() => {
                Some((*key, partition.clone()))
            }
            _ => None,
        });
        compacted.collect()
    }

    async fn run(self: Rc<Self>) {
        let mut has_cleaned = true;
        while has_cleaned && may_clean(&self.shard) {
            has_cleaned = false;
            for (key, partition, need) in self.find_due().await {
                let map_need = || Some(partition.upgrade()?.log().cleaner().map_need());
                if let Some(claim) = reserve_key_map(&self.shard, map_need).await
                    && let Some(partition) = partition.upgrade()
                {
                    has_cleaned |= self.clean(key, &partition, need, claim).await;
                }
            }
        }
        self.is_running.set(false);
    }

    async fn find_due(&self) -> Vec<Due<I>> {
        let (mut due, mut pace) = (Vec::new(), Pace::default());
        let (mut max_ratio, mut waiting, mut has_rolled) = (0.0f64, 0, false);
        for (key, partition) in self.compacted() {
            partition.compaction().review_tombstone_floor();
            partition.log().cleaner().correct_pass_times();
            has_rolled |= partition.log().cleaner().roll_for_cleaning();
            let need = partition.log().cleaner().cleaning_need();
            max_ratio = max_ratio.max(need.dirty_ratio);
            waiting += i64::from(need.waits_for_replicas && partition.leads());
            if need.is_due {
                due.push((key, Rc::downgrade(&partition), need));
            } else {
                partition.compaction().set_uncleanable(false);
            }
            pace.steps(8).await;
        }
        let now = self.shard.io.now();
        self.last_run.set(now);
        self.expects_work.set(has_rolled);
        (self.metrics.max_dirty_percent).set((100.0 * max_ratio) as i64);
        self.metrics.waiting_partitions.set(waiting);

        let mut failures = self.failures.borrow_mut();
        failures.retain(|key, _| due.binary_search_by_key(key, |(key, ..)| *key).is_ok());
        due.retain(|(key, ..)| failures.get(key).is_none_or(|it| it.retry_at <= now));
        due.sort_by(|(.., a), (.., b)| b.dirty_ratio.total_cmp(&a.dirty_ratio));
        due
    }

    /// Returns whether the pass completed.
    async fn clean(
        &self,
        key: PartitionKey,
        partition: &Rc<Partition<I>>,
        need: CleaningNeed,
        claim: KeyMapClaim,
    ) -> bool {
        let io = &self.shard.io;
        // Retention skips a log while it is being cleaned, which could otherwise be always.
        if let Err(error) = partition
            .log()
            .retention()
            .enforce_retention(io.clock().earliest_ms)
            .await
        {
            tracing::error!(partition = %partition.identity(), %error, "cannot delete old segments");
        }
        let began = io.now();
        self.current.replace(Rc::downgrade(partition));
        let limits = settings(&self.shard).1;
        let map_bytes = claim.bytes();
        let granted = CleanerLimits {
            map_bytes,
            ..limits
        };
        let mut result = partition.compaction().clean(granted).await;
        drop(claim);
        if let Ok(stats) = &mut result {
            // The metric is the part of the configured memory that the keys took.
            stats.map_utilization *= map_bytes as f64 / limits.map_bytes.max(1) as f64;
        }
        partition.worklists().join_all();
        self.current.take();
        self.last_run.set(io.now());
        match &result {
            Ok(stats) => {
                self.failures.borrow_mut().remove(&key);
                partition.compaction().set_uncleanable(false);
                self.note_pass(partition, stats, io.now().nanos_since(began) / 1_000_000);
            }
            Err(CleanError::Cancelled) => {}
            Err(error) => self.note_failure(key, partition, need, error),
        }
        self.publish_failures();
        result.is_ok()
    }

    fn note_pass(&self, partition: &Partition<I>, stats: &PassStats, ms: u64) {
        let metrics = &self.metrics;
        metrics.read_bytes.inc_by(stats.read_bytes);
        metrics.written_bytes.inc_by(stats.written_bytes);
        metrics.removed_records.inc_by(stats.removed_records);
        metrics.removed_tombstones.inc_by(stats.removed_tombstones);
        metrics.clean_time_secs.set((ms / 1000) as i64);
        (metrics.buffer_utilization_percent).set((100.0 * stats.map_utilization) as i64);
        metrics.passes.inc();
        if let Some(suppressed) = self.pass_lines.allow(self.shard.io.now()) {
            tracing::info!(
                partition = %partition.identity(), cleaned = %partition.log().cleaner().cleaned(), removed_records = stats.removed_records,
                read_bytes = stats.read_bytes, written_bytes = stats.written_bytes, ms, suppressed,
                "compacted the log"
            );
        }
    }

    fn note_failure(
        &self,
        key: PartitionKey,
        partition: &Partition<I>,
        need: CleaningNeed,
        error: &CleanError,
    ) {
        let (now, mut failures) = (self.shard.io.now(), self.failures.borrow_mut());
        let before = failures.get(&key).map(|failure| failure.pause_ms);
        let pause_ms = RETRY_BACKOFF.next_ms(before.unwrap_or(0));
        let failure = Failure {
            pause_ms,
            retry_at: now.after_ms(pause_ms),
            dirty_bytes: need.dirty_bytes,
        };
        failures.insert(key, failure);
        partition.compaction().set_uncleanable(true);
        self.metrics.failures.inc();
        // The first failure of each partition is always logged, because the metrics do not name it.
        let suppressed = self.failure_lines.allow(now);
        if before.is_none() || suppressed.is_some() {
            tracing::error!(partition = %partition.identity(), %error, suppressed, "cannot compact the log; retrying later");
        }
    }

    fn publish_failures(&self) {
        let failures = self.failures.borrow();
        let bytes: u64 = failures.values().map(|failure| failure.dirty_bytes).sum();
        (self.metrics.uncleanable_partitions).set(failures.len() as i64);
        self.metrics.uncleanable_bytes.set(bytes as i64);
    }
}

/// Compacts a log that was loaded from the backup as far as its source was compacted.
pub(crate) async fn clean_until<I: Io>(
    shard: &Shard<I>,
    partition: &Partition<I>,
    end: Offset,
) -> Result<(), CleanError> {
    let log = partition.log();
    while log.cleaner().cleaned() < end.min(log.high_watermark()) {
        let claim = reserve_key_map(shard, || Some(log.cleaner().map_need_until(end))).await;
        let claim = claim.ok_or(CleanError::Cancelled)?;
        let limits = CleanerLimits {
            map_bytes: claim.bytes(),
            ..settings(shard).1
        };
        let end = end.min(log.high_watermark());
        let before = log.cleaner().cleaned();
        log.cleaner().clean_until(end, limits).await?;
        if log.cleaner().cleaned() <= before {
            let text = format!("compaction makes no progress at offset {before}");
            return Err(std::io::Error::other(text).into());
        }
    }
    Ok(())
}

/// Before the metadata is complete, `cleanup.policy` may have changed since it was stored.
fn may_clean<I: Io>(shard: &Shard<I>) -> bool {
    shard.metadata.is_complete() && !shard.stopping.get()
}

/// The backoff, and the limits for all shards together.
fn settings<I: Io>(shard: &Shard<I>) -> (u64, CleanerLimits) {
    let configs = configs_of_broker(&shard.image(), shard.broker);
    let number = |name| broker_value(&configs, name).trim().parse::<f64>().ok();
    // The casts saturate.
    let map_bytes = number("log.cleaner.dedupe.buffer.size").unwrap_or(0.0) as usize;
    let rate = number("log.cleaner.io.max.bytes.per.second");
    let key_maps = &shard.log_shared.broker_budgets().key_maps;
    let limits = CleanerLimits {
        map_bytes: map_bytes.min(pressure::reduced(key_maps.bytes_max())),
        bytes_per_second: rate.map_or(u64::MAX, |it| it as u64),
    };
    let backoff_ms = number("log.cleaner.backoff.ms").unwrap_or(0.0);
    (backoff_ms as u64, limits)
}

/// Waits for the memory of a pass. `None` if the pass is no longer wanted.
async fn reserve_key_map<I: Io>(
    shard: &Shard<I>,
    need: impl Fn() -> Option<MapNeed>,
) -> Option<KeyMapClaim> {
    let mut claim = shard.log_shared.broker_budgets().key_maps.claim(shard.id.0);
    while may_clean(shard) {
        let need = need()?;
        let limit = settings(shard).1.map_bytes;
        // Logs with many records and few keys would otherwise be cleaned one at a time.
        let wanted = if claim.is_contended() {
            need.likely_bytes
        } else {
            need.bytes_max
        };
        // More records may become dirty before the pass begins.
        let share = limit / shard.peers.count();
        if claim.try_take(wanted.clamp(share, limit), limit) {
            return Some(claim);
        }
        let retry = shard.io.now().after_ms(MAP_POLL_MS);
        shard.io.sleep_until(retry).await;
    }
    None
}
