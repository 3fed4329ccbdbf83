//! Samples of the messages and the state that give a name another log.

use super::files::golden;
use super::values::{TOPIC, meta_state};
use crate::command::MetaCommand;
use crate::meta::MetaState;
use control_api::codec;
use control_api::ids::{BrokerId, LeaderEpoch, Position, TopicId};
use control_api::image::MetadataEvent;
use control_api::level::Level;
use control_api::message::{ConfigChange, ConfigOperation, ConfigResource, Request};
use control_api::readers::{Reader, ReaderPolicy, Readers};
use control_api::retained::{Deleter, Deletion};
use control_api::succession::{NameAssignment, Succession, SuccessionReport, UnknownEnd};
use control_api::tiering::TieredTopic;

pub(super) const STATE: &str = "state-MetaState-Succession.6";
const OTHER: TopicId = TopicId([8; 16]);

fn deleter() -> Deleter {
    Deleter {
        principal: "User:alice".to_owned(),
        client: "10.0.0.1 billing".to_owned(),
    }
}

fn assignment() -> NameAssignment {
    NameAssignment {
        topic: TOPIC,
        name: "orders".to_owned(),
        token: TopicId([9; 16]),
        replaced: Some(OTHER),
        configs: Some([("retention.ms".to_owned(), "-1".to_owned())].into()),
        readers: ReaderPolicy {
            allows_new_readers: true,
            is_open_without_acls: false,
        },
    }
}

fn report() -> SuccessionReport {
    SuccessionReport {
        topic: TOPIC,
        index: 91,
        broker: BrokerId(2),
        ends: vec![((OTHER, 0), Some(500)), ((OTHER, 1), None)],
        coordinator_shards: vec![3, 7],
    }
}

pub(super) fn requests() -> Vec<Request> {
    vec![
        Request::DeleteTopicsAs {
            topics: vec![TOPIC],
            by: deleter(),
        },
        Request::AssignName(assignment()),
        Request::ReportSuccession(report()),
    ]
}

pub(super) fn commands() -> Vec<MetaCommand> {
    let change = ConfigChange {
        resource: ConfigResource::Topic(TOPIC),
        operations: vec![ConfigOperation::Delete("retention.ms".to_owned())],
        replace_all: false,
    };
    vec![
        MetaCommand::DeleteUnprotectedTopics {
            topics: vec![TOPIC],
            retained: [TOPIC].into(),
            deleted_ms: 1_800_000_000_000,
            by: deleter(),
        },
        MetaCommand::AssignName {
            assignment: assignment(),
            now_ms: 1_800_000_000_000,
        },
        MetaCommand::AdvanceSuccession(report()),
        MetaCommand::AlterCheckedConfigs {
            changes: vec![change],
            list_defaults: [("cleanup.policy".to_owned(), "delete".to_owned())].into(),
            fingerprint: 77,
        },
    ]
}

pub(super) fn events() -> [MetadataEvent; 2] {
    let reader = |principal: &str| Reader {
        principal: principal.to_owned(),
        host: "*".to_owned(),
    };
    let deletion = Deletion {
        by: deleter(),
        readers: Readers {
            has_acls: true,
            allowed: [reader("User:*")].into(),
            denied: [reader("User:etl")].into(),
        },
    };
    let succession = Succession {
        index: 91,
        first_epoch: LeaderEpoch(12),
        predecessors: vec![OTHER],
        ends: vec![500, 0],
        unknown_ends: vec![UnknownEnd {
            partition: (OTHER, 1),
            holders: vec![BrokerId(1), BrokerId(2)],
        }],
        coordinator_shards: [3, 7].into(),
    };
    [
        MetadataEvent::DeletionChanged {
            topic: OTHER,
            record: deletion,
        },
        MetadataEvent::SuccessionChanged {
            topic: TOPIC,
            record: Some(succession),
        },
    ]
}

#[test]
fn the_sections_of_deletions_and_successions_are_still_read() {
    let mut image = meta_state().image().clone();
    image.feature_level = Level::GUARDED_RESTORES;
    let at = Position {
        term: 9,
        index: 1_000,
    };
    let tiered = TieredTopic {
        name: "other".to_owned(),
        configs: Default::default(),
        replication_factor: 1,
        index: 90,
        deleted_ms: 5,
        partitions: Vec::new(),
    };
    (image.deleted_topics).change(OTHER, |it| it.tiered = Some(tiered));
    image.apply(at, &events());
    assert!(image.deleted_topics.deletion(OTHER).is_some());
    let state = MetaState::of(image);
    let bytes = codec::encode_at(Level::GUARDED_RESTORES, &state);
    assert_eq!(golden(STATE, || bytes.clone()), bytes);
    assert_eq!(codec::decode(&bytes), Ok(state));
}
