//! Samples of the messages and the state that retain deleted topics.

use super::files::golden;
use super::values::{TOPIC, image, meta_state};
use crate::command::MetaCommand;
use crate::meta::MetaState;
use control_api::codec;
use control_api::ids::{Position, TopicId};
use control_api::image::MetadataEvent;
use control_api::level::Level;
use control_api::message::Request;
use control_api::retained::{Purge, RetainedTopic, Undeletion};
use control_api::tiering::TopicRestore;
use control_api::transactions::{Marker, Producer};

pub(super) const STATE: &str = "state-MetaState-Retained.6";
pub(super) const UNDELETED_STATE: &str = "state-MetaState-Undeleted.6";

const MARKER: Marker = Marker {
    producer: Producer { id: 7, epoch: 3 },
    number: 5,
    commit: true,
};

fn purge() -> Purge {
    Purge {
        topics: vec![TOPIC],
        index_max: 90,
        includes_tiers: true,
    }
}

pub(super) fn requests() -> Vec<Request> {
    vec![
        Request::PurgeTopics(purge()),
        Request::RecordMarkers(vec![((TOPIC, 1), MARKER)]),
        Request::ClearMarkers {
            partition: (TOPIC, 1),
            markers: vec![MARKER],
        },
    ]
}

pub(super) fn commands() -> Vec<MetaCommand> {
    vec![
        MetaCommand::DeleteAndRetainTopics {
            topics: vec![TOPIC],
            retained: [TOPIC].into(),
            deleted_ms: 1_800_000_000_000,
        },
        MetaCommand::RecordMarkers(vec![((TOPIC, 0), MARKER)]),
        MetaCommand::PurgeTopics(purge()),
        MetaCommand::ClearMarkers {
            partition: (TOPIC, 1),
            markers: vec![MARKER],
        },
    ]
}

pub(super) fn events() -> [MetadataEvent; 2] {
    let retained = RetainedTopic {
        record: image().topics.values().next().unwrap().clone(),
        default_min_isr: 2,
        mirrored: None,
        missed_markers: vec![(1, MARKER)],
        index: 90,
        deleted_ms: 1_800_000_000_000,
    };
    let undeletion = Undeletion {
        directory_name: "orders".to_owned(),
        index: 91,
        token: TopicId([9; 16]),
    };
    [
        MetadataEvent::RetainedTopicChanged {
            topic: TOPIC,
            record: Some(retained),
        },
        MetadataEvent::UndeletionChanged {
            topic: TOPIC,
            record: Some(undeletion),
        },
    ]
}

#[test]
fn the_sections_of_retained_and_undeleted_topics_are_still_read() {
    let mut image = meta_state().image().clone();
    image.feature_level = Level::RETAINED_TOPICS;
    let mut state = MetaState::of(image);
    let restore = TopicRestore {
        name: TOPIC.to_string(),
        new_name: "back".to_owned(),
        new_id: TopicId([9; 16]),
    };
    let [delete, record, ..] = &commands()[..] else {
        unreachable!()
    };
    let steps = [
        (STATE, vec![delete.clone(), record.clone()]),
        (UNDELETED_STATE, vec![MetaCommand::RestoreTopic(restore)]),
    ];
    let mut index = 1_000;
    for (file, commands) in steps {
        for command in commands {
            index += 1;
            state.apply(Position { term: 9, index }, &command);
        }
        let bytes = codec::encode_at(Level::RETAINED_TOPICS, &state);
        assert_eq!(golden(file, || bytes.clone()), bytes);
        assert_eq!(codec::decode(&bytes), Ok(state.clone()));
    }
    let image = state.image();
    assert_eq!(image.topics[&TOPIC].name, "back");
    assert_eq!(
        image.replica_state(TOPIC, 0).unwrap().missed_markers,
        [MARKER]
    );
}
