//! Samples of what restores a topic to a time, and of the backup of running controllers.

use super::files::golden;
use super::values::{TOPIC, meta_state};
use crate::backup::backup_file::QuorumStates;
use crate::command::{MetaCommand, OffsetsCommand};
use crate::meta::MetaState;
use crate::offsets::export;
use control_api::backup::RestoredOffsets;
use control_api::ids::{Position, TopicId};
use control_api::image::MetadataEvent;
use control_api::level::Level;
use control_api::message::{CommittedOffset, Request, Response};
use control_api::offsets_export::ExportPage;
use control_api::quorum_backup::{RestoreStep, StatePart};
use control_api::tiering::OffsetPage;

fn offset() -> CommittedOffset {
    CommittedOffset {
        topic: TOPIC,
        partition: 1,
        offset: 400,
        leader_epoch: 2,
        metadata: "note".to_owned(),
        timestamp_ms: 9,
    }
}

fn restored_offsets() -> RestoredOffsets {
    let page = OffsetPage(vec![("billing".to_owned(), vec![offset()])]);
    RestoredOffsets {
        source: TOPIC,
        topic: TopicId([5; 16]),
        ends: vec![0, 500],
        earlier: Some(ExportPage::from(page)),
        now_ms: 1_800_000_000_000,
    }
}

pub(super) fn requests() -> Vec<Request> {
    vec![
        Request::RestoreOffsets(restored_offsets()),
        Request::ReadState {
            group: 1,
            token: 7,
            position: 4,
        },
        Request::RestoreQuorum(RestoreStep::Upload {
            token: 7,
            position: 4,
            bytes: b"state".to_vec(),
        }),
    ]
}

pub(super) fn response() -> Response {
    Response::StatePart(StatePart {
        total_bytes: 9,
        bytes: b"state".to_vec(),
    })
}

pub(super) fn command() -> OffsetsCommand {
    OffsetsCommand::RestoreOffsets(restored_offsets())
}

pub(super) fn event() -> MetadataEvent {
    MetadataEvent::ManualTopicSet {
        topic: TOPIC,
        is_manual: true,
    }
}

#[test]
fn the_backup_of_running_controllers_is_still_read_and_keeps_manual_topics() {
    let mut image = meta_state().image().clone();
    image.feature_level = Level::SAFE_DEFAULTS;
    let mut meta = MetaState::of(image);
    let command = MetaCommand::SetManualTopic {
        topic: TOPIC,
        is_manual: true,
    };
    let at = Position {
        term: 9,
        index: 1_000,
    };
    meta.apply(at, &command);
    assert_eq!(meta.digest(), meta.image().digest());
    let offsets = export::import(Level::SAFE_DEFAULTS, [("billing", offset())].into_iter());
    let states = QuorumStates { meta, offsets };
    let mut bytes = golden("backup-controllers.1", || states.encode());
    let read = QuorumStates::decode(&bytes).unwrap();
    assert!(read.meta == states.meta && read.offsets == states.offsets);
    let restored = MetaState::of(read.meta.image().clone());
    assert!(restored.manual_topics().contains(&TOPIC));
    for length in 0..bytes.len() {
        assert!(QuorumStates::decode(&bytes[..length]).is_err());
    }
    bytes[40] ^= 1;
    assert!(QuorumStates::decode(&bytes).is_err());
}
