//! Whether a replica still has all the committed records that it once had, and what it tells the controllers about its log.

use std::cell::Cell;
use std::rc::Rc;

use control_api::ids::LeaderEpoch;
use control_api::replica_health::{LogPosition, LogSummary, SUMMARY_EPOCHS_MAX};

use crate::io::Io;
use crate::log::{Bound, EpochStart, Log, Loss, Offset};
use crate::partition::leadership::Leadership;
use crate::partition::maintenance::worklist::Task;

#[derive(Clone, Default)]
pub(crate) struct CompletenessState {
    /// The last leader epoch in which the log is known to have been valid. An empty log has nothing else to show its history.
    valid_in: Cell<Option<LeaderEpoch>>,
    /// The last leader epoch of this replica that the controllers have added to the epoch chain.
    begun: Cell<Option<LeaderEpoch>>,
}

pub struct Completeness<'a, I: Io> {
    pub(crate) state: &'a CompletenessState,
    pub(crate) log: &'a Log<I>,
    pub(crate) leadership: &'a Rc<Leadership>,
}

impl<I: Io> Completeness<'_, I> {
    /// The high watermark as far as it is flushed here, with the epoch of the record before it.
    pub fn committed(&self) -> LogPosition {
        self.committed_before(self.log.high_watermark())
    }

    pub(crate) fn committed_before(&self, end: Offset) -> LogPosition {
        let offset = end.min(self.log.flushed()).0;
        let epoch = self.log.epoch_at(Offset(offset - 1));
        let epoch = epoch.or(self.state.valid_in.get().filter(|_| offset > 0));
        let epoch = epoch.unwrap_or(LogPosition::NO_EPOCH);
        LogPosition { epoch, offset }
    }

    /// The log was a prefix of the leader's in this epoch.
    pub fn note_valid_in(&self, epoch: LeaderEpoch) {
        let epoch = Some(epoch).filter(|it| *it != LogPosition::NO_EPOCH);
        let known = self.state.valid_in.get().max(self.log.checkpoint_epoch());
        self.state.valid_in.set(known.max(epoch));
        self.leadership.worklists.join(Task::Watermarks);
    }

    /// The controllers have added this replica's leader epoch to the epoch chain.
    pub fn note_begun(&self, epoch: LeaderEpoch) {
        self.state.begun.set(Some(epoch));
        self.note_valid_in(epoch);
    }

    pub fn has_begun(&self, epoch: LeaderEpoch) -> bool {
        self.state.begun.get() == Some(epoch)
    }

    /// Restores the high watermark that an earlier process stored. False if the log no longer has those records.
    pub fn restore_committed(&self, committed: LogPosition) -> bool {
        let offset = Offset(committed.offset);
        if offset <= self.log.log_start() {
            return true;
        }
        let last_epoch = self.log.epoch_at(Offset(offset.0 - 1));
        let has_them = offset <= self.log.log_end() && last_epoch == Some(committed.epoch);
        if has_them {
            self.log.raise_high_watermark(offset);
        }
        has_them
    }

    /// The log's newest leader epoch is one that the controllers never issued. If only the last batch has it, that field is corrupt,
    /// which recovery cannot see: the batch is removed. Returns whether it was.
    pub async fn remove_batch_of_unknown_epoch(&self) -> bool {
        let Some(EpochStart { start, .. }) = self.log.epochs().pop() else {
            return false;
        };
        let first = self.log.reader().read(start, 1, true, Bound::LogEnd).await;
        let is_last = first.is_ok_and(|first| first.next_offset == self.log.log_end());
        let is_removed = is_last && self.log.truncation().truncate(start).await.is_ok();
        (self.leadership).reset_epoch(self.log.latest_epoch().unwrap_or_default());
        is_removed
    }

    /// Whether recovery found records missing, and the replica has neither followed nor led since.
    pub fn has_lost_records(&self) -> bool {
        self.log.loss().is_some()
    }

    /// Whether the records that are missing are its first ones. Its log start then must not reach other replicas.
    pub fn lacks_prefix(&self) -> bool {
        self.log.loss() == Some(Loss::Prefix)
    }

    pub fn summary(&self) -> LogSummary {
        let mut epochs = self.log.epochs();
        epochs.retain(|it| it.start < self.log.log_end());
        if epochs.is_empty()
            && let Some(epoch) = self.state.valid_in.get()
        {
            let start = self.log.log_end();
            epochs.push(EpochStart { epoch, start });
        }
        let newest = &epochs[epochs.len().saturating_sub(SUMMARY_EPOCHS_MAX)..];
        let position = |it: &EpochStart| LogPosition {
            epoch: it.epoch,
            offset: it.start.0,
        };
        LogSummary {
            epochs: newest.iter().map(position).collect(),
            log_end: self.log.log_end().0,
            lacks_prefix: self.lacks_prefix(),
        }
    }
}
