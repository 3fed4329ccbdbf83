//! Samples of the balancer's calls and state (feature level 10).

use super::values::{BROKER, TOPIC, broker, meta_state, partition, registered, topic};
use crate::command::MetaCommand;
use crate::meta::MetaState;
use control_api::balancing::{
    AutomaticMove, BalancerStatus, BlockedMove, BrokerLoad, DiskUse, MoveReason, MoveStatus,
    Obstacle, ShardLoad, ShardReport,
};
use control_api::ids::{BrokerId, Position};
use control_api::image::{BrokerRecord, PartitionRecord, TopicRecord};
use control_api::level::Level;
use control_api::message::{Request, Response};

pub(super) const STATE: &str = "state-MetaState-Balancing.6";

const OTHER: BrokerId = BrokerId(9);
const DISK: Option<DiskUse> = Some(DiskUse {
    capacity: 1 << 40,
    used: 1 << 33,
});

pub(super) fn requests() -> Vec<Request> {
    let report = ShardReport {
        broker: registered(),
        shard: 1,
        shards: 2,
        busy_percent: 35,
        disk: DISK,
        logs: 1,
        sizes: vec![(TOPIC, 3, 70_000)],
    };
    let (topic, is_manual) = (TOPIC, true);
    vec![
        Request::ReportLoad(report),
        Request::DescribeBalancer,
        Request::SetManualTopic { topic, is_manual },
    ]
}

pub(super) fn response() -> Response {
    let moving = |reason| MoveStatus {
        topic: TOPIC,
        partition: 3,
        from: vec![BROKER],
        to: vec![OTHER],
        reason,
        copied_bytes: 500,
        total_bytes: 70_000,
    };
    Response::Balancer(BalancerStatus {
        notes: vec!["paused".to_owned()],
        brokers: vec![BrokerLoad {
            id: BROKER,
            shards: vec![ShardLoad {
                busy_percent: 35,
                logs: 1,
            }],
            disk: DISK,
            down_ms: Some(4_000),
        }],
        moving: vec![moving(None)],
        // The reasons of feature level 10.
        proposed: MoveReason::ALL.map(Some).map(moving)[..6].to_vec(),
        blocked: vec![BlockedMove {
            topic: TOPIC,
            partition: 4,
            broker: BROKER,
            obstacle: Obstacle::NoRoom,
        }],
        blocked_count: 1,
        manual_topics: vec![TOPIC],
    })
}

pub(super) fn commands() -> Vec<MetaCommand> {
    let wanted = AutomaticMove {
        topic: TOPIC,
        partition: 0,
        partition_epoch: partition().partition_epoch,
        replicas: vec![OTHER],
        reason: MoveReason::Disk,
    };
    let (topic, is_manual) = (TOPIC, true);
    vec![
        MetaCommand::MoveReplicas(vec![wanted]),
        MetaCommand::SetManualTopic { topic, is_manual },
    ]
}

/// A partition that the balancer moves, of a topic that has become manual since.
pub(super) fn state() -> MetaState {
    let mut image = meta_state().image().clone();
    image.feature_level = Level::BALANCING;
    for id in [BROKER, OTHER] {
        let (fenced, shutting_down) = (false, false);
        let record = BrokerRecord {
            id,
            fenced,
            shutting_down,
            ..broker()
        };
        image.brokers.insert(id, record);
    }
    let partitions = vec![PartitionRecord {
        replicas: vec![BROKER],
        in_sync: vec![BROKER],
        leader: Some(BROKER),
        ..partition()
    }];
    image.topics.insert(
        TOPIC,
        TopicRecord {
            partitions,
            ..topic()
        },
    );
    let mut state = MetaState::of(image);
    for (index, command) in (90..).zip(commands()) {
        let (response, _) = state.apply(Position { term: 3, index }, &command);
        assert_eq!(response, Response::Done(vec![Ok(())]));
    }
    assert!(state.image().replica_state(TOPIC, 0).unwrap().is_automatic);
    state
}
