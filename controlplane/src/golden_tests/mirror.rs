//! Samples of what mirrors store and send.

use super::values::TOPIC;
use crate::command::{MetaCommand, OffsetsCommand};
use control_api::groups::PartitionOffset;
use control_api::handover::Rewind;
use control_api::ids::{LeaderEpoch, TopicId};
use control_api::image::MetadataEvent;
use control_api::message::{NewTopic, Request, Response};
use control_api::mirror::{
    Drain, ImportKind, ImportedOffsets, LastEpoch, Mirror, MirrorChange, MirrorDefinition,
    MirrorFilter, MirrorReport, MirrorState, MirrorStatus, MirroredTopic, MirroredTopicStatus,
    NewMirroredTopic, Progress, StopReason,
};

pub(super) const IMAGE: &str = "image-MetadataImage-Mirrors.3";
pub(super) const ROLLBACK_COMMAND: &str = "meta-command-RollBack.1";
pub(super) const ROLLBACK_EVENT: &str = "event-RolledBack.2";
const DRAIN: Drain = Drain {
    index: 500,
    ignores_groups: true,
    includes_all: false,
};
const SOURCE_ID: TopicId = TopicId([9; 16]);

fn name() -> String {
    "kafka".to_owned()
}

pub(super) fn mirror() -> Mirror {
    Mirror {
        definition: MirrorDefinition {
            bootstrap: vec!["kafka-1:9093".to_owned()],
            client_config: Some("/etc/millrace/kafka.properties".to_owned()),
            filter: MirrorFilter {
                topics: vec!["orders.*".to_owned()],
                excluded_topics: vec![".*-tmp".to_owned()],
                groups: vec!["billing".to_owned()],
            },
            replication_factor: Some(3),
            copies_acls: true,
            copies_quotas: false,
        },
        source_cluster_id: "source".to_owned(),
        is_paused: true,
        bytes_per_second: 1 << 20,
        skips_expired: false,
        promoted: ["orders-old".to_owned()].into(),
        copied_acls: [7, u64::MAX].into(),
    }
}

pub(super) fn topic() -> MirroredTopic {
    MirroredTopic {
        mirror: name(),
        source_id: SOURCE_ID,
        state: MirrorState::Draining(DRAIN),
        first_offsets: [(1, 70)].into(),
        stopped: (0..).zip(StopReason::VALUES).collect(),
        current_as_of_ms: 1_700_000_005_000,
        last_epochs: [(
            1,
            LastEpoch {
                end: 70,
                source_epoch: 4,
            },
        )]
        .into(),
        awaited_cuts: Default::default(),
        cuts: Default::default(),
        rewinds: Default::default(),
        is_frozen: false,
    }
}

fn change() -> MirrorChange {
    MirrorChange::Promote {
        drain: DRAIN,
        topics: vec![(TOPIC, 900)],
    }
}

pub(super) fn handed_over() -> MirroredTopic {
    let cut = LastEpoch {
        end: 80,
        source_epoch: 5,
    };
    let rewind = Rewind {
        offset: 20,
        epoch: LeaderEpoch(2),
    };
    MirroredTopic {
        awaited_cuts: [(0, LeaderEpoch(6))].into(),
        cuts: [(1, cut)].into(),
        rewinds: [(0, rewind), (1, rewind)].into(),
        is_frozen: true,
        ..topic()
    }
}

fn new_topics() -> Vec<NewMirroredTopic> {
    let topic = NewTopic {
        name: "orders".to_owned(),
        id: TOPIC,
        partitions: 4,
        replication_factor: 3,
        assignment: Vec::new(),
        configs: Default::default(),
    };
    vec![NewMirroredTopic {
        topic,
        source_id: SOURCE_ID,
        first_offsets: [(1, 70)].into(),
        created_ms: 1_700_000_005_000,
    }]
}

pub(super) fn report() -> MirrorReport {
    MirrorReport {
        progress: Some(Progress {
            lags: vec![(TOPIC, 40)],
            seconds_left: Some(3),
            lag_seconds: Some(12),
            lag_bytes: Some(4_096),
        }),
        problems: vec!["denied".to_owned()],
        waiting: vec!["members".to_owned()],
        notes: vec!["quotas".to_owned()],
    }
}

fn imports() -> Vec<ImportedOffsets> {
    let offset = PartitionOffset {
        topic: TOPIC,
        partition: 3,
        offset: 400,
        leader_epoch: -1,
        metadata: "note".to_owned(),
        timestamp_ms: 1_700_000_006_000,
        retention_ms: -1,
    };
    vec![ImportedOffsets {
        group: "billing".to_owned(),
        sequence: 2 << 40,
        offsets: vec![offset],
        removed: vec![(TOPIC, 1)],
        kind: ImportKind::ShareStarts,
    }]
}

pub(super) fn requests() -> Vec<Request> {
    vec![
        Request::ChangeMirror {
            name: name(),
            change: change(),
        },
        Request::AddMirroredTopics {
            name: name(),
            topics: new_topics(),
        },
        Request::ReportMirror {
            name: name(),
            report: report(),
        },
        Request::DescribeMirrors,
        Request::ImportOffsets(imports()),
    ]
}

pub(super) fn response() -> Response {
    let topics = vec![MirroredTopicStatus {
        id: TOPIC,
        name: "orders".to_owned(),
        partitions: 9,
        record: handed_over(),
    }];
    Response::Mirrors(vec![MirrorStatus {
        name: name(),
        mirror: mirror(),
        topics,
        report: Some(report()),
        report_age_ms: 100,
        progress_age_ms: 200,
    }])
}

pub(super) fn commands() -> Vec<MetaCommand> {
    vec![
        MetaCommand::ChangeMirror {
            name: name(),
            change: change(),
        },
        MetaCommand::AddMirroredTopics {
            name: name(),
            topics: new_topics(),
        },
    ]
}

pub(super) fn offsets_command() -> OffsetsCommand {
    OffsetsCommand::ImportOffsets(imports())
}

pub(super) fn rollback_command() -> MetaCommand {
    MetaCommand::ChangeMirror {
        name: String::new(),
        change: MirrorChange::SetRolledBack {
            topic: TOPIC,
            is_rolled_back: true,
        },
    }
}

pub(super) fn rollback_event() -> MetadataEvent {
    MetadataEvent::MirroredTopicChanged {
        topic: TOPIC,
        record: Some(MirroredTopic {
            state: MirrorState::RolledBack { end_sum: Some(900) },
            ..topic()
        }),
    }
}

pub(super) fn events() -> Vec<MetadataEvent> {
    vec![
        MetadataEvent::MirrorChanged {
            name: name(),
            record: Some(mirror()),
        },
        MetadataEvent::MirroredTopicChanged {
            topic: TOPIC,
            record: Some(topic()),
        },
    ]
}
