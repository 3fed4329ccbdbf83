//! Keeps a follower from truncating committed records.
//!
//! A follower removes committed records only if the controllers have recorded an unclean election after those records were written.
//! That is rare, so the follower asks when it has to (`shard/recovery/health/mod.rs`), once in each leader epoch.

use std::cell::Cell;
use std::rc::Rc;

use control_api::ids::LeaderEpoch;
use control_api::replica_health::LogPosition;

use crate::io::{Instant, Io};
use crate::log::{Log, Offset};
use crate::partition::follower::completeness::Completeness;
use crate::partition::leadership::Leadership;
use crate::partition::maintenance::worklist::Task;

/// A refusal counts as divergence after this long. Until then the leader may hand the partition over.
const DIVERGED_AFTER_MS: u64 = 2_000;

/// Whether a truncation may go ahead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    Granted,
    /// The controllers have not answered yet.
    Pending,
    Denied,
}

#[derive(Clone, Default)]
pub(crate) struct GuardState {
    /// What the guard knows, and in which leader epoch.
    decision: Cell<Option<(LeaderEpoch, Decision)>>,
    /// The last unclean election that the controllers named.
    unclean_epoch: Cell<Option<LeaderEpoch>>,
    cap: Cell<Option<WatermarkCap>>,
}

/// What the broker's checkpoint lists for a replica that is about to truncate below its high watermark.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct WatermarkCap {
    leader_epoch: LeaderEpoch,
    pub committed: LogPosition,
    pub is_stored: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Decision {
    Asking,
    Granted,
    Denied { since: Instant },
}

pub struct TruncationGuard<'a, I: Io> {
    pub(crate) io: &'a I,
    pub(crate) log: &'a Log<I>,
    pub(crate) leadership: &'a Rc<Leadership>,
    pub(crate) state: &'a GuardState,
    pub(crate) completeness: Completeness<'a, I>,
}

impl<I: Io> TruncationGuard<'_, I> {
    /// Whether removing everything from `offset` on removes a record that this replica knows to be committed.
    pub fn holds_committed_from(&self, offset: Offset) -> bool {
        offset.max(self.log.log_start()) < self.log.high_watermark()
    }

    /// Whether committed records may be removed in the current leader epoch.
    pub fn may_lose_committed(&self) -> Permission {
        match self.decision() {
            Some(Decision::Granted) => Permission::Granted,
            Some(Decision::Denied { .. }) => Permission::Denied,
            Some(Decision::Asking) => Permission::Pending,
            None => {
                self.state
                    .decision
                    .set(Some((self.leadership.epoch(), Decision::Asking)));
                self.leadership.tell_shard();
                Permission::Pending
            }
        }
    }

    /// As a follower that is about to keep its records below `to`: whether it has to copy those again too. Cleaned batches lack values
    /// that later records superseded, and after an unclean election the leader may have the values instead of those records.
    pub fn must_copy_again(&self, to: Offset) -> Permission {
        let kept = to.min(self.log.log_end());
        let copied_in = self.log.cleaner().copy_depending_on(kept);
        if self.log.log_start() >= kept
            || copied_in.is_none_or(|epoch| epoch >= self.leadership.epoch())
        {
            return Permission::Denied;
        }
        match self.may_lose_committed() {
            Permission::Pending => Permission::Pending,
            _ if self.state.unclean_epoch.get() > copied_in => Permission::Granted,
            _ => Permission::Denied,
        }
    }

    /// Whether the guard waits for [`Self::learn_unclean_epoch`].
    pub fn wants_unclean_epoch(&self) -> bool {
        self.decision() == Some(Decision::Asking)
    }

    /// The controllers' answer to a question that was asked in the leader epoch `asked_in`.
    pub fn learn_unclean_epoch(&self, asked_in: LeaderEpoch, unclean: Option<LeaderEpoch>) {
        let committed = self.log.epoch_at(Offset(self.log.high_watermark().0 - 1));
        let state = match unclean > committed {
            true => Decision::Granted,
            false => Decision::Denied {
                since: self.io.now(),
            },
        };
        if asked_in == self.leadership.epoch() && self.wants_unclean_epoch() {
            self.state.decision.set(Some((asked_in, state)));
            self.state.unclean_epoch.set(unclean);
        }
    }

    /// Whether this replica keeps refusing to remove committed records that its leader lacks.
    pub fn is_diverged(&self) -> bool {
        let Some(Decision::Denied { since }) = self.decision() else {
            return false;
        };
        self.io.now() >= since.after_ms(DIVERGED_AFTER_MS)
    }

    /// Whether the guard waits for the controllers, or has refused and may count as diverged later.
    pub fn is_truncation_undecided(&self) -> bool {
        matches!(
            self.decision(),
            Some(Decision::Asking | Decision::Denied { .. })
        )
    }

    fn decision(&self) -> Option<Decision> {
        let (epoch, state) = self.state.decision.get()?;
        (epoch == self.leadership.epoch()).then_some(state)
    }

    /// Asks for the high watermark in the broker's checkpoint to be lowered to what a truncation at `to` keeps, and returns whether it
    /// has been. Otherwise a crash just after the truncation would look like a loss of records.
    pub fn lower_stored_watermark(&self, to: Offset) -> bool {
        let keeps_nothing =
            self.completeness.lacks_prefix() || self.log.truncation().is_emptied_by_truncation(to);
        let committed =
            self.completeness
                .committed_before(if keeps_nothing { Offset(0) } else { to });
        let known = self.watermark_cap().filter(|it| it.committed <= committed);
        let cap = known.unwrap_or(WatermarkCap {
            leader_epoch: self.leadership.epoch(),
            committed,
            is_stored: false,
        });
        self.state.cap.set(Some(cap));
        self.leadership.worklists.join(Task::Watermarks);
        cap.is_stored
    }

    pub fn watermark_cap(&self) -> Option<WatermarkCap> {
        let cap = self.state.cap.get();
        cap.filter(|it| {
            it.leader_epoch == self.leadership.epoch() || self.log.truncation().is_being_cut()
        })
    }

    pub fn confirm_watermark_cap(&self, mut cap: WatermarkCap) {
        if self.state.cap.get() == Some(cap) {
            cap.is_stored = true;
            self.state.cap.set(Some(cap));
        }
    }

    /// The log is a prefix of its leader's.
    pub(crate) fn note_agreement(&self) {
        self.state.cap.set(None);
        self.state.decision.set(None);
    }
}
