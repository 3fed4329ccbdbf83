//! Stores how far DeleteRecords has moved a replicated partition's log start (feature level 12).
//!
//! A replica outside the ISR may miss a deletion and still be elected. It learns the stored offset
//! when it begins its epoch, deletes up to there, and commits the offset again in its own epoch.

use crate::meta::unpublished::Partition;
use crate::meta::{Change, election, reassignment, replica_state};
use control_api::ids::{BrokerId, LeaderEpoch};
use control_api::message::{ControlError, Response};
use control_api::recovery::{EpochOutcome, NewLogStart, RecoveryState};
use control_api::replica_health::LogPosition;

pub(in crate::meta) fn commit_log_starts(change: &mut Change, starts: &[NewLogStart]) -> Response {
    Response::Done(starts.iter().map(|new| commit(change, new)).collect())
}

/// A repeated or reordered request never lowers the offset.
fn commit(change: &mut Change, new: &NewLogStart) -> Result<(), ControlError> {
    let place = (new.topic, new.partition);
    let mut partition = change.partition(place).ok_or(ControlError::UnknownTopic)?;
    let record = &partition.record;
    // A later leader may have begun its epoch without this deletion.
    if record.leader.is_none() || record.leader_epoch != new.leader_epoch {
        let text = "the partition has no leader in that epoch".to_owned();
        return Err(ControlError::InvalidRequest(text));
    }
    if record.replicas.len() == 1 {
        return Ok(());
    }
    let recovery = &mut partition.recovery;
    recovery.log_start = Some(LogPosition {
        epoch: new.leader_epoch,
        offset: (recovery.log_start).map_or(new.offset, |it| it.offset.max(new.offset)),
    });
    change.integrity.store_recovery(place, recovery.clone());
    replica_state::publish(change, place);
    if change.unpublished.moves.contains_key(&place) {
        let ended = reassignment::ended(change, place, partition);
        election::settle(change, place, ended);
    }
    Ok(())
}

/// A new leader whose log is valid up to `valid_end` reuses the offsets from there on. That is
/// below the stored offset only after a loss.
pub(super) fn note_new_epoch(recovery: &mut RecoveryState, epoch: LeaderEpoch, valid_end: i64) {
    // A leader that goes on serving may commit in its new epoch before it has begun that.
    if let Some(start) = recovery.log_start.as_mut().filter(|it| it.epoch < epoch) {
        start.offset = start.offset.min(valid_end);
    }
}

/// The outcome for a leader whose epoch is in the chain.
pub(super) fn begun(recovery: &RecoveryState) -> EpochOutcome {
    match recovery.log_start {
        Some(start) => EpochOutcome::BegunWithLogStart(start.offset),
        None => EpochOutcome::Begun,
    }
}

/// A sole replica begins no epochs. So a reassignment leaves one only after the current leader has
/// confirmed the deletion.
pub(super) fn may_remove(partition: &Partition, removed: &[BrokerId]) -> bool {
    let record = &partition.record;
    let staying = record.replicas.iter().filter(|id| !removed.contains(id));
    staying.count() > 1
        || (partition.recovery.log_start).is_none_or(|it| it.epoch == record.leader_epoch)
}
