//! Samples of the backup's calls, command and event (feature level 12).

use super::golden;
use super::values::{TOPIC, image, registered};
use crate::command::MetaCommand;
use control_api::backup::{
    BackupChange, BackupDeletion, BackupImage, BackupReport, BackupSummary, LoadPlan, LostCopies,
    TopicLoad,
};
use control_api::codec;
use control_api::failures::FailureKind;
use control_api::ids::TopicId;
use control_api::image::MetadataEvent;
use control_api::level::Level;
use control_api::message::{NewTopic, Request};
use control_api::replica_state::ReplicaState;
use control_api::tiering::ObjectId;

const NEW_TOPIC: TopicId = TopicId([5; 16]);
const PLAN: LoadPlan = LoadPlan {
    object: ObjectId {
        sequence: 27,
        random: 0x0123_4567_89ab_cdef,
    },
    bytes: 9_000,
    lost_copies: 1,
    recovery_point_ms: 1_700_000_000_000,
};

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
        plans: [(NEW_TOPIC, PLAN)].into(),
    })
}

pub(super) fn requests() -> Vec<Request> {
    let resolved = Request::ResolveFailure {
        broker: registered().id,
        kind: FailureKind::ObjectStore,
        text: "backup late: ".to_owned(),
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
        plan: Some(PLAN),
        is_finished: true,
    };
    MetadataEvent::BackupChanged(BackupImage {
        sequence: 27,
        summary: Some(summary()),
        deletions: vec![(95, deletion()), (96, BackupDeletion::Everything)],
        loads: [(NEW_TOPIC, load)].into(),
    })
}

#[test]
fn every_change_of_the_backup_is_still_read() {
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
    };
    let loss = BackupChange::RecordLoss {
        broker: registered().id,
        topic: TOPIC,
        partition: 1,
    };
    for (name, change) in [
        ("Delete", BackupChange::Delete(deletion())),
        ("BeginLoad", load),
        ("FinishLoad", BackupChange::FinishLoad(NEW_TOPIC)),
        ("FinishRestore", BackupChange::FinishRestore { sequence: 9 }),
        ("RecordLoss", loss),
    ] {
        let command = MetaCommand::ChangeBackup(change);
        let bytes = codec::encode_at(Level::SAFE_DEFAULTS, &command);
        let file = format!("backup-change-{name}.1");
        assert_eq!(golden(&file, || bytes.clone()), bytes);
        assert_eq!(codec::decode(&bytes), Ok(command));
    }
}

#[test]
fn an_image_with_a_backup_is_still_read() {
    let mut image = image();
    image.feature_level = Level::SAFE_DEFAULTS;
    let damage = MetadataEvent::ReplicaStateChanged {
        topic: TOPIC,
        partition: 0,
        state: ReplicaState {
            damage_index: 70,
            ..ReplicaState::default()
        },
    };
    let before = image.digest();
    let growth = image.apply(image.position(), &[event(), damage]);
    assert_eq!(before.wrapping_add(growth), image.digest());
    let bytes = codec::encode_at(Level::SAFE_DEFAULTS, &image);
    assert_eq!(golden("backup-image.3", || bytes.clone()), bytes);
    assert_eq!(codec::decode(&bytes), Ok(image));
}
