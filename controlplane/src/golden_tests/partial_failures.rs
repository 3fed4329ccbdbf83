//! Samples of the commands and the state of feature level 11.

use super::values::registered;
use crate::command::MetaCommand;
use crate::meta::MetaState;

pub(super) const STATE: &str = "state-MetaState-PartialFailures.6";

pub(super) fn commands() -> Vec<MetaCommand> {
    vec![
        MetaCommand::FenceBrokers(vec![registered()]),
        MetaCommand::AvoidBrokers(state().avoided_brokers().clone()),
    ]
}

pub(super) fn state() -> MetaState {
    MetaState::with_level_11_sections()
}
