//! Adds the epochs of new leaders to their partitions' chains.

use super::log_start;
use super::state::{leadership, valid_end, with_continuation};
use crate::meta::{Change, brokers, replica_state};
use control_api::ids::{BrokerId, RegisteredBroker};
use control_api::message::{ControlError, Response};
use control_api::recovery::{EpochOutcome, EpochStart, Event, NewEpoch};
use control_api::replica_health::SUMMARY_EPOCHS_MAX;
use control_api::storage_health::LossCause;

pub(in crate::meta) fn begin_epochs(
    change: &mut Change,
    broker: RegisteredBroker,
    epochs: &[NewEpoch],
) -> Result<Response, ControlError> {
    brokers::current(change, broker)?;
    let outcomes = epochs
        .iter()
        .map(|new| begin(change, broker.id, new).unwrap_or(EpochOutcome::Stale));
    Ok(Response::EpochsBegun(outcomes.collect()))
}

/// A repeated or late request changes nothing. `None` if the broker does not lead in that epoch.
fn begin(change: &mut Change, broker: BrokerId, new: &NewEpoch) -> Option<EpochOutcome> {
    let (place, epoch, log) = ((new.topic, new.partition), new.leader_epoch, &new.log);
    let partition = change.partition(place)?;
    let mut state = leadership(change.image, new.topic, &partition);
    (state.leader == Some(broker) && state.leader_epoch == epoch).then_some(())?;
    if state.chain.last_epoch() == Some(epoch) || state.replicas.len() == 1 {
        return Some(log_start::begun(&partition.recovery));
    }
    let follows_unclean_election = state.chain.last_epoch() < state.unclean_epoch;
    let continued_to = state
        .chain
        .last_epoch()
        .and(partition.recovery.continued_to);
    state.chain = with_continuation(state.chain, continued_to, log);
    let valid_end = valid_end(&state.chain, state.unclean_epoch, log);
    let kept = valid_end.max(new.high_watermark);
    if kept < log.log_end {
        return Some(EpochOutcome::Truncate(kept));
    }
    // The leader's own history replaces a chain that does not reach back to its records, or that it contradicts.
    let first = state.chain.starts().first();
    if valid_end < log.log_end || first.is_none_or(|first| first.offset >= valid_end) {
        state.chain = log.epochs_with_records().iter().copied().collect();
    }
    // This adds nothing if the leader already has records in its epoch.
    let offset = log.log_end;
    let begun = Event::EpochBegun(EpochStart { epoch, offset });
    state.step(begun, |_| true).ok()?;
    state.chain.prune(SUMMARY_EPOCHS_MAX, new.high_watermark);

    let mut recovery = partition.recovery;
    (recovery.chain, recovery.continued_to) = (state.chain, None);
    let lacked_holder = (change.integrity.losses.get(&place)).is_some_and(|loss| {
        matches!(
            loss.cause,
            LossCause::DamagedLeader | LossCause::DamagedHolders
        )
    });
    if follows_unclean_election || lacked_holder {
        recovery.lost_from = Some(recovery.lost_from.map_or(valid_end, |it| it.min(valid_end)));
    }
    log_start::note_new_epoch(&mut recovery, epoch, valid_end);
    let outcome = log_start::begun(&recovery);
    change.integrity.store_recovery(place, recovery);
    replica_state::publish(change, place);
    Some(outcome)
}
