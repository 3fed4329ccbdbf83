//! After an unclean restart, a leader below `min.insync.replicas` hears from all followers before it truncates or admits any.
//!
//! A copy of a running broker's directory looks like one that a kill has left, and a very recent copy passes every check at the start.
//! Only another replica can show what it lacks, and the first one to return may be stale too.

use std::cell::{Cell, RefCell};

use control_api::ids::{BrokerId, LeaderEpoch};

/// A replica that stays away delays its partition this long.
pub(crate) const ROLL_CALL_MS_MAX: u64 = 10_000;

/// Limits the retries of a hand-over that waiting cannot help: after an unclean election the controllers refuse every one.
const RECALLS_MAX: u8 = 2;

/// A follower has described its log.
#[derive(Clone, Copy)]
struct Answer {
    epoch: LeaderEpoch,
    follower: BrokerId,
    /// It has records that the leader lacks, and the leader has not acted on that yet.
    is_ahead: bool,
}

#[derive(Clone, Default)]
pub(crate) struct RollCall {
    is_due: Cell<bool>,
    present: RefCell<Vec<Answer>>,
    recalls: Cell<u8>,
}

impl RollCall {
    pub(crate) fn is_due(&self) -> bool {
        self.is_due.get()
    }

    pub(crate) fn set_due(&self, is_due: bool) {
        self.is_due.set(is_due);
    }

    pub(crate) fn answer(&self, epoch: LeaderEpoch, follower: BrokerId, is_ahead: bool) {
        let mut present = self.present.borrow_mut();
        present.retain(|it| it.epoch == epoch && it.follower != follower);
        present.push(Answer {
            epoch,
            follower,
            is_ahead,
        });
    }

    /// The follower that was to take over could not, and may have died. Returns whether it has to answer again.
    /// `may_wait`: it may be able to lead later, and the roll call has time left.
    pub(crate) fn recall(&self, follower: BrokerId, may_wait: bool) -> bool {
        let is_recalled = self.is_due() && (may_wait || self.recalls.get() < RECALLS_MAX);
        if is_recalled {
            self.recalls.set(self.recalls.get() + u8::from(!may_wait));
            self.present
                .borrow_mut()
                .retain(|it| it.follower != follower);
        }
        is_recalled
    }

    /// Whether all followers have answered, and none is ahead. One that is ahead goes first, also if it has died since its answer.
    pub(crate) fn is_complete(
        &self,
        epoch: LeaderEpoch,
        followers: &[BrokerId],
        next: Option<BrokerId>,
    ) -> bool {
        let present = self.present.borrow();
        let answer = |id: &BrokerId| {
            present
                .iter()
                .find(|it| (it.epoch, it.follower) == (epoch, *id))
        };
        let is_ahead = |id: &BrokerId| answer(id).is_some_and(|it| it.is_ahead);
        followers.iter().all(|id| answer(id).is_some())
            && (next.as_ref().is_some_and(is_ahead) || !followers.iter().any(is_ahead))
    }
}
