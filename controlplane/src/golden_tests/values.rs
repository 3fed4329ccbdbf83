//! One of each kind, with something in every field.

use crate::command::{
    Commit, ExpiredGroup, Expiry, GroupClaim, GroupDeletion, MetaCommand, OffsetsCommand,
    RegisteredBroker,
};
use crate::meta::MetaState;
use crate::offsets::{OffsetsImage, OffsetsState};
use control_api::clock::ClockBounds;
use control_api::groups::{GroupSummaries, GroupSummary, LogEnd};
use control_api::heartbeat::HeartbeatResponse;
use control_api::ids::{
    BrokerEpoch, BrokerId, DiskId, Incarnation, LeaderEpoch, PartitionEpoch, Position, TopicId,
};
use control_api::image::{
    BrokerRecord, CoordinatorRecord, MetadataEvent, MetadataImage, PartitionRecord, TopicRecord,
};
use control_api::level::{Level, Levels};
use control_api::map::Map;
use control_api::message::{
    BrokerDisk, BrokerHeartbeat, BrokerRegistration, CommittedOffset, ConfigChange,
    ConfigOperation, ConfigResource, ControlError, MetadataUpdate, NewPartitions, NewTopic,
    NodeStatus, OffsetSelection, QuorumChange, QuorumMember, QuorumStatus, RaftGroupStatus,
    Request, Response,
};
use control_api::partitions::{
    ElectionRefusal, InSyncChange, InSyncRefusal, OngoingReassignment, Reassignment,
    ReassignmentRefusal,
};
pub(super) use groups::{changes_in_parts, group_config_change, group_event, image_with_groups};
use groups::{claim, group_changes};
use std::collections::BTreeMap;

mod groups;

pub(super) const TOPIC: TopicId = TopicId([7; 16]);
pub(super) const BROKER: BrokerId = BrokerId(4);
pub(super) const EPOCH: BrokerEpoch = BrokerEpoch(9);
pub(super) const CLOCK: ClockBounds = ClockBounds {
    earliest_ms: 1_700_000_000_000,
    latest_ms: 1_700_000_000_010,
};
const FIRST: Levels = Levels {
    min: Level(1),
    max: Level(1),
};

fn text(text: &str) -> String {
    text.to_owned()
}

fn configs() -> BTreeMap<String, String> {
    BTreeMap::from([(text("retention.ms"), text("1000"))])
}

pub(super) fn registration() -> BrokerRegistration {
    BrokerRegistration {
        id: BROKER,
        incarnation: Incarnation([3; 16]),
        host: text("broker.example"),
        port: 9092,
        rack: Some(text("rack")),
        version: text("1.0.0"),
        cluster_id: text("mQxNyM-0RYK1AUOhzXb8dw"),
        levels: FIRST,
        disk: Some(BrokerDisk {
            id: DiskId([8; 16]),
            lost_power: true,
        }),
    }
}

pub(super) fn registered() -> RegisteredBroker {
    RegisteredBroker {
        id: BROKER,
        epoch: EPOCH,
    }
}

fn new_topic() -> NewTopic {
    NewTopic {
        name: text("orders"),
        id: TOPIC,
        partitions: 3,
        replication_factor: 1,
        assignment: vec![vec![BROKER], vec![BrokerId(5)]],
        configs: configs(),
    }
}

fn new_partitions() -> NewPartitions {
    NewPartitions {
        topic: TOPIC,
        count: 4,
        assignment: vec![vec![BROKER]],
    }
}

fn config_changes() -> Vec<ConfigChange> {
    let operations = vec![
        ConfigOperation::Set(text("retention.ms"), text("5")),
        ConfigOperation::Delete(text("segment.ms")),
        ConfigOperation::Append(text("cleanup.policy"), text("delete")),
        ConfigOperation::Subtract(text("cleanup.policy"), text("compact")),
    ];
    let resources = [
        ConfigResource::Topic(TOPIC),
        ConfigResource::Broker(Some(BROKER)),
        ConfigResource::Broker(None),
    ];
    let change = |resource| ConfigChange {
        resource,
        operations: operations.clone(),
        replace_all: true,
    };
    resources.into_iter().map(change).collect()
}

fn in_sync_changes() -> Vec<InSyncChange> {
    vec![InSyncChange {
        topic: TOPIC,
        partition: 2,
        leader_epoch: LeaderEpoch(6),
        partition_epoch: PartitionEpoch(7),
        in_sync: vec![registered()],
    }]
}

fn reassignments() -> Vec<Reassignment> {
    let to = |replicas| Reassignment {
        topic: TOPIC,
        partition: 0,
        replicas,
    };
    vec![to(Some(vec![BROKER])), to(None)]
}

pub(super) fn requests() -> Vec<Request> {
    let beat = BrokerHeartbeat {
        id: BROKER,
        epoch: EPOCH,
        metadata_index: 77,
        wants_shutdown: true,
        goodbye: false,
        clock_ms: Some(1_700_000_000_000),
        refuses_acls: true,
        round_trip_micros: 70_000,
    };
    vec![
        Request::RegisterBroker(registration()),
        Request::Heartbeat(beat),
        Request::WatchMetadata {
            from: Position { term: 3, index: 12 },
        },
        Request::CreateTopics {
            topics: vec![new_topic()],
            validate_only: true,
        },
        Request::DeleteTopics {
            topics: vec![TOPIC],
        },
        Request::CreatePartitions {
            topics: vec![new_partitions()],
            validate_only: true,
        },
        Request::AlterConfigs {
            changes: config_changes(),
            validate_only: true,
        },
        Request::AllocateProducerIds {
            broker: BROKER,
            epoch: EPOCH,
        },
        Request::FetchOffsets {
            group: text("billing"),
            which: OffsetSelection::Partitions(vec![(TOPIC, 2)]),
        },
        Request::Status,
        Request::MetadataIndex,
        Request::Barrier { group: 1 },
        Request::ListGroups {
            after: Some(text("billing")),
        },
        Request::DescribeQuorum {
            group: 1,
            by_leader: true,
        },
        Request::ChangeQuorum {
            group: 1,
            change: QuorumChange::Add {
                node: 4,
                disk: Some(0xabc),
                address: text("four:9093"),
            },
        },
        Request::RaiseFeatureLevel {
            level: Level(1),
            validate_only: true,
        },
        Request::UnregisterBroker { broker: BROKER },
        Request::AlterPartitions {
            broker: registered(),
            changes: in_sync_changes(),
        },
        Request::ElectLeaders {
            partitions: Some(vec![(TOPIC, 2)]),
            unclean: true,
        },
        Request::ReassignPartitions {
            partitions: reassignments(),
        },
        Request::ListReassignments,
        Request::PartitionsFailed {
            broker: registered(),
            partitions: vec![(TOPIC, 2)],
        },
        Request::SummarizeGroups {
            groups: vec![text("billing")],
        },
        groups::page_request(),
        Request::ClaimCoordinators(vec![claim()]),
        Request::ChangeGroups(group_changes()),
        Request::ReportLogEnds(vec![LogEnd {
            topic: TOPIC,
            partition: 2,
            log_start: 7,
            offset: 42,
            expiring_end: 0,
        }]),
    ]
}

fn every_error() -> Vec<ControlError> {
    let why = || text("why");
    vec![
        ControlError::NotLeader {
            leader: Some(text("b:2")),
        },
        ControlError::Unavailable,
        ControlError::TopicExists,
        ControlError::UnknownTopic,
        ControlError::InvalidTopic(why()),
        ControlError::InvalidPartitions(why()),
        ControlError::InvalidReplicationFactor(why()),
        ControlError::InvalidAssignment(why()),
        ControlError::InvalidConfig(why()),
        ControlError::InvalidRequest(why()),
        ControlError::DuplicateBroker,
        ControlError::StaleBrokerEpoch,
        ControlError::UnknownBroker,
        ControlError::WrongCluster(why()),
        ControlError::FencedCommit,
        ControlError::UnsupportedVersion,
        ControlError::UnknownGroup,
        ControlError::LimitReached(why()),
        ControlError::UnsupportedLevel(why()),
    ]
}

pub(super) fn responses() -> Vec<Response> {
    let offset = CommittedOffset {
        topic: TOPIC,
        partition: 2,
        offset: 42,
        leader_epoch: 6,
        metadata: text("of the consumer"),
        timestamp_ms: 1_700_000_000_000,
    };
    let group = RaftGroupStatus {
        name: text("meta"),
        role: text("leader"),
        leader: Some(1),
        term: 3,
        last_log_index: 20,
        applied_index: 19,
        follower_lag: vec![(2, 1)],
        has_majority: true,
        voters: vec![(1, text("a:1"))],
        snapshot_index: 10,
        snapshot_age_ms: Some(5_000),
        digests: vec![(19, 0xdead_beef)],
    };
    let status = NodeStatus {
        node: 1,
        version: text("1.0.0"),
        groups: vec![group],
        image: image(),
        feature_level: Level(1),
        levels: FIRST,
        last_beats_ms: vec![(BROKER, 120)],
        offset_groups: 1,
        committed_offsets: 2,
    };
    let done = every_error().into_iter().map(Err).chain([Ok(())]);
    vec![
        Response::Error(ControlError::TopicExists),
        Response::Registered {
            epoch: EPOCH,
            cluster_id: text("mQxNyM-0RYK1AUOhzXb8dw"),
        },
        Response::Heartbeat(HeartbeatResponse {
            fenced: true,
            may_shut_down: false,
            metadata_index: 77,
            lease_ms: 500,
            clock: Some(CLOCK),
        }),
        Response::Topics(vec![Ok(topic()), Err(ControlError::TopicExists)]),
        Response::Done(done.collect()),
        Response::ProducerIds {
            first: 1_000,
            count: 1_000,
        },
        Response::Offsets(vec![offset]),
        Response::Status(Box::new(status)),
        Response::MetadataIndex(77),
        Response::Groups(GroupSummaries(vec![GroupSummary {
            name: text("billing"),
            offsets: 2,
            is_consumer: true,
            protocol_type: Some(text("consumer")),
            members: 1,
        }])),
        Response::Quorum(QuorumStatus {
            leader: Some(1),
            term: 3,
            changed_at: (3, 40),
            committed_index: 77,
            last_index: 78,
            members: vec![QuorumMember {
                node: 4,
                disk: 0xabc,
                address: text("four:9093"),
                votes: true,
                last_index: Some(77),
                silent_ms: Some(12),
            }],
        }),
        Response::Pending(text("it is behind")),
        Response::PartitionsAltered(vec![
            Ok(PartitionEpoch(8)),
            Err(InSyncRefusal::UnknownPartition),
            Err(InSyncRefusal::FencedLeaderEpoch),
            Err(InSyncRefusal::NotLeader),
            Err(InSyncRefusal::PartitionChanged),
            Err(InSyncRefusal::WithoutLeader),
            Err(InSyncRefusal::Ineligible(BROKER)),
        ]),
        Response::LeadersElected(vec![
            (TOPIC, 0, Ok(())),
            (TOPIC, 1, Err(ElectionRefusal::UnknownPartition)),
            (TOPIC, 2, Err(ElectionRefusal::NotNeeded)),
            (TOPIC, 3, Err(ElectionRefusal::PreferredNotAvailable)),
            (TOPIC, 4, Err(ElectionRefusal::NobodyAvailable)),
        ]),
        Response::PartitionsReassigned(vec![
            Ok(()),
            Err(ReassignmentRefusal::UnknownPartition),
            Err(ReassignmentRefusal::NotUnderWay),
            Err(ReassignmentRefusal::InvalidReplicas),
        ]),
        Response::Reassignments(vec![OngoingReassignment {
            topic: TOPIC,
            partition: 0,
            replicas: [6, 4, 5].map(BrokerId).into(),
            adding: vec![BrokerId(6)],
            removing: vec![BROKER, BrokerId(5)],
        }]),
        groups::page_response(),
    ]
}

pub(super) fn broker() -> BrokerRecord {
    BrokerRecord {
        id: BROKER,
        epoch: EPOCH,
        incarnation: Incarnation([3; 16]),
        host: text("broker.example"),
        port: 9092,
        rack: Some(text("rack")),
        version: text("1.0.0"),
        fenced: true,
        shutting_down: false,
        levels: FIRST,
    }
}

pub(super) fn partition() -> PartitionRecord {
    PartitionRecord {
        replicas: vec![BROKER, BrokerId(5)],
        in_sync: vec![BROKER],
        leader: Some(BROKER),
        leader_epoch: LeaderEpoch(6),
        partition_epoch: PartitionEpoch(7),
    }
}

pub(super) fn topic() -> TopicRecord {
    TopicRecord {
        id: TOPIC,
        name: text("orders"),
        partitions: vec![partition()],
        configs: configs(),
    }
}

fn coordinator() -> CoordinatorRecord {
    CoordinatorRecord {
        owner: Some(BROKER),
        epoch: 8,
    }
}

pub(super) fn events() -> Vec<MetadataEvent> {
    vec![
        MetadataEvent::ClusterIdSet(text("mQxNyM-0RYK1AUOhzXb8dw")),
        MetadataEvent::BrokerChanged(broker()),
        MetadataEvent::BrokerRemoved(BROKER),
        MetadataEvent::TopicCreated(topic()),
        MetadataEvent::TopicDeleted(TOPIC),
        MetadataEvent::PartitionChanged {
            topic: TOPIC,
            partition: 0,
            record: partition(),
        },
        MetadataEvent::PartitionsAdded {
            topic: TOPIC,
            first: 1,
            records: vec![partition()],
        },
        MetadataEvent::TopicConfigsChanged {
            topic: TOPIC,
            configs: configs(),
        },
        MetadataEvent::BrokerConfigsChanged {
            broker: None,
            configs: configs(),
        },
        MetadataEvent::CoordinatorChanged {
            shard: 3,
            record: coordinator(),
        },
        MetadataEvent::NextProducerId(2_000),
        MetadataEvent::FeatureLevelSet(Level(1)),
    ]
}

pub(super) fn image() -> MetadataImage {
    MetadataImage {
        successions: Default::default(),
        erased_topics: Default::default(),
        undeletions: Default::default(),
        index: 77,
        term: 3,
        cluster_id: text("mQxNyM-0RYK1AUOhzXb8dw"),
        brokers: BTreeMap::from([(BROKER, broker())]),
        topics: Map::from_iter([(TOPIC, topic())]),
        topic_ids: Map::from_iter([(text("orders"), TOPIC)]),
        default_min_isrs: Map::default(),
        manual_topics: Map::default(),
        wanted_factors: Map::default(),
        restore: Default::default(),
        broker_configs: BTreeMap::from([(Some(BROKER), configs()), (None, configs())]),
        group_configs: Map::default(),
        coordinators: vec![coordinator()],
        next_producer_id: 2_000,
        feature_level: Level(1),
        security: Default::default(),
        replica_states: Default::default(),
        store_claims: Default::default(),
        deleted_topics: Default::default(),
        mirrors: Default::default(),
        backup: Default::default(),
    }
}

pub(super) fn updates() -> Vec<MetadataUpdate> {
    vec![
        MetadataUpdate::Snapshot(image()),
        MetadataUpdate::Delta {
            at: Position { term: 3, index: 78 },
            events: events(),
        },
        MetadataUpdate::Replacement(image()),
        MetadataUpdate::KeepAlive {
            at: Position { term: 3, index: 79 },
            digest: image().digest(),
        },
    ]
}

pub(super) fn meta_commands() -> Vec<MetaCommand> {
    let registered = registered();
    vec![
        MetaCommand::Bootstrap {
            cluster_id: text("mQxNyM-0RYK1AUOhzXb8dw"),
            feature_level: Level(1),
        },
        MetaCommand::RegisterBroker(registration()),
        MetaCommand::FenceBroker(registered),
        MetaCommand::UnfenceBroker(registered),
        MetaCommand::ShutDownBroker(registered),
        MetaCommand::CreateTopics(vec![new_topic()]),
        MetaCommand::DeleteTopics(vec![TOPIC]),
        MetaCommand::CreatePartitions(vec![new_partitions()]),
        MetaCommand::AlterConfigs {
            changes: config_changes(),
            list_defaults: BTreeMap::from([(text("cleanup.policy"), text("delete"))]),
        },
        MetaCommand::AllocateProducerIds(registered),
        MetaCommand::RaiseFeatureLevel(Level(1)),
        MetaCommand::UnregisterBroker(registered),
        MetaCommand::AlterPartitions {
            broker: registered,
            changes: in_sync_changes(),
        },
        MetaCommand::ElectLeaders {
            partitions: Some(vec![(TOPIC, 2)]),
            unclean: true,
        },
        MetaCommand::ReassignPartitions(reassignments()),
        MetaCommand::PartitionsFailed {
            broker: registered,
            partitions: vec![(TOPIC, 2)],
        },
    ]
}

fn commits() -> OffsetsCommand {
    OffsetsCommand::Commit {
        groups: vec![GroupClaim {
            group: text("billing"),
            coordinator_epoch: 8,
            generation: 5,
        }],
        commits: vec![Commit {
            claim: 0,
            topic: TOPIC,
            partition: 2,
            offset: 42,
            leader_epoch: 6,
            metadata: text("of the consumer"),
            timestamp_ms: 1_700_000_000_000,
            retention_ms: 60_000,
        }],
    }
}

pub(super) fn offsets_commands() -> Vec<OffsetsCommand> {
    vec![
        commits(),
        groups::expire_unsubscribed(),
        OffsetsCommand::DeleteOffsets {
            group: text("billing"),
            coordinator_epoch: 8,
            partitions: vec![(TOPIC, 2)],
        },
        OffsetsCommand::ForgetTopics(vec![TOPIC]),
        OffsetsCommand::DeleteGroups(vec![GroupDeletion {
            group: text("billing"),
            coordinator_epoch: 8,
        }]),
        OffsetsCommand::ExpireOffsets {
            expiry: Expiry {
                now_ms: 1_700_000_000_000,
                retention_ms: 1_000,
            },
            groups: vec![ExpiredGroup {
                group: text("billing"),
                partitions: vec![(TOPIC, 2)],
            }],
        },
        OffsetsCommand::RaiseFeatureLevel(Level(1)),
        OffsetsCommand::ClaimCoordinators(vec![claim()]),
        OffsetsCommand::ChangeGroups(group_changes()),
    ]
}

/// With all that may be known beside the metadata: broker 4 has come with another disk, on which the log has failed, 5 is eligible, a replica
/// is on its way to 7, and a topic was deleted.
pub(super) fn meta_state() -> MetaState {
    let mut image = image();
    image.feature_level = Level(4);
    let (six, seven) = (BrokerId(6), BrokerId(7));
    for (id, fenced) in [(six, false), (seven, true)] {
        let known = BrokerRecord {
            id,
            fenced,
            ..broker()
        };
        image.brokers.insert(id, known);
    }
    let replicas = vec![BROKER, BrokerId(5), six];
    let partition = PartitionRecord {
        in_sync: replicas.clone(),
        replicas,
        ..partition()
    };
    let topic = TopicRecord {
        partitions: vec![partition],
        configs: BTreeMap::from([(text("min.insync.replicas"), text("2"))]),
        ..topic()
    };
    image.topics.insert(TOPIC, topic);
    let mut state = MetaState::of(image);
    let with_disk = |number| BrokerRegistration {
        levels: Levels {
            min: Level(1),
            max: Level(4),
        },
        disk: Some(BrokerDisk {
            id: DiskId([number; 16]),
            lost_power: false,
        }),
        ..registration()
    };
    let short_lived = TopicId([9; 16]);
    let new = NewTopic {
        name: text("short-lived"),
        id: short_lived,
        assignment: vec![vec![six]],
        ..new_topic()
    };
    let moved = Reassignment {
        topic: TOPIC,
        partition: 0,
        replicas: Some(vec![six, seven]),
    };
    let commands = [
        MetaCommand::RegisterBroker(with_disk(7)),
        MetaCommand::RegisterBroker(with_disk(8)),
        MetaCommand::PartitionsFailed {
            broker: registered(),
            partitions: vec![(TOPIC, 0)],
        },
        MetaCommand::ReassignPartitions(vec![moved]),
        MetaCommand::CreateTopics(vec![new]),
        MetaCommand::DeleteTopics(vec![short_lived]),
    ];
    for (index, command) in (78..).zip(&commands) {
        state.apply(Position { term: 3, index }, command);
    }
    state
}

pub(super) fn offsets_image() -> OffsetsImage {
    let mut state = OffsetsState::default();
    state.apply(&commits());
    state.apply(&OffsetsCommand::RaiseFeatureLevel(Level(5)));
    state.apply(&OffsetsCommand::ClaimCoordinators(vec![claim()]));
    state.apply(&OffsetsCommand::ChangeGroups(group_changes()));
    state.to_image()
}
