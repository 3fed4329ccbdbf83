//! Samples of the recovery rule's calls and state (feature level 10).

use super::values::{BROKER, TOPIC, broker, meta_state, registered};
use crate::command::MetaCommand;
use crate::meta::MetaState;
use control_api::ids::{BrokerId, LeaderEpoch, Position};
use control_api::level::Level;
use control_api::message::{Request, Response};
use control_api::recovery::{EpochOutcome, NewEpoch, PartitionRecovery};
use control_api::replica_health::{LogPosition, LogSummary};

pub(super) const STATE: &str = "state-MetaState-Recovery.6";

fn epochs() -> Vec<NewEpoch> {
    let (epoch, offset) = (LeaderEpoch(1), 5);
    vec![NewEpoch {
        topic: TOPIC,
        partition: 0,
        leader_epoch: LeaderEpoch(3),
        log: LogSummary {
            epochs: vec![LogPosition { epoch, offset }],
            log_end: 9,
            lacks_prefix: false,
        },
        high_watermark: 7,
    }]
}

pub(super) fn requests() -> Vec<Request> {
    let (broker, epochs) = (registered(), epochs());
    vec![
        Request::BeginEpochs { broker, epochs },
        Request::DescribeRecovery,
    ]
}

pub(super) fn responses() -> Vec<Response> {
    let outcomes = vec![
        EpochOutcome::Begun,
        EpochOutcome::Truncate(7),
        EpochOutcome::Stale,
    ];
    let recovery = PartitionRecovery {
        topic: TOPIC,
        partition: 2,
        awaited: Some(vec![BROKER]),
        lost_from: Some(40),
    };
    vec![
        Response::EpochsBegun(outcomes),
        Response::Recovery(vec![recovery]),
    ]
}

pub(super) fn command() -> MetaCommand {
    let (broker, epochs) = (registered(), epochs());
    MetaCommand::BeginEpochs { broker, epochs }
}

/// A partition whose leader has begun its epoch.
pub(super) fn state() -> MetaState {
    let mut image = meta_state().image().clone();
    image.feature_level = Level::RECOVERY;
    image.brokers.insert(BROKER, broker());
    let mut topic = super::values::topic();
    let record = &mut topic.partitions[0];
    (record.replicas, record.in_sync) = (vec![BROKER, BrokerId(9)], vec![BROKER]);
    (record.leader, record.leader_epoch) = (Some(BROKER), LeaderEpoch(3));
    image.topics.insert(TOPIC, topic);
    let mut state = MetaState::of(image);
    let (response, _) = state.apply(Position { term: 3, index: 90 }, &command());
    assert_eq!(response, Response::EpochsBegun(vec![EpochOutcome::Begun]));
    state
}
