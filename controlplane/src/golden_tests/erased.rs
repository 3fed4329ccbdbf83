//! Samples of the messages and the state that remember erased topics.

use super::files::golden;
use super::values::{TOPIC, meta_state};
use crate::command::MetaCommand;
use crate::meta::MetaState;
use control_api::backup::{BackupChange, TopicLoad, replacement_name};
use control_api::codec;
use control_api::erased::{ErasedTopic, ErasureStage};
use control_api::ids::{Position, TopicId};
use control_api::image::{MetadataEvent, TopicRecord};
use control_api::level::Level;
use control_api::retained::Purge;

pub(super) const IMAGE: &str = "image-MetadataImage-Erased.3";

fn erased(name: &str, stage: ErasureStage, index: u64) -> ErasedTopic {
    ErasedTopic {
        source: None,
        name: name.to_owned(),
        stage,
        index,
        elapsed_ms: 5_000,
    }
}

pub(super) fn event() -> MetadataEvent {
    MetadataEvent::ErasedTopicChanged {
        topic: TOPIC,
        record: Some(erased("orders", ErasureStage::Purging, 90)),
    }
}

#[test]
fn a_purge_covers_earlier_topics_of_its_name_and_outlasts_other_deletions() {
    let mut image = meta_state().image().clone();
    image.feature_level = Level::GUARDED_RESTORES;
    image.store_claims.current.sequence = 4;
    let name = image.topics[&TOPIC].name.clone();
    let id = |number: u64| TopicId(u128::from(number).to_be_bytes());
    (image.erased_topics).insert(id(1), erased(&name, ErasureStage::Expired, 70));
    (image.erased_topics).insert(id(2), erased("other", ErasureStage::Expired, 70));
    let purge = MetaCommand::PurgeTopics(Purge {
        topics: vec![TOPIC],
        index_max: u64::MAX,
        includes_tiers: true,
    });
    let finish = MetaCommand::ChangeBackup(BackupChange::FinishPurges(vec![TOPIC]));
    let bytes = codec::encode_at(Level::GUARDED_RESTORES, &finish);
    assert_eq!(
        golden("backup-change-FinishPurges.1", || bytes.clone()),
        bytes
    );
    assert_eq!(codec::decode(&bytes), Ok(finish.clone()));
    let deletion = MetaCommand::DeleteTopics(vec![TOPIC]);
    let at = |index| Position { term: 9, index };

    let mut state = MetaState::of(image.clone());
    for (index, command) in (1_000..).zip([&purge, &deletion, &purge, &finish]) {
        state.apply(at(index), command);
    }
    let stages = [TOPIC, id(1), id(2)].map(|it| state.image().erased_topics[&it].stage);
    let expected = [
        ErasureStage::Purged,
        ErasureStage::Purging,
        ErasureStage::Expired,
    ];
    assert_eq!(stages, expected);
    let bytes = codec::encode_at(Level::GUARDED_RESTORES, state.image());
    assert_eq!(golden(IMAGE, || bytes.clone()), bytes);
    assert_eq!(codec::decode(&bytes), Ok(state.image().clone()));

    (image.erased_topics).insert(id(1), erased(&name, ErasureStage::Purged, 60));
    for number in 3..=1_001 {
        (image.erased_topics).insert(id(number), erased("other", ErasureStage::Expired, 80));
    }
    let mut state = MetaState::of(image);
    state.apply(at(1_000), &deletion);
    let known = [TOPIC, id(1), id(2), id(3)].map(|it| state.image().knows_topic(it));
    assert_eq!(known, [true, true, false, true]);
}

#[test]
fn a_purge_erases_unfinished_restores_but_no_copy_that_clients_can_use() {
    let mut image = meta_state().image().clone();
    image.feature_level = Level::GUARDED_RESTORES;
    let source = image.topics[&TOPIC].clone();
    let cancelled = TopicId([0xf0; 16]);
    let hidden = replacement_name(&source.name);
    (image.erased_topics).insert(cancelled, erased(&hidden, ErasureStage::Expired, 70));
    let loads = [("loading", false), (&*hidden, true), ("interrupted", true)];
    let ids = [0xf1, 0xf2, 0xf3].map(|byte| TopicId([byte; 16]));
    for (id, (name, is_finished)) in ids.into_iter().zip(loads) {
        let record = TopicRecord {
            id,
            name: name.to_owned(),
            ..source.clone()
        };
        image.apply(image.position(), &[MetadataEvent::TopicCreated(record)]);
        let load = TopicLoad {
            source: TOPIC,
            partitions: None,
            at_ms: Some(1),
            plan: None,
            loaded_partitions: 0,
            is_finished,
            is_completed: false,
        };
        image.backup.loads.insert(id, load);
    }
    let purge = MetaCommand::PurgeTopics(Purge {
        topics: vec![TOPIC],
        index_max: u64::MAX,
        includes_tiers: true,
    });
    let mut state = MetaState::of(image);
    for (index, command) in (1_000..).zip([MetaCommand::DeleteTopics(vec![TOPIC]), purge]) {
        state.apply(Position { term: 9, index }, &command);
    }
    let image = state.image();
    assert!(image.is_purged(cancelled));
    assert_eq!(ids.map(|it| image.is_purged(it)), [true, true, false]);
    assert_eq!(
        ids.map(|it| image.topics.contains_key(&it)),
        [false, false, true]
    );
}

#[test]
fn a_purge_covers_a_cancelled_replacement_that_was_loaded_under_another_name() {
    let mut image = meta_state().image().clone();
    image.feature_level = Level::GUARDED_RESTORES;
    let cancelled = TopicId([0xf0; 16]);
    let record = TopicRecord {
        id: cancelled,
        name: replacement_name("former"),
        ..image.topics[&TOPIC].clone()
    };
    image.apply(image.position(), &[MetadataEvent::TopicCreated(record)]);
    let load = TopicLoad {
        source: TOPIC,
        partitions: None,
        at_ms: Some(1),
        plan: None,
        loaded_partitions: 0,
        is_finished: true,
        is_completed: false,
    };
    image.backup.loads.insert(cancelled, load);
    let commands = [
        MetaCommand::ChangeBackup(BackupChange::CancelReplacement(cancelled)),
        MetaCommand::DeleteTopics(vec![TOPIC]),
        MetaCommand::PurgeTopics(Purge {
            topics: vec![TOPIC],
            index_max: u64::MAX,
            includes_tiers: true,
        }),
    ];
    let mut state = MetaState::of(image);
    for (index, command) in (1_000..).zip(&commands) {
        assert!(!state.image().is_purged(cancelled));
        state.apply(Position { term: 9, index }, command);
    }
    assert!(state.image().is_purged(cancelled));
}

#[test]
fn a_purge_covers_the_erased_copies_of_an_erased_copy() {
    let mut image = meta_state().image().clone();
    image.feature_level = Level::GUARDED_RESTORES;
    let [second, first, other, unknown] = [0xf0, 0xf1, 0xf2, 0xf3].map(|byte| TopicId([byte; 16]));
    for (id, source) in [(first, TOPIC), (second, first), (other, unknown)] {
        let copy = ErasedTopic {
            source: Some(source),
            ..erased("copy", ErasureStage::Expired, 70)
        };
        image.erased_topics.insert(id, copy);
    }
    let purge = MetaCommand::PurgeTopics(Purge {
        topics: vec![TOPIC],
        index_max: u64::MAX,
        includes_tiers: true,
    });
    let mut state = MetaState::of(image);
    for (index, command) in (1_000..).zip([MetaCommand::DeleteTopics(vec![TOPIC]), purge]) {
        state.apply(Position { term: 9, index }, &command);
    }
    let purged = [first, second, other].map(|it| state.image().is_purged(it));
    assert_eq!(purged, [true, true, false]);
}
