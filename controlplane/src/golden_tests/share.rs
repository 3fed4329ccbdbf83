//! Samples of the calls, commands and state of share groups, Streams groups and the offsets topic (feature level 10).

use super::values::TOPIC;
use crate::command::OffsetsCommand;
use crate::offsets::{OffsetsImage, OffsetsState};
use control_api::groups::roster::{
    MemberInfo, RosterKind, RosterMember, RosterUpdate, ShareMember, StreamsMember, Tasks,
};
use control_api::groups::topology::{InternalTopic, Subtopology, Topology};
use control_api::groups::{Authority, CoordinatorClaim, GroupAction, GroupChange};
use control_api::image::coordinator_shard;
use control_api::level::Level;
use control_api::message::{Request, Response};
use control_api::offsets_topic::ChangedOffsets;
use control_api::share::{
    DeadLetterCause, DeliveryState, RangeStatus, ShareAction, ShareChange, ShareOutcome,
    ShareReset, ShareSummary, StoredRange,
};

pub(super) const ROSTERS: &str = "offsets-command-ChangeGroups-Rosters.1";
pub(super) const STATE: &str = "state-OffsetsImage-Shares.3";

const COORDINATOR_EPOCH: i32 = 2;

fn state() -> DeliveryState {
    let statuses = [
        RangeStatus::Available,
        RangeStatus::DeadLetter(DeadLetterCause::Rejected),
        RangeStatus::DeadLetter(DeadLetterCause::Exhausted),
        RangeStatus::Finished,
    ];
    let range = |(first, status)| StoredRange {
        first,
        end: first + 1,
        status,
        deliveries: 2,
    };
    DeliveryState {
        start: 40,
        log_epochs: vec![(1, 0), (3, 30)],
        ranges: (40..).zip(statuses).map(range).collect(),
    }
}

fn changes() -> Vec<ShareChange> {
    let actions = [
        ShareAction::Claim {
            leader_epoch: 3,
            request: 77,
        },
        ShareAction::Write {
            token: 1,
            sequence: 2,
            state: state(),
        },
        ShareAction::Check { token: 1 },
        ShareAction::Delta {
            token: 1,
            sequence: 3,
            base_sequence: 2,
            state: state(),
        },
    ];
    actions
        .map(|action| ShareChange {
            group: "queue".to_owned(),
            partition: (TOPIC, 1),
            action,
        })
        .into()
}

pub(super) fn requests() -> Vec<Request> {
    vec![
        Request::ListChangedOffsets { cursor: Some(9) },
        Request::ChangeShares(changes()),
        Request::DescribeShares {
            group: "queue".to_owned(),
            after: Some((TOPIC, 0)),
        },
    ]
}

pub(super) fn responses() -> Vec<Response> {
    let Response::OffsetPage(page) = super::tiering::response() else {
        unreachable!("the sample is a page of offsets");
    };
    let claimed = ShareOutcome::Claimed {
        token: 1,
        state: state(),
    };
    vec![
        Response::SharesChanged(vec![
            claimed,
            ShareOutcome::Done,
            ShareOutcome::Fenced,
            ShareOutcome::Unknown,
            ShareOutcome::Full,
        ]),
        Response::Shares(vec![ShareSummary {
            partition: (TOPIC, 1),
            start: 40,
            leader_epoch: 3,
            finished: 1,
        }]),
        Response::ChangedOffsets(ChangedOffsets {
            cursor: 10,
            groups: Some(page),
        }),
    ]
}

pub(super) fn command() -> OffsetsCommand {
    OffsetsCommand::ChangeShares(changes())
}

fn topology() -> Topology {
    let topic = |name: &str| InternalTopic {
        name: name.to_owned(),
        partitions: 2,
        replication_factor: 3,
        configs: [("cleanup.policy".to_owned(), "compact".to_owned())].into(),
    };
    let subtopology = Subtopology {
        id: "0".to_owned(),
        sources: vec!["orders".to_owned()],
        repartition_sinks: vec!["sink".to_owned()],
        repartition_sources: vec![topic("repartition")],
        changelogs: vec![topic("changelog")],
        copartition_groups: vec![vec!["orders".to_owned(), "repartition".to_owned()]],
    };
    Topology {
        epoch: 1,
        subtopologies: vec![subtopology],
    }
}

pub(super) fn rosters() -> OffsetsCommand {
    let info = MemberInfo {
        id: "m".to_owned(),
        rack: Some("r".to_owned()),
        client_id: "c".to_owned(),
        client_host: "/10.0.0.1".to_owned(),
        epoch: 5,
        previous_epoch: 4,
    };
    let tasks = |partition| Tasks {
        active: [((0, partition), 4)].into(),
        standby: [(0, partition + 1)].into(),
    };
    let share = ShareMember {
        info: info.clone(),
        topics: ["orders".to_owned()].into(),
        assigned: [(TOPIC, 1)].into(),
    };
    let streams = StreamsMember {
        info,
        instance_id: Some("i".to_owned()),
        rebalance_ms: 300_000,
        topology_epoch: 1,
        process_id: "p".to_owned(),
        endpoint: Some(("h".to_owned(), 8080)),
        tags: [("zone".to_owned(), "a".to_owned())].into(),
        assigned: tasks(0),
        revoking: tasks(2),
    };
    let update = |kind, topology, member, topics| {
        let removed = vec!["gone".to_owned()];
        GroupAction::UpdateRoster(Box::new(RosterUpdate {
            kind,
            epoch: 5,
            topology,
            members: vec![member],
            removed,
            topics,
            timestamp_ms: 1_700_000_000_000,
        }))
    };
    let reset = ShareReset {
        starts: vec![((TOPIC, 0), 7)],
        deleted_topics: vec![TOPIC],
    };
    let actions = [
        ("queue", GroupAction::ResetShares(Box::new(reset))),
        (
            "queue",
            update(
                RosterKind::Share,
                None,
                RosterMember::Share(share),
                vec![(TOPIC, 2)],
            ),
        ),
        (
            "application",
            update(
                RosterKind::Streams,
                Some(topology()),
                RosterMember::Streams(streams),
                Vec::new(),
            ),
        ),
    ];
    let change = |(number, (group, action)): (u64, (&str, _))| GroupChange {
        group: group.to_owned(),
        by: Authority {
            epoch: COORDINATOR_EPOCH,
            number,
        },
        action,
    };
    OffsetsCommand::ChangeGroups((1..).zip(actions).map(change).collect())
}

pub(super) fn image() -> OffsetsImage {
    let mut state = OffsetsState::default();
    let claim = |group| CoordinatorClaim {
        shard: coordinator_shard(group),
        epoch: COORDINATOR_EPOCH,
    };
    let claims = OffsetsCommand::ClaimCoordinators(["queue", "application"].map(claim).into());
    for command in [
        OffsetsCommand::RaiseFeatureLevel(Level::SHARE_GROUPS),
        claims,
        rosters(),
        // The stored file is from before deltas.
        OffsetsCommand::ChangeShares(changes()[..3].to_vec()),
    ] {
        state.apply(&command);
    }
    let starts = state.shares().summaries("queue", None).map(|it| it.start);
    assert_eq!(Vec::from_iter(starts), [7, 40]);
    state.to_image()
}
