//! What a follower does to its log at its leader's request, and the guard that protects committed records.
//!
//! A follower removes committed records only if the controllers have recorded an unclean election after those records were written.
//! That is rare, so the follower asks when it has to (`shard/health.rs`), once in each leader epoch.

use std::rc::Rc;

use control_api::ids::LeaderEpoch;

use super::Partition;
use super::truncation_guard::{GuardState, Permission, WatermarkCap};
use super::worklist::Task;
use crate::io::Io;
use crate::log::{Level, LogError, Offset};

/// A refusal counts as divergence after this long. Until then the leader may hand the partition over.
const DIVERGED_AFTER_MS: u64 = 2_000;

impl<I: Io> Partition<I> {
    /// Whether removing everything from `offset` on removes a record that this replica knows to be committed.
    pub fn holds_committed_from(&self, offset: Offset) -> bool {
        offset.max(self.log_start()) < self.high_watermark()
    }

    /// Whether committed records may be removed in the current leader epoch.
    pub fn may_lose_committed(&self) -> Permission {
        match self.guard_state() {
            Some(GuardState::Granted) => Permission::Granted,
            Some(GuardState::Denied { .. }) => Permission::Denied,
            Some(GuardState::Asking) => Permission::Pending,
            None => {
                self.guard
                    .state
                    .set(Some((self.epoch(), GuardState::Asking)));
                self.leadership.tell_shard();
                Permission::Pending
            }
        }
    }

    /// Whether the guard waits for [`Partition::learn_unclean_epoch`].
    pub fn wants_unclean_epoch(&self) -> bool {
        self.guard_state() == Some(GuardState::Asking)
    }

    /// The controllers' answer to a question that was asked in the leader epoch `asked_in`.
    pub fn learn_unclean_epoch(&self, asked_in: LeaderEpoch, unclean: Option<LeaderEpoch>) {
        let committed = self.log.epoch_at(Offset(self.high_watermark().0 - 1));
        let state = match unclean > committed {
            true => GuardState::Granted,
            false => GuardState::Denied {
                since: self.io.now(),
            },
        };
        if asked_in == self.epoch() && self.wants_unclean_epoch() {
            self.guard.state.set(Some((asked_in, state)));
            self.guard.unclean_epoch.set(unclean);
        }
    }

    /// Whether this replica keeps refusing to remove committed records that its leader lacks.
    pub fn is_diverged(&self) -> bool {
        let Some(GuardState::Denied { since }) = self.guard_state() else {
            return false;
        };
        self.io.now() >= since.after_ms(DIVERGED_AFTER_MS)
    }

    /// Whether the guard waits for the controllers, or has refused and may count as diverged later.
    pub(crate) fn is_truncation_undecided(&self) -> bool {
        matches!(
            self.guard_state(),
            Some(GuardState::Asking | GuardState::Denied { .. })
        )
    }

    fn guard_state(&self) -> Option<GuardState> {
        let (epoch, state) = self.guard.state.get()?;
        (epoch == self.epoch()).then_some(state)
    }

    /// Asks for the high watermark in the broker's checkpoint to be lowered to what a truncation at `to` keeps, and returns whether it
    /// has been. Otherwise a crash just after the truncation would look like a loss of records.
    pub(crate) fn lower_stored_watermark(&self, to: Offset) -> bool {
        let keeps_nothing = self.lacks_prefix() || self.log.is_emptied_by_truncation(to);
        let committed = self.committed_before(if keeps_nothing { Offset(0) } else { to });
        let known = self.watermark_cap().filter(|it| it.committed <= committed);
        let cap = known.unwrap_or(WatermarkCap {
            leader_epoch: self.epoch(),
            committed,
            is_stored: false,
        });
        self.guard.cap.set(Some(cap));
        self.worklists().join(Task::Watermarks);
        cap.is_stored
    }

    pub(crate) fn watermark_cap(&self) -> Option<WatermarkCap> {
        let cap = self.guard.cap.get();
        cap.filter(|it| it.leader_epoch == self.epoch() || self.is_being_cut())
    }

    pub(crate) fn confirm_watermark_cap(&self, mut cap: WatermarkCap) {
        if self.guard.cap.get() == Some(cap) {
            cap.is_stored = true;
            self.guard.cap.set(Some(cap));
        }
    }

    /// This replica's log is a prefix of its leader's.
    pub fn agreed_with_leader(&self) {
        self.guard.cap.set(None);
        self.guard.state.set(None);
        self.is_unverified.set(false);
    }

    /// Deletes what the leader has deleted, as far as this log goes; returns the new log start.
    pub async fn follow_deletion(&self, before: Offset) -> Result<Offset, LogError> {
        let before = before.min(self.log_end());
        // The leader's log start is committed, but a follower's high watermark does not pass what it has stored.
        if !self.log.has_reached(before, Level::Kept) {
            self.log.flush().await?;
        }
        self.hear_high_watermark(before);
        self.delete_before(before).await
    }

    /// Empties a log that has lost its first records, so that the leader sends them again. Returns whether it did.
    pub async fn discard_if_prefix_is_lost(self: &Rc<Self>) -> Result<bool, LogError> {
        if !self.lacks_prefix() {
            return Ok(false);
        }
        self.begin_at(Offset(0)).await?;
        self.log.clear_loss().await.map(|()| true)
    }
}
