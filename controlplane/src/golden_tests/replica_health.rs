//! Samples of the replica reports of feature level 8.

use super::values::{
    BROKER, EPOCH, TOPIC, broker, meta_state, partition, registered, registration, topic,
};
use crate::command::MetaCommand;
use crate::meta::MetaState;
use control_api::ids::{BrokerId, DiskId, LeaderEpoch, Position, RegisteredBroker};
use control_api::image::{BrokerRecord, PartitionRecord, TopicRecord};
use control_api::level::{Level, Levels};
use control_api::message::{BrokerDisk, BrokerRegistration, Request, Response};
use control_api::replica_health::{
    DiskGeneration, LogPosition, LogSummary, PartitionHealth, ReplicaCheckpoint, ReplicaCondition,
    ReplicaEvent, ReplicaReport, ReplicaReports, StoredWatermark,
};

const GENERATION: DiskGeneration = DiskGeneration {
    broker_epoch: EPOCH,
    sequence: 12,
};

const CONDITION: ReplicaCondition = ReplicaCondition {
    stalled: true,
    disk_full: false,
    corrupt: false,
    diverged: true,
    uncleanable: false,
};

fn reports(broker: RegisteredBroker, leader_epoch: LeaderEpoch) -> ReplicaReports {
    let committed = LogPosition {
        epoch: leader_epoch,
        offset: 450,
    };
    let log = LogSummary {
        epochs: vec![LogPosition {
            epoch: LeaderEpoch(1),
            offset: 20,
        }],
        log_end: 100,
        lacks_prefix: true,
    };
    let events = [
        ReplicaEvent::Incomplete { committed },
        ReplicaEvent::Condition(CONDITION),
        ReplicaEvent::LogEnd { leader_epoch, log },
    ];
    let report = |event| ReplicaReport {
        topic: TOPIC,
        partition: 0,
        event,
    };
    ReplicaReports {
        broker,
        shard: 1,
        sequence: 5,
        reports: events.map(report).into(),
    }
}

pub(super) const DISK_FULL: &str = "response-ReplicaHealth-DiskFull.1";

#[test]
fn the_report_of_a_full_disk_is_still_read() {
    let mut health = health();
    health.conditions[0].1.disk_full = true;
    let response = Response::ReplicaHealth(vec![health]);
    let bytes = control_api::codec::encode_at(Level::RESOURCE_LIMITS, &response);
    let stored = super::files::golden(DISK_FULL, || bytes.clone());
    assert_eq!(stored, bytes);
    assert_eq!(control_api::codec::decode(&stored), Ok(response));
}

fn health() -> PartitionHealth {
    PartitionHealth {
        topic: TOPIC,
        partition: 2,
        unclean_epoch: Some(LeaderEpoch(6)),
        failed: vec![BrokerId(5)],
        conditions: vec![(BROKER, CONDITION)],
        absent_disks: vec![BrokerId(6)],
    }
}

pub(super) fn replica_checkpoint() -> ReplicaCheckpoint {
    let watermark = StoredWatermark {
        topic: TOPIC,
        partition: 2,
        committed: LogPosition {
            epoch: LeaderEpoch(3),
            offset: 450,
        },
    };
    ReplicaCheckpoint {
        generation: GENERATION,
        watermarks: vec![watermark],
    }
}

pub(super) fn requests() -> Vec<Request> {
    vec![
        Request::ReportDiskGeneration {
            broker: registered(),
            generation: GENERATION,
        },
        Request::ReportReplicas(reports(registered(), LeaderEpoch(3))),
        Request::DescribeReplicaHealth(Some(vec![(TOPIC, 2)])),
    ]
}

pub(super) fn responses() -> Vec<Response> {
    vec![
        Response::DiskChecked { is_older: true },
        Response::ReplicaHealth(vec![health()]),
    ]
}

pub(super) fn commands() -> Vec<MetaCommand> {
    vec![
        MetaCommand::ReportDiskGeneration {
            broker: registered(),
            generation: GENERATION,
        },
        MetaCommand::ReportReplicas(reports(registered(), LeaderEpoch(3))),
    ]
}

/// A partition without a leader at feature level 8, with something in every field of the integrity state.
pub(super) fn state() -> MetaState {
    let mut image = meta_state().image().clone();
    image.feature_level = Level::REPLICA_REPORTS;
    let replicas = vec![BROKER, BrokerId(5)];
    let partition = PartitionRecord {
        in_sync: vec![BROKER],
        leader: None,
        replicas,
        ..partition()
    };
    let leader_epoch = partition.leader_epoch;
    let partitions = vec![partition];
    image.topics.insert(
        TOPIC,
        TopicRecord {
            partitions,
            ..topic()
        },
    );
    image.brokers.insert(
        BROKER,
        BrokerRecord {
            fenced: true,
            ..broker()
        },
    );
    let with_disk = |number| BrokerRegistration {
        levels: Levels {
            min: Level(1),
            max: Level::REPLICA_REPORTS,
        },
        incarnation: broker().incarnation,
        disk: Some(BrokerDisk {
            id: DiskId([number; 16]),
            lost_power: false,
        }),
        ..registration()
    };
    let commands = [
        MetaCommand::RegisterBroker(with_disk(7)),
        MetaCommand::RegisterBroker(with_disk(8)),
        MetaCommand::ReportDiskGeneration {
            broker: registered(),
            generation: GENERATION,
        },
        MetaCommand::ReportReplicas(reports(registered(), leader_epoch)),
    ];
    let mut state = MetaState::of(image);
    for (index, command) in (90..).zip(&commands) {
        let (response, _) = state.apply(Position { term: 3, index }, command);
        assert!(!matches!(response, Response::Error(_)), "{response:?}");
    }
    assert_eq!(state.replica_health(None)[0].absent_disks, [BROKER]);
    state
}
