//! What a log offers to the shard's cleaner and to replication.

use crate::io::{Instant, Io};
use crate::log::cleaner::job::{Job, Purpose};
use crate::log::cleaner::key_map::KeyMap;
use crate::log::cleaner::pass;
use crate::log::cleaner::plan::{Plan, is_past_max_lag};
use crate::log::cleaner::status::{CleanerStatus, FuturePass, TombstoneHold};
use crate::log::cleaner::types::{CleanError, CleanerLimits, CleaningNeed, MapNeed, PassStats};
use crate::log::format::cleaner_state::CleanerState;
use crate::log::handle::Log;
use crate::log::state::LogState;
use crate::log::types::{LogError, Offset};

/// A segment stays active this long, or for `max.compaction.lag.ms` if that is less. Back-dated records are overdue on arrival, and each
/// would otherwise start a pass over the whole log.
const ACTIVE_MS_MIN: u64 = 300_000;

/// Compacts the log, and tracks how far its replicas are compacted.
pub struct Cleaner<'a, I: Io> {
    log: &'a Log<I>,
    state: &'a LogState<I>,
    pub(super) status: &'a CleanerStatus,
}

impl<I: Io> Log<I> {
    #[inline]
    pub fn cleaner(&self) -> Cleaner<'_, I> {
        Cleaner {
            log: self,
            state: &self.0.state,
            status: &self.0.cleaner,
        }
    }
}

impl<'a, I: Io> Cleaner<'a, I> {
    /// Keeps the tombstones from `from` on, as far as the log still has them, for a reader that
    /// must not see a value and then miss its tombstone. It replaces an earlier hold.
    pub fn hold_tombstones(&self, from: Offset, until: Instant) {
        let from = from.max(self.removed_tombstones_end());
        self.status.hold.set(Some(TombstoneHold { from, until }));
    }

    /// Keeps what a hold keeps, or else all tombstones that are left, until this time at least.
    pub fn extend_hold(&self, until: Instant) {
        match self.status.current_hold(self.state.io.now()) {
            Some(hold) => self.hold_tombstones(hold.from, hold.until.max(until)),
            None => self.hold_tombstones(Offset(0), until),
        }
    }

    /// Lowers `end` to where a hold begins.
    pub fn removable_end(&self, end: Offset) -> Offset {
        self.status.removable_end(end, self.state.io.now())
    }

    /// While a server is silent, one wrong clock can be the cluster's later bound. A pass that was
    /// stamped with it would keep its tombstones, and those of all later passes, until that time.
    /// The present clock may be the wrong one, so the monotonic clock measures their retention.
    pub fn correct_pass_times(&self) {
        let Some(config) = self.log.config().compaction else {
            return;
        };
        let now = self.state.io.now();
        let now_ms = self.state.io.clock().latest_ms;
        let mut state = self.status.state.borrow_mut();
        if let Some(FuturePass { pass, seen }) = self.status.future_pass.get() {
            let age_ms = now.nanos_since(seen) / 1_000_000;
            if age_ms < config.delete_retention_ms {
                return;
            }
            state.backdate(pass, now_ms.saturating_sub_unsigned(age_ms));
        }
        let future = state
            .pass_after(now_ms)
            .map(|pass| FuturePass { pass, seen: now });
        self.status.future_pass.set(future);
    }

    pub fn cleaning_need(&self) -> CleaningNeed {
        let config = self.log.config().compaction;
        config.map_or_else(CleaningNeed::default, |it| Plan::of(self.log, it).need)
    }

    pub fn map_need(&self) -> MapNeed {
        let Some(config) = self.log.config().compaction else {
            return MapNeed::default();
        };
        self.map_need_until(Plan::of(self.log, config).dirty.end)
    }

    pub fn map_need_until(&self, end: Offset) -> MapNeed {
        let records = (end.0 - self.cleaned().0).max(0) as u64;
        // Twice the last pass's keys, and more if there are more records.
        let likely_keys = self.status.last_mapping.get().map_or(records, |last| {
            (2 * last.keys).saturating_mul(records.div_ceil(last.records.max(1)))
        });
        MapNeed {
            bytes_max: KeyMap::bytes_for(records),
            likely_bytes: KeyMap::bytes_for(likely_keys.min(records)),
        }
    }

    /// Runs one pass, due or not. It must be awaited to its end; closing or truncating the log cancels it.
    pub async fn clean(self, limits: CleanerLimits) -> Result<PassStats, CleanError> {
        let config = self.log.config().compaction.ok_or(CleanError::Cancelled)?;
        let job = Job::begin(self.log, Purpose::Compaction, limits.bytes_per_second)?;
        self.run(job, limits, || Plan::of(self.log, config)).await
    }

    /// Runs one pass over the committed records below `end`, whatever the log's config, and keeps
    /// all tombstones. A log that was loaded from a backup thereby loses what its source had lost.
    pub async fn clean_until(self, end: Offset, limits: CleanerLimits) -> Result<(), CleanError> {
        let state = self.state;
        state.until(|| !self.status.is_running.get()).await;
        let job = Job::begin(self.log, Purpose::Restore, limits.bytes_per_second)?;
        if state.segments.active().segment.base < end {
            self.log.0.writer.roll_and_seal();
        }
        let is_sealed = || {
            let segments = &state.segments;
            segments.with_live(|live| live.iter().all(|it| it.base >= end || it.sealed.get()))
        };
        state.until(|| is_sealed() || job.check().is_err()).await;
        let plan = || Plan::until(self.log, end);
        self.run(job, limits, plan).await.map(drop)
    }

    async fn run(
        &self,
        job: Job<I>,
        limits: CleanerLimits,
        plan: impl FnOnce() -> Plan,
    ) -> Result<PassStats, CleanError> {
        let result = async {
            job.check()?;
            // The pass drops what lies below the log start, so a crash must not bring an earlier one back.
            while self.log.0.checkpointer.stored_start().max(Offset(0)) < self.log.log_start() {
                job.check()?;
                self.log.checkpoints().store_checkpoint(false).await?;
            }
            pass::run(&job, &plan(), limits.map_bytes).await
        };
        let result = result.await;
        let stats = job.finish().await;
        result.map(|()| stats)
    }

    /// Changes the throttle of the pass that is running.
    pub fn set_cleaning_rate(&self, bytes_per_second: u64) {
        self.status.bytes_per_second.set(bytes_per_second);
    }

    /// Rolls the active segment if it is past `max.compaction.lag.ms`, or has records that were cleaned before. Returns whether it did.
    pub fn roll_for_cleaning(&self) -> bool {
        let (state, active) = (self.state, self.state.segments.active());
        let (Some(config), Ok(())) = (self.log.config().compaction, state.may_append()) else {
            return false;
        };
        let leader_cleaned = self.status.leader_cleaned.get();
        let start = active.segment.base.max(self.log.log_start());
        let is_behind = start < self.status.planned_end()
            || start < leader_cleaned && leader_cleaned <= self.log.high_watermark();
        let now_ms = state.io.wall_clock_ms();
        let is_overdue = is_past_max_lag(&active.segment, config, now_ms)
            && active.segment.active_ms(now_ms) >= config.max_lag_ms.min(ACTIVE_MS_MIN);
        let rolls = active.bytes() > 0 && (is_behind || is_overdue);
        if rolls {
            self.log.0.writer.roll_and_seal();
        }
        rolls
    }

    /// Below this offset each key occurs once.
    pub fn cleaned(&self) -> Offset {
        self.status.state.borrow().cleaned.max(self.log.log_start())
    }

    /// As [`Self::cleaned`], with the pass that is running and those of earlier leaders. `None` if
    /// the log is not compacted, and none of its records has been.
    pub fn compacted_end(&self) -> Option<Offset> {
        let planned_end = self.status.planned_end();
        let is_compacted =
            self.log.config().compaction.is_some() || planned_end > self.log.log_start();
        is_compacted.then(|| self.cleaned().max(planned_end).max(self.tombstone_floor()))
    }

    /// Records below this offset may have been removed in favour of other records below it.
    ///
    /// A reader of the log up to `end` has the markers before that. Removals that depend only on
    /// those are in favour of records that it sees committed, so they do not count.
    pub fn superseding_end(&self, end: Offset) -> Offset {
        let state = self.status.state.borrow();
        if end < state.copied_end && state.copied_end <= self.log.log_end() {
            state.planned_end.max(state.copied_end)
        } else {
            state.planned_end
        }
    }

    /// Batches below this offset may have been cleaned before this replica copied them.
    pub fn copied_end(&self) -> Offset {
        self.status
            .state
            .borrow()
            .copied_end
            .min(self.log.log_end())
    }

    /// Tombstones and commit markers below this offset may have been removed.
    pub fn removed_tombstones_end(&self) -> Offset {
        let state = self.status.state.borrow();
        let retention_ms = self
            .log
            .config()
            .compaction
            .map(|it| it.delete_retention_ms);
        let now_ms = self.state.io.clock().latest_ms;
        let expired_end = state.expired_end(now_ms, retention_ms.unwrap_or(0));
        // The clock may have gone back since a pass removed some.
        let end = expired_end.max(state.oldest_pass_end());
        let end = self.removable_end(end.min(self.status.highest_floor()));
        end.max(self.status.removed_before_reload.get())
    }

    /// Takes [`Self::removed_tombstones_end`] from before a rescan or a move between shards. The
    /// leader epoch stays the same, and the stored state may be found lost.
    pub fn resume_after_reload(&self, removed_end: Offset) {
        self.status.removed_before_reload.set(removed_end);
    }

    /// Tombstones below this offset may have been removed before this replica copied their
    /// batches, or before it lost its stored state.
    pub fn missed_tombstones_end(&self) -> Offset {
        let state = self.status.state.borrow();
        let mut floor = self.status.highest_floor();
        // A replica that has yet to clean its copy may have stored a floor that an election lowered.
        if state.cleaned < state.accepted_floor {
            floor = floor.max(state.accepted_floor);
        }
        floor.min(self.copied_end()).max(self.forgotten_end())
    }

    /// Tombstones below this offset may have been removed by a replica that then lost its state.
    pub fn forgotten_end(&self) -> Offset {
        (self.status.state.borrow().forgotten_end).min(self.log.log_end())
    }

    /// As a follower. After an error it still applies, and is stored before a cleaned batch is.
    pub async fn follow_forgotten_end(self, end: Offset) -> Result<(), LogError> {
        if end <= self.status.state.borrow().forgotten_end {
            return Ok(());
        }
        self.status.state.borrow_mut().forgotten_end = end;
        self.store_cleaner_state(|_| ()).await
    }

    /// Whether this replica or, as far as it knows, any other has ever been cleaned.
    pub fn was_cleaned(&self) -> bool {
        let cleaner = self.status;
        let ends = [
            cleaner.planned_end(),
            cleaner.leader_cleaned.get(),
            self.forgotten_end(),
        ];
        ends.into_iter().any(|end| end > Offset(0)) || self.tombstone_floor() > Offset(0)
    }

    /// Every assigned replica has cleaned up to here. Only tombstones below it are removed.
    pub fn tombstone_floor(&self) -> Offset {
        self.status.state.borrow().floor
    }

    pub fn raise_tombstone_floor(&self, floor: Offset) {
        let mut state = self.status.state.borrow_mut();
        state.floor = state.floor.max(floor);
    }

    /// As a leader: the lowest cleaned offset among the assigned replicas.
    pub fn set_replicas_cleaned(&self, cleaned: Offset) {
        self.status.replicas_cleaned.set(Some(cleaned));
    }

    /// For when another replica leads. After an unclean election, the offsets from `kept` on may be assigned again.
    pub fn forget_cleaning_from(&self, kept: Offset) {
        let earlier_floor = self.status.highest_floor().min(self.log.log_end());
        self.status.earlier_floor.set(earlier_floor);
        let mut state = self.status.state.borrow_mut();
        state.floor = state.floor.min(kept);
        state.forgotten_end = state.forgotten_end.min(self.log.log_end());
        self.status.removed_before_reload.take();
        self.status.leader_cleaned.take();
        self.status.replicas_cleaned.take();
    }

    /// Whether the log may hold values whose tombstones it will never get, because a leader with this floor did not count this replica.
    pub fn may_miss_tombstones(&self, floor: Offset) -> bool {
        let accepted = self.status.state.borrow().accepted_floor;
        self.log.log_start() < self.log.log_end() && accepted.max(self.log.log_end()) < floor
    }

    /// As a follower: takes the leader's floor and cleaned offset. After an error both still apply until the log is reopened.
    pub async fn follow_cleaning(self, floor: Offset, cleaned: Offset) -> Result<(), LogError> {
        self.status.leader_cleaned.set(cleaned);
        self.raise_tombstone_floor(floor);
        let accepted = self.status.state.borrow().accepted_floor;
        if self.log.log_start() < self.log.log_end() || floor <= accepted {
            return Ok(());
        }
        // A new replica stores the floor at which it began to copy, so that a restart does not make it look stale.
        self.status.state.borrow_mut().accepted_floor = floor;
        self.store_cleaner_state(|_| ()).await
    }

    /// A job ends soon after the log was closed or a truncation began.
    pub(crate) async fn cleaner_has_stopped(&self) {
        let is_running = &self.status.is_running;
        if is_running.get() {
            self.state.changed.notify();
            self.state.until(|| !is_running.get()).await;
        }
    }

    /// Changes the cleaner's state on disk, and then in memory.
    pub(super) async fn store_cleaner_state(
        self,
        change: impl Fn(&mut CleanerState),
    ) -> Result<(), LogError> {
        let (state, current) = (self.state, &self.status.state);
        let _guard = state.file_lock.lock().await;
        if state.is_closed() {
            return Err(LogError::Closed);
        }
        let mut changed = current.borrow().clone();
        change(&mut changed);
        // A restart must not forget what an earlier floor has removed. The next election or
        // reconciliation lowers the floor again.
        changed.floor = changed.floor.max(self.status.earlier_floor.get());
        let stored = changed.store(&state.io, &state.directory).await;
        current.borrow_mut().marked_end = changed.marked_end;
        stored?;
        change(&mut current.borrow_mut());
        Ok(())
    }
}
