//! One partition on a follower's stream: appends the leader's batches to its log, and tracks what the leader has been told.

use std::cell::Cell;
use std::rc::Rc;

use wire::{Batch, BatchError, Records};

use super::fencing::{Following, Standing};
use super::invariants;
use super::protocol::Refusal;
use super::repair::Repair;
use crate::io::Io;
use crate::log::{Acknowledgement, AppendError, LogError, Offset};
use crate::partition::Partition;
use crate::partition::copier::{Attempt, Copier};
use crate::partition::leader::stream_updates::Subscription;
use crate::partition::leader::watermark::Stored;
use crate::partition::placement::routes::PartitionKey;
use crate::task::pace::Pace;

/// A partition that the leader has opened a slot for.
pub(super) struct Followed<I: Io> {
    pub(super) key: PartitionKey,
    pub(super) partition: Rc<Partition<I>>,
    pub(super) following: Cell<Following>,
    /// Among the slots that have had this partition open, on any stream.
    number: u32,
    /// The leader is not told what is stored.
    is_silent: Cell<bool>,
    pub(super) repair: Repair,
    /// The leader wants to know the cleaned offset, and was last told this one.
    pub(super) reports_cleaned: Cell<bool>,
    told_cleaned: Cell<Option<Offset>>,
    pub(super) subscription: Rc<Subscription>,
}

impl<I: Io> Followed<I> {
    pub(super) fn new(
        key: PartitionKey,
        partition: Rc<Partition<I>>,
        following: Following,
        subscription: Rc<Subscription>,
    ) -> Self {
        Followed {
            key,
            number: partition.follower().fence_slots(),
            partition,
            following: Cell::new(following),
            is_silent: Cell::new(false),
            repair: Repair::default(),
            reports_cleaned: Cell::new(false),
            told_cleaned: Cell::new(None),
            subscription,
        }
    }

    pub(super) fn end(&self) {
        self.subscription.end();
    }

    pub(super) fn check(&self) -> Result<(), Refusal> {
        self.following
            .get()
            .check(Some(standing(&self.partition)))?;
        self.check_current()
    }

    pub(super) fn check_append(&self) -> Result<(), Refusal> {
        let following = self.following.get();
        following.check_append(Some(standing(&self.partition)))?;
        self.check_current()
    }

    /// Fails once the partition was opened again, or is moving to another shard.
    pub(super) fn check_current(&self) -> Result<(), Refusal> {
        let is_current = self.partition.follower().is_current_slot(self.number);
        is_current.then_some(()).ok_or(Refusal::NotYet)
    }

    /// What the leader has deleted, no consumer finds here either, should this replica lead. A hand-over deletes before the logs are reconciled.
    pub(super) async fn delete(&self, before: Offset) -> Result<Offset, Refusal> {
        self.check()?;
        let _pin = self.partition.mobility().pin();
        self.done(self.partition.follower().follow_deletion(before).await)
    }

    pub(super) fn done<T>(&self, end: Result<T, LogError>) -> Result<T, Refusal> {
        end.map_err(|error| {
            if matches!(error, LogError::Closed) {
                return Refusal::NotYet;
            }
            if matches!(error, LogError::Stalled) {
                return Refusal::Failed;
            }
            tracing::error!(partition = %self.partition.identity(), %error, "cannot truncate the log to match the leader");
            Refusal::Failed
        })
    }

    pub(super) fn stored_copy(&self, stored: Result<(), LogError>) -> Result<(), Refusal> {
        stored.map_err(|error| {
            let LogError::Io(error) = error else {
                return Refusal::NotYet;
            };
            tracing::warn!(partition = %self.partition.identity(), %error, "cannot store the cleaner's state; replication retries");
            Refusal::Failed
        })
    }

    pub(super) async fn hear_high_watermark(&self, high_watermark: Offset) -> Result<(), Refusal> {
        let follower = self.partition.follower();
        follower.end_compacted_transactions(high_watermark);
        follower.hear_high_watermark(high_watermark);
        match follower.has_finished_copy(high_watermark) {
            true => self.stored_copy(
                Box::pin(self.partition.log().cleaner().end_copy(high_watermark)).await,
            ),
            false => Ok(()),
        }
    }

    /// Appends batches in order as they are, each checked: it has come over a network.
    pub(super) async fn append(&self, records: &Records<'_>) -> Result<(), Refusal> {
        let mut pace = Pace::default();
        for batch in records.batches() {
            pace.step().await;
            let batch = batch?;
            batch.check_crc().map_err(|_| Refusal::Failed)?;
            let (log_start, header) = (self.partition.log_start(), &batch.header);
            if header.records_count <= header.last_offset_delta {
                self.check_append()?;
                self.stored_copy(Box::pin(self.partition.follower().begin_copy()).await)?;
            }
            let holds_start =
                (header.base_offset < log_start.0) && log_start.0 <= header.last_offset();
            match holds_start && self.partition.log_end() == log_start {
                true => Box::pin(self.append_first(&batch, log_start)).await?,
                false if header.records_count == 0 => Box::pin(self.append_rest(&batch)).await?,
                false => self.copier().append(&batch).await?,
            }
        }
        Ok(())
    }

    /// DeleteRecords can leave the log start inside a batch. An empty log takes that batch whole, and then deletes its first records.
    async fn append_first(&self, batch: &Batch<'_>, log_start: Offset) -> Result<(), Refusal> {
        self.check_append()?;
        let _pin = self.partition.mobility().pin();
        // The replica must not join the ISR while it would show the deleted records.
        self.is_silent.set(true);
        let base = Offset(batch.header.base_offset);
        let producers = self
            .partition
            .log()
            .producer_table()
            .snapshot_of_empty_log();
        self.done(
            self.partition
                .follower()
                .begin_with_producers(base, producers)
                .await,
        )?;
        self.copier().append(batch).await?;
        self.done(self.partition.follower().follow_deletion(log_start).await)?;
        self.is_silent.set(false);
        self.subscription.tell();
        Ok(())
    }

    async fn append_rest(&self, batch: &Batch<'_>) -> Result<(), Refusal> {
        let copier = self.copier();
        if !copier.append_rest_of_filler(&batch.header).await? {
            copier.append(batch).await?;
        }
        Ok(())
    }

    fn copier(&self) -> Copier<'_, I, impl Fn(&Batch<'_>) -> Result<Attempt, Refusal>> {
        Copier::new(&self.partition, |batch: &Batch<'_>| self.try_append(batch))
    }

    fn try_append(&self, batch: &Batch<'_>) -> Result<Attempt, Refusal> {
        self.check_append()?;
        let follower = self.partition.follower();
        // An earlier stream's frames may have been taken after this one was opened.
        if follower.has(batch) {
            return Ok(Attempt::Appended);
        }
        match follower.append_as_follower(batch, Acknowledgement::AfterFlush) {
            Ok(appended) => {
                invariants::appended(&self.partition, &appended);
                Ok(Attempt::Appended)
            }
            Err(AppendError::Busy) => Ok(Attempt::NoRoom),
            // The broker is stopping, or the replica is leaving it.
            Err(AppendError::Closed) => Err(Refusal::NotYet),
            // The log has said so once, and the shard reports it.
            Err(AppendError::Stalled) => Err(Refusal::Failed),
            Err(error) => {
                tracing::warn!(partition = %self.partition.identity(), %error, "cannot append a batch from the leader");
                Err(Refusal::Failed)
            }
        }
    }

    pub(super) fn report_cleaned(&self) -> Option<Offset> {
        if !self.reports_cleaned.get() || self.check_append().is_err() {
            return None;
        }
        let cleaned = Some(self.partition.log().cleaner().cleaned());
        cleaned.filter(|_| self.told_cleaned.replace(cleaned) != cleaned)
    }

    /// What the leader does not know yet of this log.
    pub(super) fn report(&self) -> Option<Stored> {
        if self.is_silent.get() {
            return None;
        }
        let mut following = self.following.get();
        let news = following.report(Some(standing(&self.partition)), self.partition.stored());
        if let Some(stored) = news {
            invariants::acknowledging(&self.partition, stored);
        }
        self.following.set(following);
        news
    }
}

impl From<BatchError> for Refusal {
    fn from(_: BatchError) -> Refusal {
        Refusal::Failed
    }
}

pub(super) fn standing<I: Io>(partition: &Partition<I>) -> Standing {
    Standing {
        leads: partition.leads(),
        leader_epoch: partition.epoch(),
        has_failed: partition.is_poisoned(),
    }
}
