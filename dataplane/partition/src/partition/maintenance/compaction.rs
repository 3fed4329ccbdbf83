//! Compaction across the replicas of a partition: the leader turns its followers' cleaned offsets into the tombstone floor.
//!
//! A replica that still has a value must still be able to get its tombstone, from whichever replica leads. So the floor is the minimum
//! over all assigned replicas, in sync or not, and a replica that has not reported in this leader epoch holds it where it is.

use std::rc::Rc;

use control_api::ids::{BrokerId, LeaderEpoch};

use crate::io::Io;
use crate::log::{CleanError, CleanerLimits, Log, LogError, Offset, PassStats};
use crate::partition::identity::PartitionIdentity;
use crate::partition::leader::role::LeaderRole;
use crate::partition::leadership::Leadership;
use crate::partition::maintenance::cleaned_offsets::{CleaningProgress, CleaningState};

pub struct Compaction<'a, I: Io> {
    pub(crate) io: &'a I,
    pub(crate) identity: &'a PartitionIdentity,
    pub(crate) log: &'a Log<I>,
    pub(crate) leadership: &'a Rc<Leadership>,
    pub(crate) state: &'a CleaningState,
    pub(crate) leader: LeaderRole<'a, I>,
}

impl<I: Io> Compaction<'_, I> {
    pub fn is_compacted(&self) -> bool {
        self.log.config().compaction.is_some()
    }

    pub fn is_uncleanable(&self) -> bool {
        self.state.is_failing.get() && self.is_compacted()
    }

    pub fn set_uncleanable(&self, is_uncleanable: bool) {
        if self.state.is_failing.replace(is_uncleanable) != is_uncleanable {
            self.leadership.worklists.join_all();
        }
    }

    /// Runs one pass. It must be awaited to its end.
    pub async fn clean(&self, limits: CleanerLimits) -> Result<PassStats, CleanError> {
        // A replica may have been added since the pass was scheduled.
        self.review_tombstone_floor();
        let stats = self.log.cleaner().clean(limits).await?;
        self.review_tombstone_floor();
        self.leadership.tell_streams();
        Ok(stats)
    }

    /// As a leader. `None` if nothing was ever cleaned, which is always so below the feature level of compaction.
    pub fn cleaning_progress(&self) -> Option<CleaningProgress> {
        self.log.cleaner().was_cleaned().then(|| CleaningProgress {
            floor: self.log.cleaner().tombstone_floor(),
            cleaned: self.log.cleaner().cleaned(),
            forgotten_end: self.log.cleaner().forgotten_end(),
        })
    }

    /// As a leader: a follower has durably cleaned up to an offset, or may have lost what it had.
    pub fn note_cleaned(&self, epoch: LeaderEpoch, follower: BrokerId, cleaned: Option<Offset>) {
        if epoch == self.leadership.epoch() {
            self.state.followers.set(epoch, follower, cleaned);
            self.review_tombstone_floor();
        }
    }

    pub fn review_tombstone_floor(&self) {
        if !self.leadership.is_serving()
            || self.log.truncation().is_being_cut()
            || !self.log.cleaner().was_cleaned()
        {
            return;
        }
        let followers = self.leader.followers().into_iter();
        let cleaned =
            followers.map(|follower| self.state.followers.get(self.leadership.epoch(), follower));
        let all_cleaned = cleaned.fold(self.log.cleaner().cleaned(), Offset::min);
        // The followers then keep what this leader holds for the backup, in case one of them leads.
        let floor = self.log.cleaner().removable_end(all_cleaned);
        if floor > self.log.cleaner().tombstone_floor() {
            self.log.cleaner().raise_tombstone_floor(floor);
            self.leadership.tell_streams();
        }
        self.log.cleaner().set_replicas_cleaned(all_cleaned);
    }

    /// As a new leader, whose log is the partition's history whatever it lacks.
    pub(crate) fn lead_cleaning(&self) {
        self.log
            .cleaner()
            .forget_cleaning_from(self.log.high_watermark());
        let (log, end) = (self.log.clone(), self.log.log_end());
        if log.cleaner().copy_depending_on(end).is_some() {
            let partition = self.identity.clone();
            self.io.spawn(async move {
                if let Err(LogError::Io(error)) = log.cleaner().end_copy(end).await {
                    tracing::warn!(%partition, %error, "cannot store the cleaner's state; as a follower, this replica may copy its log again");
                }
            });
        }
    }
}
