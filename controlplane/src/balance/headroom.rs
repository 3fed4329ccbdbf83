//! The check that every copy passes before it starts, and while it runs: a move must not leave
//! partitions less able to take writes than doing nothing would.
//!
//! A full disk stops all its partitions. So a move may use up room for growth only if it buys
//! something as valuable.

/// A move stops this many percentage points below the disk limit, which is room for growth.
const MARGIN_PERCENT: u64 = 5;
const RESTORING_PERCENT: u64 = 90;
const REQUESTED_PERCENT: u64 = 95;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    /// The partition takes writes without the move.
    Optional,
    /// The partition is below `min.insync.replicas` until the move is done.
    RestoresWrites,
    /// An operator is emptying the broker.
    Requested,
}

impl Need {
    /// How full a move may leave its destination, given `balancer.disk.max.percent`.
    pub(super) fn start_percent(self, limit: u64) -> u64 {
        match self {
            Need::Optional => limit.saturating_sub(MARGIN_PERCENT),
            Need::RestoresWrites => limit.max(RESTORING_PERCENT),
            Need::Requested => limit.max(REQUESTED_PERCENT),
        }
    }

    /// A move in progress is given up if its destination would end above this.
    pub(super) fn cancel_percent(self, limit: u64) -> u64 {
        self.start_percent(limit).max(limit)
    }
}
