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
        self.cleaning.is_failing.set(is_uncleanable);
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
    }

    /// As a follower. Returns false if the log had to be emptied, so that replication must start again.
    pub async fn follow_cleaning(
        self: &Rc<Self>,
        progress: CleaningProgress,
    ) -> Result<bool, LogError> {
        let CleaningProgress { floor, cleaned } = progress;
        let partition = &self.identity;
        self.cleaning.leader.set(Some((self.epoch(), cleaned)));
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

    /// As a follower that is about to keep its records below `to`: whether it has to copy those again too. A compacted log lacks values
    /// that later records superseded, and after an unclean election the leader may have the values instead of those records.
    pub fn must_copy_again(&self, to: Offset) -> Permission {
        if self.holds_committed_from(to) && (self.is_compacted() || self.log.was_cleaned()) {
            return Permission::Granted;
        }
        let kept = to.min(self.log_end());
        let was_catching_up = |(epoch, cleaned)| epoch < self.epoch() && kept < cleaned;
        match self.log_start() < kept && self.cleaning.leader.get().is_some_and(was_catching_up) {
            true => self.may_lose_committed(),
            false => Permission::Denied,
        }
    }

    /// As a follower that has been reconciled: what earlier leaders said about offsets beyond this log no longer holds.
    pub(super) fn forget_earlier_leaders(&self) {
        self.log.forget_cleaning_from(self.log_end());
        if self.log_start() == self.log_end() {
            self.cleaning.leader.take();
        }
    }

    /// See [`crate::log::Log::take_repair_request`].
    pub fn take_repair_request(&self) -> Option<Offset> {
        self.log.take_repair_request()
    }
}
