//! After an unclean restart, a leader below `min.insync.replicas` hears from all followers before it truncates or admits any.
//!
//! A copy of a running broker's directory looks like one that a kill has left, and a very recent copy passes every check at the start.
//! Only another replica can show what it lacks, and the first one to return may be stale too.

use std::cell::{Cell, RefCell};

use control_api::ids::{BrokerId, LeaderEpoch};

/// A replica that stays away delays its partition this long.
pub(super) const ROLL_CALL_MS_MAX: u64 = 10_000;

/// After an unclean election the controllers refuse every hand-over, so a follower is not waited for again and again.
const RECALLS_MAX: u8 = 2;

#[derive(Default)]
pub(super) struct RollCall {
    is_due: Cell<bool>,
    /// The followers that have described their logs, and in which leader epoch.
    present: RefCell<Vec<(LeaderEpoch, BrokerId)>>,
    recalls: Cell<u8>,
}

impl RollCall {
    pub(super) fn is_due(&self) -> bool {
        self.is_due.get()
    }

    pub(super) fn set_due(&self, is_due: bool) {
        self.is_due.set(is_due);
    }

    pub(super) fn answer(&self, epoch: LeaderEpoch, follower: BrokerId) {
        let mut present = self.present.borrow_mut();
        present.retain(|(of, broker)| *of == epoch && *broker != follower);
        present.push((epoch, follower));
    }

    /// The follower that was to take over could not, and may have died. Returns whether it has to answer again.
    pub(super) fn recall(&self, follower: BrokerId) -> bool {
        let is_recalled = self.is_due() && self.recalls.get() < RECALLS_MAX;
        if is_recalled {
            self.recalls.set(self.recalls.get() + 1);
            self.present.borrow_mut().retain(|(_, it)| *it != follower);
        }
        is_recalled
    }

    pub(super) fn has_all(&self, epoch: LeaderEpoch, followers: &[BrokerId]) -> bool {
        let present = self.present.borrow();
        followers.iter().all(|it| present.contains(&(epoch, *it)))
    }
}
