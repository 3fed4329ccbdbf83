//! Samples of the backup's calls, command and event (feature level 12).

use super::values::{TOPIC, registered};
use crate::command::MetaCommand;
use control_api::backup::{
    BackupChange, BackupDeletion, BackupImage, BackupReport, BackupSummary, EarlierTopic,
    HistoryRange, LoadPlan, LostCopies, TopicLoad,
};
use control_api::failures::FailureKind;
use control_api::ids::TopicId;
use control_api::image::MetadataEvent;
use control_api::message::{NewTopic, Request};
use control_api::replica_state::ReplicaState;
use control_api::tiering::ObjectId;

const NEW_TOPIC: TopicId = TopicId([5; 16]);

fn plan() -> LoadPlan {
    let earlier = EarlierTopic {
        snapshot: 20,
        partitions: 2,
        behind_partitions: 1,
        configs: [("cleanup.policy".to_owned(), "compact".to_owned())].into(),
        lacks_offsets: true,
        ends: vec![70, 0],
    };
    LoadPlan {
        object: ObjectId {
            sequence: 27,
            random: 0x0123_4567_89ab_cdef,
        },
        bytes: 9_000,
        lost_copies: 1,
        recovery_point_ms: 1_700_000_000_000,
        earlier: Some(earlier),
    }
}

fn summary() -> BackupSummary {
    let lost = LostCopies {
        count: 2,
        bytes: 9_000,
        index: 80,
    };
    BackupSummary {
        recovery_point_ms: 1_700_000_001_000,
        partitions: 3,
        bytes: 70_000,
        lost: [(TOPIC, lost)].into(),
        history: Some(HistoryRange {
            start_ms: 1_699_999_000_000,
            end_ms: 1_700_000_001_100,
        }),
    }
}

fn deletion() -> BackupDeletion {
    BackupDeletion::LostCopies {
        topics: vec![TOPIC],
        index_max: 80,
    }
}

fn report() -> BackupChange {
    BackupChange::Report(BackupReport {
        sequence: 27,
        index: 90,
        summary: Some(summary()),
        plans: [(NEW_TOPIC, plan())].into(),
    })
}

pub(super) fn requests() -> Vec<Request> {
    let resolved = Request::ResolveFailure {
        broker: registered().id,
        kind: FailureKind::BackupLate,
    };
    vec![Request::ChangeBackup(report()), resolved]
}

pub(super) fn command() -> MetaCommand {
    MetaCommand::ChangeBackup(report())
}

pub(super) fn event() -> MetadataEvent {
    let load = TopicLoad {
        source: TOPIC,
        partitions: Some(vec![1]),
        at_ms: Some(1_700_000_000_500),
        plan: Some(plan()),
        loaded_partitions: 1,
        is_finished: true,
        is_completed: true,
    };
    MetadataEvent::BackupChanged(BackupImage {
        sequence: 27,
        summary: Some(summary()),
        deletions: vec![(95, deletion()), (96, BackupDeletion::Everything)],
        loads: [(NEW_TOPIC, load)].into(),
    })
}

/// Those that [`command`] lacks, by their names.
pub(super) fn changes() -> [(&'static str, BackupChange); 7] {
    let topic = NewTopic {
        name: "rescued".to_owned(),
        id: NEW_TOPIC,
        partitions: 2,
        replication_factor: 3,
        assignment: Vec::new(),
        configs: [("retention.ms".to_owned(), "-1".to_owned())].into(),
    };
    let load = BackupChange::BeginLoad {
        topic,
        source: TOPIC,
        partitions: Some(vec![1]),
        at_ms: Some(1_700_000_000_500),
    };
    let progress = BackupChange::ReportProgress {
        topic: NEW_TOPIC,
        partitions: 1,
    };
    let loss = BackupChange::RecordLoss {
        broker: registered().id,
        topic: TOPIC,
        partition: 1,
    };
    [
        ("Delete", BackupChange::Delete(deletion())),
        ("BeginLoad", load),
        ("FinishLoad", BackupChange::FinishLoad(NEW_TOPIC)),
        ("FinishRestore", BackupChange::FinishRestore { sequence: 9 }),
        ("RecordLoss", loss),
        ("ReportProgress", progress),
        ("CompleteRestore", BackupChange::CompleteRestore(NEW_TOPIC)),
    ]
}

pub(super) fn damage() -> MetadataEvent {
    MetadataEvent::ReplicaStateChanged {
        topic: TOPIC,
        partition: 0,
        state: ReplicaState {
            damage_index: 70,
            ..ReplicaState::default()
        },
    }
}
