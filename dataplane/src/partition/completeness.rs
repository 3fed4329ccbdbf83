//! Whether a replica still has all the committed records that it once had, and what it tells the controllers about its log.
//!
//! The broker's replica checkpoint detects most losses at the start. It can be a few seconds old, so there is a second check: a leader
//! that has just restarted, and finds a follower whose log extends its own, hands the partition over instead of truncating that follower.

use control_api::ids::{BrokerId, LeaderEpoch};
use control_api::replica_health::{LogPosition, LogSummary, SUMMARY_EPOCHS_MAX};

use super::Partition;
use super::leadership::HandOver;
use super::roll_call::ROLL_CALL_MS_MAX;
use super::watermark::Watermark;
use super::worklist::Task;
use crate::io::Io;
use crate::log::{Bound, EpochStart, LogError, Loss, Offset};

/// How long a restarted leader waits for its followers before it tells consumers where the log ends.
const FOLLOWERS_MS_MAX: u64 = 2_000;

impl<I: Io> Partition<I> {
    /// The high watermark as far as it is flushed here, with the epoch of the record before it.
    pub fn committed(&self) -> LogPosition {
        self.committed_before(self.high_watermark())
    }

    pub(super) fn committed_before(&self, end: Offset) -> LogPosition {
        let offset = end.min(self.log.flushed()).0;
        let epoch = self.log.epoch_at(Offset(offset - 1));
        let epoch = epoch.unwrap_or(LogPosition::NO_EPOCH);
        LogPosition { epoch, offset }
    }

    /// Restores the high watermark that an earlier process stored. False if the log no longer has those records.
    pub fn restore_committed(&self, committed: LogPosition) -> bool {
        let offset = Offset(committed.offset);
        if offset <= self.log_start() {
            return true;
        }
        let last_epoch = self.log.epoch_at(Offset(offset.0 - 1));
        let has_them = offset <= self.log_end() && last_epoch == Some(committed.epoch);
        if has_them {
            self.log.raise_high_watermark(offset);
        }
        has_them
    }

    /// The log's newest leader epoch is one that the controllers never issued. If only the last batch has it, that field is corrupt,
    /// which recovery cannot see: the batch is removed. Returns whether it was.
    pub async fn remove_batch_of_unknown_epoch(&self) -> bool {
        let Some(EpochStart { start, .. }) = self.epochs().pop() else {
            return false;
        };
        let first = self.log.read(start, 1, true, Bound::LogEnd).await;
        let is_last = first.is_ok_and(|first| first.next_offset == self.log_end());
        let is_removed = is_last && self.log.truncate(start).await.is_ok();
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

    pub async fn clear_loss(&self) -> Result<(), LogError> {
        self.log.clear_loss().await
    }

    pub fn summary(&self) -> LogSummary {
        let mut epochs = self.epochs();
        epochs.retain(|it| it.start < self.log_end());
        let newest = &epochs[epochs.len().saturating_sub(SUMMARY_EPOCHS_MAX)..];
        let position = |it: &EpochStart| LogPosition {
            epoch: it.epoch,
            offset: it.start.0,
        };
        LogSummary {
            epochs: newest.iter().map(position).collect(),
            log_end: self.log_end().0,
            lacks_prefix: self.lacks_prefix(),
        }
    }

    /// Whether this leader has compared its log with no other since its process started, and has appended nothing. During a
    /// roll call, records that it took with `acks=1` do not count: they must not displace committed ones.
    pub fn may_lack_records(&self) -> bool {
        let is_untouched = |(epoch_start, _)| {
            epoch_start == self.log_end()
                || self.roll_call.is_due() && self.high_watermark() <= epoch_start
        };
        self.is_in_doubt() && self.led_since().is_some_and(is_untouched)
    }

    fn is_in_doubt(&self) -> bool {
        self.is_unverified.get() || self.roll_call.is_due()
    }

    /// The previous process did not stop cleanly, so the log may be an older copy that nothing has given away.
    pub fn note_unclean_restart(&self) {
        self.roll_call.set_due(true);
    }

    pub fn is_roll_call_due(&self) -> bool {
        self.roll_call.is_due()
    }

    /// This process is in an ISR of at least `min.insync.replicas`, so its log has been compared with enough others.
    pub fn note_full_isr(&self) {
        self.roll_call.set_due(false);
    }

    /// A follower has described its log to this leader, with records that the leader lacks if `is_ahead`. Returns whether it has to wait
    /// for other followers.
    pub fn note_follower_log(&self, follower: BrokerId, is_ahead: bool) -> bool {
        if !self.roll_call.is_due() {
            return false;
        }
        self.roll_call.answer(self.epoch(), follower, is_ahead);
        let must_wait = self.is_roll_call_open(Some(follower));
        self.roll_call
            .answer(self.epoch(), follower, is_ahead && must_wait);
        must_wait
    }

    /// Whether this leader still waits for some followers before it admits any to the ISR.
    pub fn awaits_followers(&self) -> bool {
        self.is_roll_call_open(None)
    }

    /// Whether this leader must append nothing yet. A record of its own epoch would make its log look newer than a complete one.
    #[inline]
    pub(super) fn defers_appends(&self) -> bool {
        self.roll_call.is_due()
            && !self.leadership.has_enough_in_sync()
            && (self.awaits_followers()
                || matches!(self.leadership.hand_over.get(), HandOver::To(_)))
    }

    fn is_roll_call_open(&self, next: Option<BrokerId>) -> bool {
        self.roll_call.is_due()
            && self.has_roll_call_time()
            && !self
                .roll_call
                .is_complete(self.epoch(), &self.followers(), next)
    }

    fn has_roll_call_time(&self) -> bool {
        self.io.now() < self.elected_at.get().after_ms(ROLL_CALL_MS_MAX)
    }

    /// Whether a follower may yet turn out to have a longer log. Consumers must not be told to go back meanwhile.
    pub(super) fn may_be_replaced(&self) -> bool {
        if let HandOver::To(_) = self.leadership.hand_over.get() {
            return true;
        }
        let has_unheard = |it: &Watermark| it.followers().iter().any(|it| it.stored.is_none());
        let wait_ms = FOLLOWERS_MS_MAX
            + if self.roll_call.is_due() {
                ROLL_CALL_MS_MAX
            } else {
                0
            };
        self.is_in_doubt()
            && self.epoch() > LeaderEpoch(0)
            && (self.led_since()).is_some_and(|(start, _)| self.high_watermark() <= start)
            && self.with_followers(has_unheard) == Some(true)
            && self.io.now() < self.elected_at.get().after_ms(wait_ms)
    }

    /// Begins to hand the partition to a follower whose log extends this one, unless something was committed in this leader epoch. The
    /// high watermark stands still from here on, because it waits for that follower. Returns whether it began.
    pub fn begin_hand_over(&self, follower: BrokerId) -> bool {
        if self.leadership.hand_over.get() != HandOver::Possible {
            return false;
        }
        self.leadership.hand_over.set(HandOver::To(follower));
        self.successor_deletion.set(None);
        self.worklists().join(Task::Isr);
        self.successor().is_some()
    }

    /// Allows another hand-over after a refusal. For a follower that holds committed records, it is the only way to keep them.
    pub fn retry_hand_over(&self) {
        if self.leadership.hand_over.get() == HandOver::Refused {
            self.leadership.hand_over.set(HandOver::Possible);
        }
    }

    /// The follower that the partition is being handed to. The caller must propose that to the controllers.
    pub fn successor(&self) -> Option<BrokerId> {
        let HandOver::To(follower) = self.leadership.hand_over.get() else {
            return None;
        };
        let (epoch_start, _) = self.led_since()?;
        if self.high_watermark() > epoch_start || !self.has_follower(follower) {
            self.leadership.hand_over.set(HandOver::Refused);
            return None;
        }
        self.propose(&[follower]);
        Some(follower)
    }

    /// The controllers have refused the hand-over, if there was one. `is_temporary`: because the successor is stopping or not ready.
    pub(super) fn end_hand_over(&self, is_temporary: bool) {
        if let HandOver::To(follower) = self.leadership.hand_over.get() {
            let may_wait = is_temporary && self.has_roll_call_time();
            self.leadership
                .hand_over
                .set(match self.roll_call.recall(follower, may_wait) {
                    true => HandOver::Possible,
                    false => HandOver::Refused,
                });
        }
    }
}
