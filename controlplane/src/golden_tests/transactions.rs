//! Samples of the transaction state of feature level 9.

use crate::command::OffsetsCommand;
use crate::offsets::OffsetsState;
use control_api::groups::{Authority, CoordinatorClaim, GroupAction, GroupChange, PartitionOffset};
use control_api::ids::TopicId;
use control_api::image::coordinator_shard;
use control_api::level::Level;
use control_api::message::{CommittedOffset, OffsetSelection, Request, Response};
use control_api::transactions::record::{Conclusion, Ending, TransactionAction, TransactionChange};
use control_api::transactions::{
    PARTITIONS_MAX, PartitionId, Producer, ReservationOwner, Resolution, ResolutionsWithOwners,
    StableOffsets, StagedOffsets, TransactionSummary,
};

const PARTITION: PartitionId = (TopicId([7; 16]), 3);
const PRODUCER: Producer = Producer { id: 41, epoch: 2 };
/// Of the transactional id and of the group.
const NAME: &str = "orders";

fn change(number: u64, action: TransactionAction) -> TransactionChange {
    TransactionChange {
        id: NAME.to_owned(),
        by: Authority { epoch: 4, number },
        now_ms: 1_700_000_000_000 + number as i64,
        finished_through: Some(1),
        action,
    }
}

/// Every action and every ending occurs.
fn changes() -> Vec<TransactionChange> {
    let (producer, previous) = (PRODUCER, Some(Producer { id: 41, epoch: 1 }));
    let init = TransactionAction::Init {
        producer,
        previous,
        timeout_ms: 60_000,
    };
    let add = TransactionAction::Add(vec![PARTITION]);
    let mut actions = vec![init.clone(), TransactionAction::Expire, init];
    for ending in [
        Ending::Aborted,
        Ending::Committed,
        Ending::TimedOut,
        Ending::Fenced,
    ] {
        let decide = TransactionAction::Decide {
            ending,
            marker_epoch: 2,
            producer,
            previous,
        };
        actions.extend([add.clone(), decide]);
    }
    actions.extend([TransactionAction::Finish, add]);
    (1..)
        .zip(actions)
        .map(|(number, action)| change(number, action))
        .collect()
}

pub(super) fn command() -> OffsetsCommand {
    OffsetsCommand::ChangeTransactions(changes())
}

/// The actions that feature level 10 added.
pub(super) fn reservations() -> OffsetsCommand {
    let conclude = TransactionAction::Conclude(Box::new(Conclusion {
        opened: vec![PARTITION],
        ending: Ending::Committed,
        marker_epoch: 2,
        producer: PRODUCER,
        previous: Some(Producer { id: 41, epoch: 1 }),
        reserves: true,
    }));
    let release = TransactionAction::Release;
    OffsetsCommand::ChangeTransactions(vec![change(1, conclude), change(2, release)])
}

pub(super) fn stage() -> OffsetsCommand {
    let offset = PartitionOffset {
        topic: PARTITION.0,
        partition: PARTITION.1,
        offset: 99,
        leader_epoch: 6,
        metadata: "metadata".to_owned(),
        timestamp_ms: 1_700_000_000_000,
        retention_ms: 5_000,
    };
    OffsetsCommand::ChangeGroups(vec![GroupChange {
        group: NAME.to_owned(),
        by: Authority {
            epoch: 4,
            number: 20,
        },
        action: GroupAction::Stage(Box::new(StagedOffsets {
            transactional_id: NAME.to_owned(),
            producer: PRODUCER,
            number: 5,
            offsets: vec![offset],
        })),
    }])
}

/// Has something in each of the sections for transactions.
pub(super) fn state() -> OffsetsState {
    let (shard, epoch) = (coordinator_shard(NAME), 4);
    let too_many = (0..=PARTITIONS_MAX as u32).map(|number| (PARTITION.0, number));
    let refused = change(30, TransactionAction::Add(too_many.collect()));
    let mut state = OffsetsState::default();
    state.apply(&OffsetsCommand::RaiseFeatureLevel(Level::TRANSACTIONS));
    state.apply(&OffsetsCommand::ClaimCoordinators(vec![CoordinatorClaim {
        shard,
        epoch,
    }]));
    state.apply(&command());
    assert_eq!(state.apply(&stage()), Response::Done(vec![Ok(())]));
    state.apply(&OffsetsCommand::ChangeTransactions(vec![refused]));
    state
}

pub(super) fn requests() -> Vec<Request> {
    vec![
        Request::ChangeTransactions(changes()),
        Request::LoadTransactions {
            shards: vec![1, 63],
            after: Some(NAME.to_owned()),
        },
        Request::ResolveTransactions(vec![(PRODUCER.id, PARTITION)]),
        Request::FetchStableOffsets {
            group: NAME.to_owned(),
            which: OffsetSelection::Partitions(vec![PARTITION]),
        },
        Request::SummarizeTransactions,
    ]
}

pub(super) fn responses() -> Vec<Response> {
    let state = state();
    let mut resolutions = state.resolve_transactions(&[(PRODUCER.id, PARTITION), (0, PARTITION)]);
    resolutions.push(Resolution::Open);
    let committed = CommittedOffset {
        topic: PARTITION.0,
        partition: 1,
        offset: 98,
        leader_epoch: 6,
        metadata: "metadata".to_owned(),
        timestamp_ms: 1_700_000_000_000,
    };
    let summary = TransactionSummary {
        // An estimate, which may change without a change of the format.
        bytes: 700,
        ..state.transaction_store().summary()
    };
    vec![
        Response::Transactions(
            state
                .transaction_store()
                .page(&[coordinator_shard(NAME)], None, 1),
        ),
        Response::Resolutions(resolutions),
        Response::ResolutionsWithOwners(ResolutionsWithOwners {
            resolutions: vec![Resolution::Unknown, Resolution::Open],
            owners: vec![ReservationOwner {
                entry: 1,
                transactional_id: NAME.to_owned(),
                producer: PRODUCER,
            }],
        }),
        Response::StableOffsets(StableOffsets {
            offsets: vec![committed],
            unstable: vec![PARTITION],
        }),
        Response::TransactionSummary(summary),
    ]
}
