//! What a log offers to the shard's cleaner and to replication.

use crate::io::Io;
use crate::log::cleaner::job::{Job, Purpose};
use crate::log::cleaner::pass;
use crate::log::cleaner::plan::{Plan, is_past_max_lag};
use crate::log::cleaner::types::{CleanError, CleanerLimits, CleaningNeed, PassStats};
use crate::log::handle::Log;
use crate::log::types::{LogError, Offset};

/// A segment stays active this long, or for `max.compaction.lag.ms` if that is less. Back-dated records are overdue on arrival, and each
/// would otherwise start a pass over the whole log.
const ACTIVE_MS_MIN: u64 = 300_000;

impl<I: Io> Log<I> {
    pub fn cleaning_need(&self) -> CleaningNeed {
        let config = self.config().compaction;
        config.map_or_else(CleaningNeed::default, |it| Plan::of(self, it).need)
    }

    /// Runs one pass, due or not. It must be awaited to its end; closing or truncating the log cancels it.
    pub async fn clean(&self, limits: CleanerLimits) -> Result<PassStats, CleanError> {
        let config = self.config().compaction.ok_or(CleanError::Cancelled)?;
        let job = Job::begin(self, Purpose::Compaction, limits.bytes_per_second)?;
        let result = async {
            // The pass drops what lies below the log start, so a crash must not bring an earlier one back.
            while self.0.checkpointer.stored_start().max(Offset(0)) < self.log_start() {
                job.check()?;
                self.store_checkpoint(false).await?;
            }
            pass::run(&job, &Plan::of(self, config), limits.map_bytes).await
        };
        let result = result.await;
        let stats = job.finish().await;
        result.map(|()| stats)
    }

    /// Changes the throttle of the pass that is running.
    pub fn set_cleaning_rate(&self, bytes_per_second: u64) {
        self.0.cleaner.bytes_per_second.set(bytes_per_second);
    }

    /// Rolls the active segment if it is past `max.compaction.lag.ms`, or has records that were cleaned before. Returns whether it did.
    pub fn roll_for_cleaning(&self) -> bool {
        let (state, active) = (&*self.0.state, self.0.state.segments.active());
        let (Some(config), Ok(())) = (self.config().compaction, state.may_append()) else {
            return false;
        };
        let leader_cleaned = self.0.cleaner.leader_cleaned.get();
        let start = active.segment.base.max(self.log_start());
        let is_behind = start < self.0.cleaner.planned_end()
            || start < leader_cleaned && leader_cleaned <= self.high_watermark();
        let now_ms = state.io.wall_clock_ms();
        let is_overdue = is_past_max_lag(&active.segment, config, now_ms)
            && active.segment.active_ms(now_ms) >= config.max_lag_ms.min(ACTIVE_MS_MIN);
        let rolls = active.bytes() > 0 && (is_behind || is_overdue);
        if rolls {
            self.0.writer.roll_and_seal();
        }
        rolls
    }

    /// Below this offset each key occurs once.
    pub fn cleaned(&self) -> Offset {
        self.0.cleaner.state.borrow().cleaned.max(self.log_start())
    }

    /// Whether this replica or, as far as it knows, any other has ever been cleaned.
    pub fn was_cleaned(&self) -> bool {
        let cleaner = &self.0.cleaner;
        let ends = [cleaner.planned_end(), cleaner.leader_cleaned.get()];
        ends.into_iter().any(|end| end > Offset(0)) || self.tombstone_floor() > Offset(0)
    }

    /// Every assigned replica has cleaned up to here. Only tombstones below it are removed.
    pub fn tombstone_floor(&self) -> Offset {
        self.0.cleaner.state.borrow().floor
    }

    pub fn raise_tombstone_floor(&self, floor: Offset) {
        let mut state = self.0.cleaner.state.borrow_mut();
        state.floor = state.floor.max(floor);
    }

    /// As a leader: the lowest cleaned offset among the assigned replicas.
    pub fn set_replicas_cleaned(&self, cleaned: Offset) {
        self.0.cleaner.replicas_cleaned.set(Some(cleaned));
    }

    /// For when another replica leads. After an unclean election, the offsets from `kept` on may be assigned again.
    pub fn forget_cleaning_from(&self, kept: Offset) {
        let mut state = self.0.cleaner.state.borrow_mut();
        state.floor = state.floor.min(kept);
        self.0.cleaner.leader_cleaned.take();
        self.0.cleaner.replicas_cleaned.take();
    }

    /// Whether the log may hold values whose tombstones it will never get, because a leader with this floor did not count this replica.
    pub fn may_miss_tombstones(&self, floor: Offset) -> bool {
        let accepted = self.0.cleaner.state.borrow().accepted_floor;
        self.log_start() < self.log_end() && accepted.max(self.log_end()) < floor
    }

    /// As a follower: takes the leader's floor and cleaned offset. After an error both still apply until the log is reopened.
    pub async fn follow_cleaning(&self, floor: Offset, cleaned: Offset) -> Result<(), LogError> {
        self.0.cleaner.leader_cleaned.set(cleaned);
        self.raise_tombstone_floor(floor);
        let accepted = self.0.cleaner.state.borrow().accepted_floor;
        if self.log_start() < self.log_end() || floor <= accepted {
            return Ok(());
        }
        // A new replica stores the floor at which it began to copy, so that a restart does not make it look stale.
        self.0.cleaner.state.borrow_mut().accepted_floor = floor;
        self.store_cleaner_state(|_| ()).await
    }
}
