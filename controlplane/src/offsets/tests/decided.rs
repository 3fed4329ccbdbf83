//! What coordinators decide, in whatever order it arrives.

use super::super::*;
use control_api::groups::{
    ConsumersChange, CoordinatorClaim, GroupAction, GroupChange, PartitionOffset, StoredConsumer,
    StoredGeneration, StoredMember, StoredMembers,
};
use std::collections::HashSet;

const TOPIC: TopicId = TopicId([1; 16]);
const GROUP: &str = "g";
const NOW_MS: i64 = 1_000;

/// A state at feature level 5 whose coordinators are claimed under epoch 1.
fn claimed() -> OffsetsState {
    let mut state = OffsetsState::default();
    state.apply(&OffsetsCommand::RaiseFeatureLevel(Level::GROUPS));
    assert_eq!(claim(&mut state, 1), Ok(()));
    state
}

fn claim(state: &mut OffsetsState, epoch: i32) -> Result<(), ControlError> {
    let shard = coordinator_shard(GROUP);
    let claim = CoordinatorClaim { shard, epoch };
    only(state.apply(&OffsetsCommand::ClaimCoordinators(vec![claim])))
}

fn only(response: Response) -> Result<(), ControlError> {
    match response {
        Response::Done(mut results) if results.len() == 1 => results.remove(0),
        other => panic!("{other:?}"),
    }
}

fn change(epoch: i32, number: u64, action: GroupAction) -> GroupChange {
    GroupChange {
        group: GROUP.into(),
        by: Authority { epoch, number },
        action,
    }
}

fn apply(state: &mut OffsetsState, change: &GroupChange) -> Result<(), ControlError> {
    only(state.apply(&OffsetsCommand::ChangeGroups(vec![change.clone()])))
}

fn commit(partition: u32, offset: i64) -> GroupAction {
    GroupAction::Commit(vec![PartitionOffset {
        topic: TOPIC,
        partition,
        offset,
        leader_epoch: -1,
        metadata: String::new(),
        timestamp_ms: NOW_MS,
        retention_ms: -1,
    }])
}

fn complete(number: i32, members: usize) -> GroupAction {
    let member = StoredMember {
        id: "m".into(),
        instance_id: None,
        client_id: "c".into(),
        client_host: "/h".into(),
        session_ms: 1,
        rebalance_ms: 1,
        metadata: [1].into(),
        assignment: [2].into(),
    };
    GroupAction::Complete(StoredGeneration {
        number,
        protocol_type: Some("consumer".into()),
        protocol: Some("range".into()),
        leader: Some("m".into()),
        members: vec![member; members],
        timestamp_ms: NOW_MS,
    })
}

fn number(members: &StoredMembers) -> i32 {
    match members {
        StoredMembers::Classic(generation) => generation.number,
        StoredMembers::Consumer(consumers) => consumers.epoch,
        StoredMembers::Roster(roster) => roster.epoch,
    }
}

fn offsets(state: &OffsetsState) -> Vec<i64> {
    assert_eq!(&OffsetsState::from_image(state.to_image()), state);
    let all = state.fetch(GROUP, &OffsetSelection::All);
    all.iter().map(|committed| committed.offset).collect()
}

/// The link of a broker asks another controller when one is silent, and the silent one may have passed the commit on all the same.
#[test]
fn a_commit_that_arrives_again_after_a_newer_one_takes_nothing_back() {
    let mut state = claimed();
    let (first, second) = (change(1, 1, commit(0, 5)), change(1, 2, commit(0, 10)));
    assert_eq!(apply(&mut state, &first), Ok(()));
    assert_eq!(apply(&mut state, &second), Ok(()));
    assert_eq!(apply(&mut state, &first), Ok(()));
    assert_eq!(offsets(&state), [10]);
    // Lower is no reason: the group may have gone back.
    assert_eq!(apply(&mut state, &change(1, 3, commit(0, 2))), Ok(()));
    assert_eq!(offsets(&state), [2]);
}

#[test]
fn after_a_claim_nothing_of_the_coordinator_before_is_taken() {
    let mut state = claimed();
    let late = change(1, 9, commit(0, 5));
    assert_eq!(claim(&mut state, 3), Ok(()));
    assert_eq!(claim(&mut state, 3), Ok(()));
    assert_eq!(claim(&mut state, 2), Err(ControlError::FencedCommit));
    assert_eq!(apply(&mut state, &late), Err(ControlError::FencedCommit));
    // Nor of one that has not claimed, or that speaks as before feature level 5.
    let early = change(4, 1, commit(0, 5));
    assert_eq!(apply(&mut state, &early), Err(ControlError::FencedCommit));
    let old = super::commit_under(7, -1, 5);
    assert_eq!(only(state.apply(&old)), Err(ControlError::FencedCommit));
    assert_eq!(offsets(&state), [0; 0]);
    assert_eq!(apply(&mut state, &change(3, 1, commit(0, 6))), Ok(()));
    assert_eq!(offsets(&state), [6]);
}

#[test]
fn what_was_decided_before_a_generation_was_complete_is_refused_after_it() {
    let mut state = claimed();
    let (late, next) = (change(1, 1, commit(0, 5)), change(1, 3, commit(0, 6)));
    let completed = change(1, 2, complete(4, 1));
    assert_eq!(apply(&mut state, &completed), Ok(()));
    assert_eq!(apply(&mut state, &late), Err(ControlError::FencedCommit));
    assert_eq!(apply(&mut state, &next), Ok(()));
    assert_eq!(apply(&mut state, &completed), Ok(()));
    let stored = stored_groups(&state, coordinator_shard(GROUP));
    assert_eq!((stored.len(), number(&stored[0].members)), (1, 4));
    assert!(stored_groups(&state, 99).is_empty());
}

fn stored_groups(state: &OffsetsState, shard: u32) -> Vec<control_api::groups::StoredGroup> {
    let mut groups = Vec::new();
    let page = state.group_page(&[shard], &Default::default(), usize::MAX);
    page.append_to(&mut groups);
    groups
}

#[test]
fn a_deleted_group_is_not_brought_back_by_what_arrives_late() {
    let mut state = claimed();
    let first = change(1, 1, commit(0, 5));
    apply(&mut state, &first).unwrap();
    let deleted = change(1, 2, GroupAction::Delete);
    assert_eq!(apply(&mut state, &deleted), Ok(()));
    assert_eq!(apply(&mut state, &deleted), Ok(()));
    assert_eq!(apply(&mut state, &first), Err(ControlError::FencedCommit));
    assert!(!state.knows(GROUP));
    assert_eq!(apply(&mut state, &change(1, 3, commit(0, 7))), Ok(()));
    // And one that is there again is not deleted again.
    assert_eq!(apply(&mut state, &change(1, 4, complete(1, 1))), Ok(()));
    assert_eq!(apply(&mut state, &deleted), Err(ControlError::FencedCommit));
    assert_eq!(offsets(&state), [7]);
}

#[test]
fn a_deleted_offset_stays_deleted() {
    let mut state = claimed();
    let first = change(1, 1, commit(0, 5));
    apply(&mut state, &first).unwrap();
    let deleted = change(
        1,
        2,
        GroupAction::DeleteOffsets(vec![(TOPIC, 0), (TOPIC, 1)]),
    );
    assert_eq!(apply(&mut state, &deleted), Ok(()));
    assert_eq!(apply(&mut state, &first), Ok(()));
    assert_eq!(offsets(&state), [0; 0]);
    apply(&mut state, &change(1, 3, commit(0, 6))).unwrap();
    assert_eq!(apply(&mut state, &deleted), Ok(()));
    assert_eq!(offsets(&state), [6]);
}

#[test]
fn a_commit_is_taken_whole_or_not_at_all() {
    let mut state = claimed();
    let GroupAction::Commit(mut both) = commit(0, 5) else {
        unreachable!("a commit is one");
    };
    // Named twice, the last one counts.
    let again = PartitionOffset {
        offset: 6,
        ..both[0].clone()
    };
    both.push(again);
    let action = GroupAction::Commit(both.clone());
    assert_eq!(apply(&mut state, &change(1, 1, action)), Ok(()));
    assert_eq!((offsets(&state), state.offset_count()), (vec![6], 1));
    let too_long = PartitionOffset {
        partition: 9,
        metadata: "x".repeat(4_097),
        ..both[0].clone()
    };
    both.push(too_long);
    let action = GroupAction::Commit(both);
    let refused = apply(&mut state, &change(1, 2, action));
    assert!(matches!(refused, Err(ControlError::InvalidRequest(_))));
    assert_eq!(offsets(&state), [6]);
}

#[test]
fn a_group_expires_when_it_has_been_empty_for_long_enough() {
    let mut state = claimed();
    apply(&mut state, &change(1, 1, commit(0, 5))).unwrap();
    apply(&mut state, &change(1, 2, complete(1, 1))).unwrap();
    let expire = |state: &mut OffsetsState, now_ms| {
        let expiry = crate::command::Expiry {
            now_ms,
            retention_ms: 100,
        };
        for groups in state.expired(expiry) {
            state.apply(&OffsetsCommand::ExpireOffsets { expiry, groups });
        }
        state.knows(GROUP)
    };
    assert!(expire(&mut state, NOW_MS * 9), "it has members");
    let GroupAction::Complete(mut empty) = complete(2, 0) else {
        unreachable!("a generation is one");
    };
    empty.timestamp_ms = NOW_MS * 9;
    apply(&mut state, &change(1, 3, GroupAction::Complete(empty))).unwrap();
    assert!(expire(&mut state, NOW_MS * 9 + 99));
    assert!(!expire(&mut state, NOW_MS * 9 + 100));
    let late = apply(&mut state, &change(1, 1, commit(0, 5)));
    assert_eq!(late, Err(ControlError::FencedCommit));
}

/// What two coordinators decide, one after the other, may arrive in any order and any number of times. Whatever does, the state is one that
/// the decisions could have led to in their own order, as far as they were acknowledged.
#[test]
fn every_short_history_ends_as_if_nothing_had_come_late_or_twice() {
    /// What is sent, in the order in which it is decided.
    fn decisions() -> Vec<GroupChange> {
        vec![
            change(1, 1, commit(0, 1)),
            change(1, 2, complete(1, 1)),
            change(1, 3, commit(0, 3)),
            change(2, 1, commit(0, 4)),
            change(2, 2, complete(2, 1)),
            change(2, 3, commit(0, 6)),
        ]
    }

    #[derive(Clone)]
    struct History {
        state: OffsetsState,
        /// How often each has arrived, up to twice.
        arrived: [u8; 6],
        /// The last that was acknowledged of each kind: commits and generations.
        last_commit: Option<(Authority, i64)>,
        last_generation: Option<(Authority, i32)>,
    }

    let start = History {
        state: claimed(),
        arrived: [0; 6],
        last_commit: None,
        last_generation: None,
    };
    let mut seen = HashSet::new();
    let mut open = vec![start];
    while let Some(history) = open.pop() {
        for (place, change) in decisions().into_iter().enumerate() {
            if history.arrived[place] == 2 {
                continue;
            }
            let mut next = history.clone();
            next.arrived[place] += 1;
            // The second coordinator claims before it decides anything.
            if change.by.epoch == 2 {
                claim(&mut next.state, 2).unwrap();
            }
            let was_claimed = next.state.claimed[&coordinator_shard(GROUP)];
            let result = apply(&mut next.state, &change);
            if change.by.epoch < was_claimed {
                assert_eq!(
                    result,
                    Err(ControlError::FencedCommit),
                    "a zombie is refused"
                );
            }
            let later = |last: Option<Authority>| last.is_none_or(|last| last < change.by);
            match (&change.action, &result) {
                (GroupAction::Commit(offsets), Ok(())) => {
                    let generation = next.last_generation.map(|(by, _)| by);
                    assert!(later(generation), "it is of a generation that is over");
                    if later(next.last_commit.map(|(by, _)| by)) {
                        next.last_commit = Some((change.by, offsets[0].offset));
                    }
                }
                (GroupAction::Complete(generation), Ok(())) => {
                    if later(next.last_generation.map(|(by, _)| by)) {
                        next.last_generation = Some((change.by, generation.number));
                    }
                }
                (_, Err(error)) => assert_eq!(*error, ControlError::FencedCommit),
                (
                    GroupAction::DeleteOffsets(_)
                    | GroupAction::ChangeConsumers(_)
                    | GroupAction::AmendGeneration(_)
                    | GroupAction::UpdateConsumers(_)
                    | GroupAction::Stage(_)
                    | GroupAction::UpdateRoster(_)
                    | GroupAction::ResetShares(_)
                    | GroupAction::Delete,
                    Ok(()),
                ) => {}
            }
            let committed = offsets(&next.state).first().copied();
            let expected = next.last_commit.map(|(_, offset)| offset);
            assert_eq!(
                committed, expected,
                "no acknowledged commit is lost or undone"
            );
            let group = next.state.groups.get(GROUP);
            let completed = group.and_then(|group| group.completed.as_ref());
            let number = completed.map(|completed| number(&completed.members));
            assert_eq!(number, next.last_generation.map(|(_, number)| number));
            let key = (next.arrived, format!("{:?}", next.state));
            if seen.insert(key) {
                open.push(next);
            }
        }
    }
    assert!(seen.len() > 500, "{} states", seen.len());
}

/// Members are stored one by one, as they change; a change that arrives again does no harm.
#[test]
fn consumers_are_kept_as_they_come_and_go() {
    let mut state = claimed();
    let member = |id: &str, epoch| StoredConsumer {
        id: id.into(),
        instance_id: None,
        rack: None,
        client_id: "c".into(),
        client_host: "/h".into(),
        rebalance_ms: 1,
        topics: ["t".into()].into(),
        regex: None,
        assignor: None,
        epoch,
        previous_epoch: 0,
        assigned: Vec::new(),
        revoking: Vec::new(),
        assignment_epochs: Vec::new(),
    };
    let consumers = |epoch, members: &[&str], removed: &[&str]| {
        GroupAction::ChangeConsumers(ConsumersChange {
            epoch,
            members: members.iter().map(|id| member(id, epoch)).collect(),
            removed: removed.iter().map(|id| (*id).to_owned()).collect(),
            timestamp_ms: NOW_MS,
        })
    };
    let ids = |state: &OffsetsState| -> Vec<(String, i32)> {
        assert_eq!(&OffsetsState::from_image(state.to_image()), state);
        let stored = stored_groups(state, coordinator_shard(GROUP)).into_iter();
        let members = stored.flat_map(|group| match group.members {
            StoredMembers::Consumer(consumers) => consumers.members,
            StoredMembers::Classic(_) | StoredMembers::Roster(_) => {
                panic!("they speak the consumer protocol")
            }
        });
        members.map(|member| (member.id, member.epoch)).collect()
    };
    let early = change(1, 1, commit(0, 5));
    let both = change(1, 2, consumers(1, &["b", "a"], &[]));
    assert_eq!(apply(&mut state, &both), Ok(()));
    assert_eq!(ids(&state), [("a".to_owned(), 1), ("b".to_owned(), 1)]);
    assert_eq!(apply(&mut state, &early), Err(ControlError::FencedCommit));
    let next = change(1, 3, consumers(2, &["b"], &["a", "nobody"]));
    for _ in 0..2 {
        assert_eq!(apply(&mut state, &next), Ok(()));
        assert_eq!(ids(&state), [("b".to_owned(), 2)]);
    }
    assert_eq!(apply(&mut state, &both), Err(ControlError::FencedCommit));
    let last = change(1, 4, consumers(3, &[], &["b"]));
    assert_eq!(apply(&mut state, &last), Ok(()));
    assert!(ids(&state).is_empty() && state.knows(GROUP));
}
