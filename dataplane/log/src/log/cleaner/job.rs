//! A job has a log's closed segments to itself, for one pass or one rebuild.

use std::cell::{Cell, RefCell};
use std::path::PathBuf;

use crate::io::{Instant, Io};
use crate::log::cleaner::types::{CleanError, PassStats};
use crate::log::handle::Log;
use crate::log::segments::segment::remove_segment_file;
use crate::log::state::{Lifecycle, LogState};
use crate::task::token_bucket::transfer_nanos;

/// A throttled job checks this often whether it was cancelled or its rate has changed.
const THROTTLE_SLICES_PER_SECOND: u64 = 10;
/// The job's rate while producers keep the disk busy.
const BUSY_BYTES_PER_SECOND: u64 = 64 * 1024 * 1024;

/// Producers count as active for this long after an append.
const PRODUCERS_ACTIVE_MS: u64 = 250;
/// Beside them, the job rests this many times as long as each disk operation took, up to a limit.
const REST_FACTOR: u64 = 2;
const REST_MS_MAX: u64 = 100;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Compaction,
    Repair,
    /// Compaction of a loaded log, whatever its config.
    Restore,
}

pub(super) struct Job<I: Io> {
    pub(super) log: Log<I>,
    purpose: Purpose,
    /// Whether it slows down while producers keep the disk busy.
    pub(super) yields: Cell<bool>,
    /// The shard's count of appended bytes at the last look, and until when producers count as active.
    appended_bytes: Cell<u64>,
    active_until: Cell<Instant>,
    pub(super) stats: Cell<PassStats>,
    /// The output that was not swapped in yet, and its length.
    pub(super) temporary: RefCell<Option<(PathBuf, u64)>>,
    /// Inputs that have lost their names but still have their blocks, and their lengths.
    pub(super) replaced: RefCell<Vec<(I::File, u64)>>,
}

impl<I: Io> Job<I> {
    pub(super) fn begin(
        log: &Log<I>,
        purpose: Purpose,
        bytes_per_second: u64,
    ) -> Result<Job<I>, CleanError> {
        if log.0.cleaner.is_running.replace(true) {
            return Err(CleanError::Cancelled);
        }
        log.0.cleaner.bytes_per_second.set(bytes_per_second);
        let job = Job {
            log: log.clone(),
            purpose,
            yields: Cell::new(true),
            appended_bytes: Cell::new(log.0.state.shared.appended_bytes()),
            active_until: Cell::default(),
            stats: Cell::default(),
            temporary: RefCell::default(),
            replaced: RefCell::default(),
        };
        job.check().map(|()| job)
    }

    pub(super) fn state(&self) -> &LogState<I> {
        &self.log.0.state
    }

    pub(super) fn check(&self) -> Result<(), CleanError> {
        // A pass needs a checkpoint beyond its input, and none passes a range that recovery skipped.
        let is_compacted =
            self.purpose == Purpose::Restore || self.log.config().compaction.is_some();
        let may_compact = is_compacted && !self.log.0.checkpointer.is_held();
        let is_wanted = self.purpose == Purpose::Repair || may_compact;
        let is_open = self.state().lifecycle.get() == Lifecycle::Open && !self.log.is_poisoned();
        match is_wanted && is_open {
            true => Ok(()),
            false => Err(CleanError::Cancelled),
        }
    }

    pub(super) fn count(&self, update: impl FnOnce(&mut PassStats)) {
        let mut stats = self.stats.get();
        update(&mut stats);
        self.stats.set(stats);
    }

    /// Whether the shard's logs were appended to just now.
    pub(super) fn has_producers(&self) -> bool {
        let (now, appended) = (self.state().io.now(), self.state().shared.appended_bytes());
        if self.appended_bytes.replace(appended) != appended {
            self.active_until.set(now.after_ms(PRODUCERS_ACTIVE_MS));
        }
        now < self.active_until.get()
    }

    /// Whether the job should have one disk operation in flight at most, and [`Self::rest`] after each.
    pub(super) fn shares_disk(&self) -> bool {
        self.has_producers() && (self.yields.get() || !self.log.is_disk_busy())
    }

    /// Leaves the disk to producers after an operation that began at `began`.
    pub(super) async fn rest(&self, began: Instant) {
        if self.shares_disk() {
            let (io, now) = (&self.state().io, self.state().io.now());
            let end = now.after_nanos(REST_FACTOR * now.nanos_since(began));
            io.sleep_until(end.min(now.after_ms(REST_MS_MAX))).await;
        }
    }

    /// Waits as long as reading or writing `bytes` may take.
    pub(super) async fn throttle(&self, mut bytes: u64) -> Result<(), CleanError> {
        let io = &self.state().io;
        while bytes > 0 {
            self.check()?;
            let limit = self.log.0.cleaner.bytes_per_second.get().max(1);
            let rate = match limit {
                rate if self.yields.get() && self.log.is_disk_busy() => {
                    rate.min(BUSY_BYTES_PER_SECOND)
                }
                u64::MAX => return Ok(()),
                rate => rate,
            };
            let slice = bytes.min(rate.div_ceil(THROTTLE_SLICES_PER_SECOND));
            let end = io.now().after_nanos(transfer_nanos(slice, rate));
            if limit != u64::MAX {
                self.wait_for_other_shards(limit, slice).await?;
            }
            io.sleep_until(end).await;
            bytes -= slice;
        }
        self.check()
    }

    /// The limit applies to the passes of all shards together.
    async fn wait_for_other_shards(&self, limit: u64, bytes: u64) -> Result<(), CleanError> {
        let io = &self.state().io;
        let rate = &self.state().shared.broker_budgets().cleaner_rate;
        rate.set(io.now(), limit);
        let ticket = rate.charge(io.now(), bytes as usize);
        while let Some(start) = ticket.and_then(|it| rate.later_start(it, io.now())) {
            let review = io.now().after_ms(1_000 / THROTTLE_SLICES_PER_SECOND);
            io.sleep_until(start.min(review)).await;
            self.check()?;
        }
        Ok(())
    }

    /// Frees the replaced segments, and removes what a failed job has written.
    pub(super) async fn finish(self) -> PassStats {
        self.free_replaced().await;
        if let Some((path, bytes)) = self.temporary.take()
            && let Err(error) = remove_segment_file(&self.state().io, &path, bytes).await
        {
            tracing::warn!(file = %path.display(), %error, "cannot remove the cleaner's temporary file; the next start removes it");
        }
        self.stats.get()
    }
}

impl<I: Io> Drop for Job<I> {
    fn drop(&mut self) {
        self.log.0.cleaner.is_running.set(false);
        self.state().changed.notify();
    }
}
