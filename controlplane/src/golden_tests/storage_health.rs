//! Samples of lost data and stray partitions (feature level 10).

use super::values::{BROKER, TOPIC, meta_state, partition, registered, topic};
use crate::command::MetaCommand;
use crate::meta::MetaState;
use control_api::ids::{LeaderEpoch, Position};
use control_api::image::{PartitionRecord, TopicRecord};
use control_api::level::Level;
use control_api::message::{Request, Response};
use control_api::replica_health::{LogPosition, ReplicaEvent, ReplicaReport, ReplicaReports};
use control_api::storage_health::{StorageChange, StrayTotals};

const STRAYS: StorageChange = StorageChange::ReportStrays {
    broker: BROKER,
    totals: StrayTotals {
        partitions: 3,
        bytes: 70_000,
    },
};

pub(super) fn requests() -> Vec<Request> {
    vec![Request::DescribeStorage, Request::ChangeStorage(STRAYS)]
}

pub(super) fn response() -> Response {
    Response::StorageHealth(state().storage_health())
}

pub(super) fn acknowledge(index_max: u64) -> MetaCommand {
    let topic = Some(TOPIC);
    MetaCommand::ChangeStorage(StorageChange::AcknowledgeLosses { topic, index_max })
}

pub(super) fn state() -> MetaState {
    let mut state = after_loss(Level::RESOURCE_LIMITS);
    apply(&mut state, 91, &MetaCommand::ChangeStorage(STRAYS));
    state
}

/// The only replica of a partition reported a loss at index 90.
fn after_loss(level: Level) -> MetaState {
    let mut image = meta_state().image().clone();
    image.feature_level = level;
    let partitions = vec![PartitionRecord {
        replicas: vec![BROKER],
        in_sync: vec![BROKER],
        ..partition()
    }];
    image.topics.insert(
        TOPIC,
        TopicRecord {
            partitions,
            ..topic()
        },
    );
    image.brokers.insert(BROKER, super::values::broker());
    let committed = LogPosition {
        epoch: LeaderEpoch(1),
        offset: 5,
    };
    let reports = ReplicaReports {
        broker: registered(),
        shard: 0,
        sequence: 1,
        reports: vec![ReplicaReport {
            topic: TOPIC,
            partition: 0,
            event: ReplicaEvent::Incomplete { committed },
        }],
    };
    let mut state = MetaState::of(image);
    apply(&mut state, 90, &MetaCommand::ReportReplicas(reports));
    state
}

fn apply(state: &mut MetaState, index: u64, command: &MetaCommand) {
    let (response, _) = state.apply(Position { term: 3, index }, command);
    assert!(!matches!(response, Response::Error(_)), "{response:?}");
}

#[test]
fn no_loss_is_stored_below_level_10() {
    assert_eq!(after_loss(Level(9)).loss_count(), 0);
}

#[test]
fn a_loss_ends_with_its_topic_or_with_an_acknowledgement_that_covers_it() {
    for (command, left) in [
        (acknowledge(89), 1),
        (acknowledge(90), 0),
        (MetaCommand::DeleteTopics(vec![TOPIC]), 0),
    ] {
        let mut state = state();
        apply(&mut state, 92, &command);
        assert_eq!(state.loss_count(), left, "{command:?}");
    }
}
