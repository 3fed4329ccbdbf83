//! What a follower does to its log at its leader's request.

use std::rc::Rc;

use control_api::ids::LeaderEpoch;
use wire::Batch;

use crate::io::Io;
use crate::log::{Acknowledgement, AppendError, Appended, Level, Log, LogError, Offset};
use crate::partition::follower::completeness::Completeness;
use crate::partition::follower::truncation_guard::TruncationGuard;
use crate::partition::identity::PartitionIdentity;
use crate::partition::leader::marker_flush::flush_markers;
use crate::partition::leader::verification::Verification;
use crate::partition::leadership::Leadership;
use crate::partition::maintenance::cleaned_offsets::CleaningProgress;
use crate::partition::maintenance::deletion::Deletion;
use crate::task::lasting::lasting;

pub struct FollowerRole<'a, I: Io> {
    pub(crate) io: &'a I,
    pub(crate) identity: &'a PartitionIdentity,
    pub(crate) log: &'a Log<I>,
    pub(crate) leadership: &'a Rc<Leadership>,
    pub(crate) deletion: Deletion<'a, I>,
    pub(crate) completeness: Completeness<'a, I>,
    pub(crate) verification: Verification<'a, I>,
    pub(crate) truncation_guard: TruncationGuard<'a, I>,
}

impl<I: Io> FollowerRole<'_, I> {
    /// Appends a batch of the leader's log as it is.
    pub fn append_as_follower(
        &self,
        batch: &Batch<'_>,
        acknowledgement: Acknowledgement,
    ) -> Result<Appended, AppendError> {
        if self.leadership.leads() {
            return Err(AppendError::Closed);
        }
        let appended = self
            .log
            .appender()
            .append_as_follower(batch, acknowledgement);
        self.leadership.add_load(batch.bytes.len());
        if batch.header.attributes.is_control() {
            flush_markers(self.io, self.log, self.leadership);
        }
        appended
    }

    /// Invalidates the replication slots that have this replica open, and returns the next one's
    /// number. A late truncation through an older slot would remove acknowledged records.
    pub fn fence_slots(&self) -> u32 {
        let current = &self.leadership.current_slot;
        current.update(|it| it.wrapping_add(1));
        self.leadership.tell_streams();
        current.get()
    }

    #[inline]
    pub fn is_current_slot(&self, number: u32) -> bool {
        self.leadership.current_slot.get() == number
    }

    /// Whether the log has a batch of its leader's already: in one leader epoch there is one at an offset.
    pub fn has(&self, batch: &Batch<'_>) -> bool {
        let header = &batch.header;
        let epoch = || self.log.epoch_at(Offset(header.base_offset));
        header.last_offset() < self.log.log_end().0
            && epoch() == Some(LeaderEpoch(header.partition_leader_epoch))
    }

    /// The leader says how far consumers see.
    pub fn hear_high_watermark(&self, high_watermark: Offset) {
        if !self.leadership.leads() {
            self.leadership.hear(high_watermark);
            self.log.tell_owner();
        }
    }

    /// Has the streams look at this partition, and so ask again for what needs repair.
    pub fn request_repair(&self) {
        (self.leadership.needs_repair).set(!self.log.corruption().corrupt_ranges().is_empty());
        self.leadership.tell_streams();
    }

    /// Removes what ends behind `to`, which the leader's log does not have; returns where the log ends then.
    pub async fn truncate(&self, to: Offset) -> Result<Offset, LogError> {
        self.cut(async move |log| log.truncation().truncate(to).await)
            .await
    }

    /// Removes everything and begins at `at`, since the leader has nothing of what is missing before it.
    pub async fn begin_at(&self, at: Offset) -> Result<Offset, LogError> {
        self.cut(async move |log| log.truncation().begin_at(at).await)
            .await
    }

    /// As [`Self::begin_at`], with the leader's producer state at that offset.
    pub async fn begin_with_producers(
        &self,
        at: Offset,
        snapshot: Vec<u8>,
    ) -> Result<Offset, LogError> {
        self.cut(async move |log| log.truncation().begin_with_producers(at, &snapshot).await)
            .await
    }

    /// One cut follows the other, and each goes on to its end although nobody may wait for it any more. None starts on a leader's log, or
    /// in a later leader epoch, for which the log may have been reported.
    async fn cut(
        &self,
        change: impl AsyncFnOnce(&Log<I>) -> Result<Offset, LogError> + 'static,
    ) -> Result<Offset, LogError> {
        let (log, leadership) = (self.log.clone(), Rc::clone(self.leadership));
        let epoch = leadership.epoch();
        let cutting = async move {
            log.truncation().cut_has_ended().await;
            if leadership.leads() || leadership.epoch() != epoch {
                return Ok(log.log_end());
            }
            let end = change(&log).await;
            // It may have been elected meanwhile. Its epoch then begins at the new log end, and the reloaded epochs lack it.
            if leadership.leads() {
                log.begin_epoch(leadership.epoch());
                leadership.epoch_begins_at(log.log_end());
            }
            end
        };
        lasting(self.io, cutting).await
    }

    /// Deletes what the leader has deleted, as far as this log goes; returns the new log start.
    pub async fn follow_deletion(&self, before: Offset) -> Result<Offset, LogError> {
        let before = before.min(self.log.log_end());
        // The leader's log start is committed, but a follower's high watermark does not pass what it has stored.
        if !self.log.has_reached(before, Level::Kept) {
            self.log.flush().await?;
        }
        self.hear_high_watermark(before);
        self.deletion.delete_before(before).await
    }

    /// Empties a log that has lost its first records, so that the leader sends them again. Returns whether it did.
    pub async fn discard_if_prefix_is_lost(&self) -> Result<bool, LogError> {
        if !self.completeness.lacks_prefix() {
            return Ok(false);
        }
        self.begin_at(Offset(0)).await?;
        self.log.clear_loss().await.map(|()| true)
    }

    /// Returns false if the log had to be emptied, so that replication must start again.
    pub async fn follow_cleaning(&self, progress: CleaningProgress) -> Result<bool, LogError> {
        let CleaningProgress {
            floor,
            cleaned,
            forgotten_end,
        } = progress;
        let partition = self.identity;
        if self.log.cleaner().may_miss_tombstones(floor) {
            tracing::warn!(
                %partition, log_end = %self.log.log_end(), %floor,
                "the other replicas may have removed tombstones that this one never got; discarding its log and replicating from scratch"
            );
            return self.begin_at(Offset(0)).await.map(|_| false);
        }
        if let Err(LogError::Io(error)) = self.log.cleaner().follow_cleaning(floor, cleaned).await {
            tracing::warn!(%partition, %error, "cannot store the tombstone floor; a restart may copy the log again");
        }
        if let Err(LogError::Io(error)) =
            self.log.cleaner().follow_forgotten_end(forgotten_end).await
        {
            tracing::warn!(%partition, %error, "cannot store how far the leader may have removed tombstones");
        }
        Ok(true)
    }

    /// For a follower whose log was reconciled: what earlier leaders said about offsets beyond it no longer holds.
    pub async fn forget_earlier_leaders(&self) -> Result<(), LogError> {
        self.log.cleaner().forget_cleaning_from(self.log.log_end());
        let is_empty = self.log.log_start() == self.log.log_end();
        match is_empty && self.log.cleaner().copy_depending_on(Offset(0)).is_some() {
            true => self.log.cleaner().end_copy(Offset(0)).await,
            false => Ok(()),
        }
    }

    /// Before it appends a batch that has lost records.
    pub async fn begin_copy(&self) -> Result<(), LogError> {
        match self.log.cleaner().is_copying() {
            true => Ok(()),
            false => self.log.cleaner().begin_copy(self.leadership.epoch()).await,
        }
    }

    /// Whether it was copying cleaned batches, and now has all that they can depend on.
    #[inline]
    pub fn has_finished_copy(&self, leader_high_watermark: Offset) -> bool {
        self.log.cleaner().is_copying() && self.log.log_end() >= leader_high_watermark
    }

    /// See [`crate::log::ProducerTable::end_compacted_transactions`].
    #[inline]
    pub fn end_compacted_transactions(&self, leader_high_watermark: Offset) {
        let transactions = self
            .log
            .producer_table()
            .end_compacted_transactions(leader_high_watermark);
        if transactions > 0 {
            tracing::info!(partition = %self.identity, transactions, "ended transactions whose commit markers were compacted during the copy");
        }
    }

    /// This replica's log is a prefix of its leader's.
    pub fn agreed_with_leader(&self) {
        self.truncation_guard.note_agreement();
        self.verification.note_agreement();
    }
}
