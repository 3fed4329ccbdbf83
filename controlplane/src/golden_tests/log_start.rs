//! Samples of the log starts that the controllers store for DeleteRecords (feature level 12).

use super::recovery;
use super::values::TOPIC;
use crate::command::MetaCommand;
use crate::meta::MetaState;
use control_api::ids::{LeaderEpoch, Position};
use control_api::level::Level;
use control_api::message::{Request, Response};
use control_api::recovery::{EpochOutcome, NewLogStart};

pub(super) const STATE: &str = "state-MetaState-LogStart.6";
pub(super) const RESPONSE: &str = "response-EpochsBegun-LogStart.1";

const START: NewLogStart = NewLogStart {
    topic: TOPIC,
    partition: 0,
    leader_epoch: LeaderEpoch(3),
    offset: 5,
};

pub(super) fn request() -> Request {
    Request::CommitLogStarts(vec![START])
}

pub(super) fn command() -> MetaCommand {
    MetaCommand::CommitLogStarts(vec![START])
}

/// A state with a stored log start, and its response to a new leader.
pub(super) fn state() -> (MetaState, Response) {
    let at = |index| Position { term: 3, index };
    let mut state = recovery::state();
    state.apply(
        at(91),
        &MetaCommand::RaiseFeatureLevel(Level::SAFE_DEFAULTS),
    );
    state.apply(at(92), &command());
    let (response, _) = state.apply(at(93), &recovery::command());
    let outcome = EpochOutcome::BegunWithLogStart(START.offset);
    assert_eq!(response, Response::EpochsBegun(vec![outcome]));
    (state, response)
}
