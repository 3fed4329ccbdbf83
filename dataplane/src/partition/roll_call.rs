//! After an unclean restart, a leader below `min.insync.replicas` hears from all followers before it truncates or admits any.
//!
//! A copy of a running broker's directory looks like one that a kill has left, and a very recent copy passes every check at the start.
//! Only another replica can show what it lacks, and the first one to return may be stale too.

use std::cell::{Cell, RefCell};

use control_api::ids::{BrokerId, LeaderEpoch};

/// A replica that stays away delays its partition this long.
pub(super) const ROLL_CALL_MS_MAX: u64 = 10_000;

#[derive(Default)]
pub(super) struct RollCall {
    is_due: Cell<bool>,
    /// The followers that have described their logs, and in which leader epoch.
    present: RefCell<Vec<(LeaderEpoch, BrokerId)>>,
}

impl RollCall {
    pub(super) fn is_due(&self) -> bool {
        self.is_due.get()
    }

    pub(super) fn set_due(&self, is_due: bool) {
        self.is_due.set(is_due);
    }

    /// Returns whether all followers have answered in this epoch now.
    pub(super) fn answer(&self, epoch: LeaderEpoch, follower: BrokerId, all: &[BrokerId]) -> bool {
        let mut present = self.present.borrow_mut();
        present.retain(|(of, broker)| *of == epoch && *broker != follower);
        present.push((epoch, follower));
        all.iter().all(|broker| present.contains(&(epoch, *broker)))
    }
}
