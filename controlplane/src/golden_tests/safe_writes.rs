//! Samples of the report of unflushed records, and of the names of deleted topics (feature level 12).

use super::values::{TOPIC, broker, meta_state, registered, topic};
use crate::command::MetaCommand;
use crate::meta::MetaState;
use control_api::ids::{BrokerId, Position};
use control_api::image::BrokerRecord;
use control_api::level::Level;
use control_api::message::Request;
use control_api::replica_health::UnflushedReport;

pub(super) const STATE: &str = "state-MetaState-StaleNames.6";

pub(super) fn request() -> Request {
    Request::ReportUnflushed(UnflushedReport {
        broker: registered(),
        topics: vec![TOPIC],
        metadata_index: 80,
    })
}

pub(super) fn command() -> MetaCommand {
    MetaCommand::RecordUnflushed {
        broker: registered(),
        topics: vec![TOPIC],
        survivors: vec![BrokerId(5)],
    }
}

/// A topic was deleted while its broker was fenced.
pub(super) fn state(level: Level) -> MetaState {
    let mut image = meta_state().image().clone();
    image.feature_level = level;
    image.topics.insert(TOPIC, topic());
    let unfenced = BrokerRecord {
        fenced: false,
        shutting_down: false,
        ..broker()
    };
    image.brokers.insert(unfenced.id, unfenced);
    let mut state = MetaState::of(image);
    let commands = [
        MetaCommand::FenceBroker(registered()),
        MetaCommand::DeleteTopics(vec![TOPIC]),
    ];
    for (index, command) in (90..).zip(commands) {
        state.apply(Position { term: 3, index }, &command);
    }
    state
}
