//! What a replica knows about the cleaning of its partition, beside what its log stores.

use std::cell::{Cell, RefCell};

use control_api::ids::{BrokerId, LeaderEpoch};

use crate::log::Offset;

/// What a leader tells its followers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CleaningProgress {
    pub floor: Offset,
    pub cleaned: Offset,
    /// See [`crate::log::Cleaner::forgotten_end`].
    pub forgotten_end: Offset,
}

#[derive(Default)]
pub(crate) struct CleaningState {
    /// As a leader.
    pub(crate) followers: CleanedOffsets,
    /// The last pass failed, and another is due.
    pub(crate) is_failing: Cell<bool>,
}

/// How far each follower has reported to have cleaned, in one leader epoch.
#[derive(Default)]
pub(crate) struct CleanedOffsets {
    epoch: Cell<LeaderEpoch>,
    reports: RefCell<Vec<(BrokerId, Offset)>>,
}

impl CleanedOffsets {
    pub(crate) fn set(&self, epoch: LeaderEpoch, follower: BrokerId, cleaned: Option<Offset>) {
        let is_same_epoch = self.epoch.replace(epoch) == epoch;
        let mut reports = self.reports.borrow_mut();
        reports.retain(|(broker, _)| is_same_epoch && *broker != follower);
        reports.extend(cleaned.map(|cleaned| (follower, cleaned)));
    }

    /// 0 without a report.
    pub(crate) fn get(&self, epoch: LeaderEpoch, follower: BrokerId) -> Offset {
        let reports = self.reports.borrow();
        let report = reports.iter().find(|(broker, _)| *broker == follower);
        let report = report.filter(|_| self.epoch.get() == epoch);
        report.map_or(Offset(0), |(_, cleaned)| *cleaned)
    }
}
