//! Samples of packed transactional ids and of inspections, both from feature level 11.

use super::transactions;
use crate::command::OffsetsCommand;
use crate::offsets::OffsetsState;
use control_api::inspection::{DiskState, Inspected, Inspection, LogLevel, StateOwner, StoreState};
use control_api::level::Level;
use control_api::transactions::record::{TransactionAction, TransactionChange};
use control_api::transactions::{Producer, packing};

pub(super) const PACKING: &str = "offsets-command-ChangeTransactions-Packing.1";
pub(super) const STATE: &str = "state-OffsetsImage-PackedIds.3";

/// Initializes an id of [`transactions::state`] anew, and packs it.
pub(super) fn packing_command() -> OffsetsCommand {
    let state = transactions::state();
    let record = state.transactions().next().unwrap();
    let change = |step: u64, action| {
        let mut by = record.by;
        by.number += 1_000 + step;
        TransactionChange {
            id: record.id.clone(),
            by,
            now_ms: 1_800_000_000_000,
            finished_through: Some(record.number),
            action,
        }
    };
    let init = TransactionAction::Init {
        producer: Producer { id: 900, epoch: 3 },
        previous: Some(Producer { id: 900, epoch: 2 }),
        timeout_ms: 60_000,
    };
    let mut pack = change(2, TransactionAction::Expire);
    packing::pack(&mut pack);
    let finish = change(1, TransactionAction::Finish);
    OffsetsCommand::ChangeTransactions(vec![change(0, init), finish, pack])
}

pub(super) fn state() -> OffsetsState {
    let mut state = transactions::state();
    state.apply(&OffsetsCommand::RaiseFeatureLevel(Level::PACKED_IDS));
    state.apply(&packing_command());
    assert_eq!(state.packed_ids().usage().packed_ids, 1);
    state
}

pub(super) fn prunings() -> Vec<OffsetsCommand> {
    let plan = state().packed_ids().plan(1_700_000_000_000, 0);
    Vec::from_iter(plan.into_iter().map(OffsetsCommand::PruneIds))
}

pub(super) fn inspections() -> Vec<Inspection> {
    vec![
        Inspection::Disk,
        Inspection::Owners,
        Inspection::LogLevels(log_levels()),
        Inspection::Store,
        Inspection::Security,
    ]
}

fn log_levels() -> Vec<LogLevel> {
    vec![
        LogLevel::new("root".to_owned(), Some("DEBUG".to_owned())),
        LogLevel::new("controlplane".to_owned(), None),
    ]
}

pub(super) fn inspected() -> Vec<Inspected> {
    let disk = DiskState {
        available_bytes: 1,
        reserve_bytes: 2,
        is_full: true,
        ..DiskState::default()
    };
    let owner = StateOwner {
        kind: "principal".to_owned(),
        name: "User:alice".to_owned(),
        bytes: 1,
        groups: 2,
        offsets: 3,
        share_partitions: 4,
        transactional_ids: 5,
        reached_limit: Some("groups".to_owned()),
    };
    let store = StoreState {
        snapshot: 7,
        tiered_partitions: 8,
        tiered_bytes: 9,
    };
    vec![
        Inspected::Disk(disk),
        Inspected::Owners(vec![owner]),
        Inspected::LogLevels(log_levels()),
        Inspected::Store(store),
        Inspected::Security(super::safe_defaults::security()),
    ]
}
