//! Compaction across the replicas of a partition: the leader turns its followers' cleaned offsets into the tombstone floor.
//!
//! A replica that still has a value must still be able to get its tombstone, from whichever replica leads. So the floor is the minimum
//! over all assigned replicas, in sync or not, and a replica that has not reported in this leader epoch holds it where it is.

use std::rc::Rc;

use control_api::ids::{BrokerId, LeaderEpoch};

use super::Partition;
use super::cleaned_offsets::CleaningProgress;
use super::truncation_guard::Permission;
use crate::io::Io;
use crate::log::{CleanError, CleanerLimits, CleaningNeed, LogError, Offset, PassStats};

impl<I: Io> Partition<I> {
    pub fn is_compacted(&self) -> bool {
        self.log.config().compaction.is_some()
    }

    pub fn cleaning_need(&self) -> CleaningNeed {
        self.log.cleaning_need()
    }

    pub fn is_uncleanable(&self) -> bool {
        self.cleaning.is_failing.get() && self.is_compacted()
    }

    pub fn set_uncleanable(&self, is_uncleanable: bool) {
        if self.cleaning.is_failing.replace(is_uncleanable) != is_uncleanable {
            self.worklists().join_all();
        }
    }

    /// See [`crate::log::Log::roll_for_cleaning`].
    pub fn roll_for_cleaning(&self) -> bool {
        self.log.roll_for_cleaning()
    }

    pub fn set_cleaning_rate(&self, bytes_per_second: u64) {
        self.log.set_cleaning_rate(bytes_per_second);
    }

    /// Runs one pass. It must be awaited to its end.
    pub async fn clean(&self, limits: CleanerLimits) -> Result<PassStats, CleanError> {
        // A replica may have been added since the pass was scheduled.
        self.review_tombstone_floor();
        let stats = self.log.clean(limits).await?;
        self.review_tombstone_floor();
        self.leadership.tell_streams();
        Ok(stats)
    }

    /// Below this offset each key occurs once in this replica.
    pub fn cleaned(&self) -> Offset {
        self.log.cleaned()
    }

    pub fn tombstone_floor(&self) -> Offset {
        self.log.tombstone_floor()
    }

    /// As a leader. `None` if nothing was ever cleaned, which is always so below the feature level of compaction.
    pub fn cleaning_progress(&self) -> Option<CleaningProgress> {
        self.log.was_cleaned().then(|| CleaningProgress {
            floor: self.log.tombstone_floor(),
            cleaned: self.cleaned(),
        })
    }

    /// As a leader: a follower has durably cleaned up to an offset, or may have lost what it had.
    pub fn note_cleaned(&self, epoch: LeaderEpoch, follower: BrokerId, cleaned: Option<Offset>) {
        if epoch == self.epoch() {
            self.cleaning.followers.set(epoch, follower, cleaned);
            self.review_tombstone_floor();
        }
    }

    pub fn review_tombstone_floor(&self) {
        if !self.leads() || self.is_being_cut() || !self.log.was_cleaned() {
            return;
        }
        let followers = self.followers().into_iter();
        let cleaned = followers.map(|follower| self.cleaning.followers.get(self.epoch(), follower));
        let floor = cleaned.fold(self.cleaned(), Offset::min);
        if floor > self.log.tombstone_floor() {
            self.log.raise_tombstone_floor(floor);
            self.leadership.tell_streams();
        }
        self.log.set_replicas_cleaned(floor);
    }

    /// As a follower. Returns false if the log had to be emptied, so that replication must start again.
    pub async fn follow_cleaning(
        self: &Rc<Self>,
        progress: CleaningProgress,
    ) -> Result<bool, LogError> {
        let CleaningProgress { floor, cleaned } = progress;
        let partition = &self.identity;
        if self.log.may_miss_tombstones(floor) {
            tracing::warn!(
                %partition, log_end = %self.log_end(), %floor,
                "the other replicas may have removed tombstones that this one never got; discarding its log and replicating from scratch"
            );
            return self.begin_at(Offset(0)).await.map(|_| false);
        }
        if let Err(LogError::Io(error)) = self.log.follow_cleaning(floor, cleaned).await {
            tracing::warn!(%partition, %error, "cannot store the tombstone floor; a restart may copy the log again");
        }
        Ok(true)
    }

    /// As a follower that is about to keep its records below `to`: whether it has to copy those again too. Cleaned batches lack values
    /// that later records superseded, and after an unclean election the leader may have the values instead of those records.
    pub fn must_copy_again(&self, to: Offset) -> Permission {
        let kept = to.min(self.log_end());
        let copied_in = self.log.copy_depending_on(kept);
        if self.log_start() >= kept || copied_in.is_none_or(|epoch| epoch >= self.epoch()) {
            return Permission::Denied;
        }
        match self.may_lose_committed() {
            Permission::Pending => Permission::Pending,
            _ if self.guard.unclean_epoch.get() > copied_in => Permission::Granted,
            _ => Permission::Denied,
        }
    }

    /// As a follower whose log was reconciled: what earlier leaders said about offsets beyond it no longer holds.
    pub async fn forget_earlier_leaders(&self) -> Result<(), LogError> {
        self.log.forget_cleaning_from(self.log_end());
        let is_empty = self.log_start() == self.log_end();
        match is_empty && self.log.copy_depending_on(Offset(0)).is_some() {
            true => self.log.end_copy(Offset(0)).await,
            false => Ok(()),
        }
    }

    /// As a follower, before it appends a batch that has lost records.
    pub async fn begin_copy(&self) -> Result<(), LogError> {
        match self.log.is_copying() {
            true => Ok(()),
            false => self.log.begin_copy(self.epoch()).await,
        }
    }

    /// As a follower: whether it was copying cleaned batches, and now has all that they can depend on.
    #[inline]
    pub fn has_finished_copy(&self, leader_high_watermark: Offset) -> bool {
        self.log.is_copying() && self.log_end() >= leader_high_watermark
    }

    /// See [`crate::log::Log::expect_history_until`].
    pub(crate) fn expect_history_until(&self, leader_high_watermark: Offset) {
        self.log.expect_history_until(leader_high_watermark);
    }

    /// See [`crate::log::Log::end_compacted_transactions`].
    #[inline]
    pub(crate) fn end_compacted_transactions(&self, leader_high_watermark: Offset) {
        let transactions = self.log.end_compacted_transactions(leader_high_watermark);
        if transactions > 0 {
            tracing::info!(partition = %self.identity, transactions, "ended transactions whose commit markers were compacted during the copy");
        }
    }

    pub async fn end_copy(&self, leader_high_watermark: Offset) -> Result<(), LogError> {
        self.log.end_copy(leader_high_watermark).await
    }

    /// As a new leader, whose log is the partition's history whatever it lacks.
    pub(super) fn lead_cleaning(&self) {
        self.log.forget_cleaning_from(self.high_watermark());
        let (log, end) = (self.log.clone(), self.log_end());
        if log.copy_depending_on(end).is_some() {
            let partition = self.identity.clone();
            self.io.spawn(async move {
                if let Err(LogError::Io(error)) = log.end_copy(end).await {
                    tracing::warn!(%partition, %error, "cannot store the cleaner's state; as a follower, this replica may copy its log again");
                }
            });
        }
    }

    /// See [`crate::log::Log::take_repair_request`].
    pub fn take_repair_request(&self) -> Option<Offset> {
        self.log.take_repair_request()
    }
}
