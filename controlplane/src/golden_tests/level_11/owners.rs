//! Owners of groups and transactional ids.

use super::{LEVEL, assert_old_form, old_bytes};
use crate::command::OffsetsCommand;
use crate::golden_tests::transactions;
use crate::golden_tests::values::TOPIC;
use control_api::codec;
use control_api::groups::{Authority, CoordinatorClaim, GroupAction, GroupChange, PartitionOffset};
use control_api::ids::TopicId;
use control_api::image::coordinator_shard;
use control_api::message::{Request, Response};
use control_api::owners::{OwnerReport, Ownership, Subject};

const GROUP: &str = "auditors";
const PRINCIPAL: &str = "User:alice";
const EPOCH: i32 = 100;

pub(crate) fn request() -> Request {
    Request::ReportOwners(owners())
}

pub(crate) fn command() -> OffsetsCommand {
    OffsetsCommand::change_groups(vec![commit(GROUP, EPOCH, 1, TOPIC, "")], owners())
}

fn owners() -> Vec<Ownership> {
    let subjects = [Subject::Group(GROUP), Subject::TransactionalId("payments")];
    Vec::from(subjects.map(|it| OwnerReport::new(it, PRINCIPAL).to_ownership()))
}

fn commit(group: &str, epoch: i32, number: u64, topic: TopicId, metadata: &str) -> GroupChange {
    GroupChange {
        group: group.to_owned(),
        by: Authority { epoch, number },
        action: GroupAction::Commit(vec![PartitionOffset {
            topic,
            partition: 0,
            offset: 0,
            leader_epoch: 0,
            metadata: metadata.to_owned(),
            timestamp_ms: 0,
            retention_ms: 0,
        }]),
    }
}

fn old_owners() -> Vec<GroupChange> {
    vec![
        commit(GROUP, i32::MIN, 0, TopicId([0; 16]), PRINCIPAL),
        commit("payments", i32::MIN, 1, TopicId([0; 16]), PRINCIPAL),
    ]
}

#[test]
fn an_owner_report_is_a_commit_with_a_reserved_epoch() {
    assert_old_form(&request(), &old_bytes(44, &old_owners()));
}

#[test]
fn owners_follow_the_changes_in_one_command_with_the_same_effect() {
    let old = [vec![commit(GROUP, EPOCH, 1, TOPIC, "")], old_owners()].concat();
    let bytes = codec::encode_at(LEVEL, &command());
    assert_eq!(bytes, old_bytes(167, &old));

    let mut state = transactions::state();
    state.apply(&OffsetsCommand::RaiseFeatureLevel(LEVEL));
    state.apply(&OffsetsCommand::ClaimCoordinators(vec![CoordinatorClaim {
        shard: coordinator_shard(GROUP),
        epoch: EPOCH,
    }]));
    let mut replayed = state.clone();
    let response = state.apply(&command());
    assert_eq!(response, Response::Done(vec![Ok(()); 3]));
    assert_eq!(state.principal_of(Subject::Group(GROUP)), Some(PRINCIPAL));
    assert_eq!(replayed.apply(&codec::decode(&bytes).unwrap()), response);
    assert_eq!(replayed, state);
}
