//! What a replica of the model must do next. A broker has no copy of the chain: it asks the controllers, or compares with its leader.

use control_api::ids::{BrokerId, LeaderEpoch};
use control_api::recovery::{EpochChain, LogEpochs};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Duty {
    /// The metadata has to advance first.
    Wait,
    /// The records from this offset on are superseded.
    Truncate(i64),
    /// The partition has no leader. The replica reports this valid end, and accepts nothing from earlier leaders.
    Report(i64),
    /// The replica was elected. It neither appends nor replicates until the chain has its epoch at this offset.
    BeginEpoch(i64),
    Lead,
    /// The log is a prefix of this leader's.
    Follow(BrokerId),
}

/// `leader`, `leader_epoch` and `chain` come from one metadata image, which includes the registration of the replica's process.
pub(crate) fn duty(
    replica: BrokerId,
    leader: Option<BrokerId>,
    leader_epoch: LeaderEpoch,
    chain: &EpochChain,
    log: LogEpochs<'_>,
) -> Duty {
    // A chain cannot judge records that are newer than it.
    if log.starts.last().map(|last| last.epoch) > chain.last_epoch() {
        return Duty::Wait;
    }
    let valid_end = chain.valid_end(log);
    if valid_end < log.end {
        return Duty::Truncate(valid_end);
    }
    let has_begun = chain.last_epoch() == Some(leader_epoch);
    match (leader, has_begun) {
        (None, _) => Duty::Report(valid_end),
        (Some(leader), false) if leader == replica => Duty::BeginEpoch(valid_end),
        (Some(_), false) => Duty::Wait,
        (Some(leader), true) if leader == replica => Duty::Lead,
        (Some(leader), true) => Duty::Follow(leader),
    }
}
