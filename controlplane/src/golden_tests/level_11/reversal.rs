//! The steps of a reversal.

use super::{LEVEL, apply, assert_old_form, bootstrapped, old_bytes};
use crate::command::{MetaCommand, RegisteredBroker};
use crate::golden_tests::values::{TOPIC, registration};
use crate::meta::MetaState;
use control_api::codec;
use control_api::handover::{Reversal, ReversalStep, RewindPoint};
use control_api::ids::TopicId;
use control_api::level::{Level, Levels};
use control_api::message::{BrokerRegistration, NewTopic, Request, Response};
use control_api::mirror::MirrorChange;
use std::collections::BTreeMap;

const NAME: &str = "kafka";
const SOURCE_ID: TopicId = TopicId([9; 16]);

pub(crate) fn request() -> Request {
    request_of(rewind())
}

pub(crate) fn command() -> MetaCommand {
    command_of(rewind())
}

fn request_of(step: ReversalStep) -> Request {
    Request::ReverseTopic {
        name: NAME.to_owned(),
        reversal: reversal(step),
    }
}

fn command_of(step: ReversalStep) -> MetaCommand {
    MetaCommand::ReverseTopic {
        name: NAME.to_owned(),
        reversal: reversal(step),
    }
}

fn reversal(step: ReversalStep) -> Reversal {
    Reversal {
        topic: TOPIC,
        topic_name: "orders".to_owned(),
        partitions: 2,
        source_id: SOURCE_ID,
        current_as_of_ms: 5_000,
        step,
    }
}

fn rewind() -> ReversalStep {
    let point = |offset, source_epoch, drops_records| RewindPoint {
        offset,
        source_epoch,
        drops_records,
    };
    ReversalStep::Rewind(vec![point(70, 4, true), point(0, -1, false)])
}

fn topic(replication_factor: i16) -> NewTopic {
    NewTopic {
        name: "orders".to_owned(),
        id: TOPIC,
        partitions: 2,
        replication_factor,
        assignment: Vec::new(),
        configs: BTreeMap::new(),
    }
}

/// It has a mirror, and an ordinary topic with leaders.
fn state(level: Level) -> MetaState {
    let mut state = bootstrapped(level);
    let registration = BrokerRegistration {
        levels: Levels::supported(),
        cluster_id: String::new(),
        ..registration()
    };
    let id = registration.id;
    let registered = apply(&mut state, &MetaCommand::RegisterBroker(registration));
    let Response::Registered { epoch, .. } = registered else {
        panic!("{registered:?}")
    };
    let creation = MirrorChange::Create {
        definition: Default::default(),
        bytes_per_second: 0,
        skips_expired: false,
    };
    for command in [
        MetaCommand::UnfenceBroker(RegisteredBroker { id, epoch }),
        MetaCommand::CreateTopics(vec![topic(1)]),
        MetaCommand::ChangeMirror {
            name: NAME.to_owned(),
            change: creation,
        },
    ] {
        apply(&mut state, &command);
    }
    state
}

#[test]
fn a_step_of_a_reversal_is_a_new_topic_with_reserved_first_offsets() {
    let frozen = BTreeMap::from([(u32::MAX, 0_i64)]);
    let rewound = BTreeMap::from([
        (0, 70),
        (1, 0),
        (0x2000_0000, 9),
        (0x2000_0001, -2),
        (u32::MAX, 0),
    ]);
    for (step, first_offsets) in [(ReversalStep::Freeze, frozen), (rewind(), rewound)] {
        let topics = vec![(topic(-1), SOURCE_ID, first_offsets, 5_000_i64)];
        let old = (NAME.to_owned(), topics);
        assert_old_form(&request_of(step.clone()), &old_bytes(63, &old));
        assert_eq!(
            codec::encode_at(LEVEL, &command_of(step)),
            old_bytes(159, &old)
        );
    }
}

#[test]
fn both_forms_of_a_reversal_have_the_same_effect() {
    let mut old = state(LEVEL);
    let mut new = state(Level::SAFE_DEFAULTS);
    for step in [ReversalStep::Freeze, rewind()] {
        let command = command_of(step);
        for state in [&mut old, &mut new] {
            assert_eq!(apply(state, &command), Response::Done(vec![Ok(())]));
        }
        assert_eq!(old.image().mirrors, new.image().mirrors);
    }
    let record = &new.image().mirrors.topics[&TOPIC];
    assert_eq!(record.rewind(0).map(|it| it.offset), Some(70));
}
