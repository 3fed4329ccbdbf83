//! The offsets that a mirror imports.

use super::{LEVEL, assert_old_form, assert_rewritten, old_bytes};
use crate::command::OffsetsCommand;
use crate::golden_tests::values::TOPIC;
use crate::offsets::OffsetsState;
use control_api::codec;
use control_api::groups::PartitionOffset;
use control_api::level::Level;
use control_api::message::{OffsetSelection, Request};
use control_api::mirror::{ImportKind, ImportedOffsets};

const GROUP: &str = "billing";

fn offset(partition: u32, leader_epoch: i32) -> PartitionOffset {
    PartitionOffset {
        topic: TOPIC,
        partition,
        offset: 400,
        leader_epoch,
        metadata: String::new(),
        timestamp_ms: 6_000,
        retention_ms: -1,
    }
}

fn import(kind: ImportKind, sequence: u64, offsets: Vec<PartitionOffset>) -> ImportedOffsets {
    ImportedOffsets {
        group: GROUP.to_owned(),
        sequence,
        offsets,
        removed: vec![(TOPIC, 1)],
        kind,
    }
}

#[test]
fn the_kind_of_an_import_is_its_sequence_number_or_its_leader_epoch() {
    let imports = vec![
        import(ImportKind::Commits, 7, vec![offset(2, -1)]),
        import(
            ImportKind::ShareStarts,
            8,
            vec![offset(2, -1), offset(3, -1)],
        ),
        import(ImportKind::Clearing, u64::MAX, Vec::new()),
    ];
    let old = |sequence: u64, offsets: Vec<PartitionOffset>| {
        (GROUP.to_owned(), sequence, offsets, vec![(TOPIC, 1_u32)])
    };
    let old = vec![
        old(7, vec![offset(2, -1)]),
        old(8, vec![offset(2, -2), offset(3, -2)]),
        old(u64::MAX, Vec::new()),
    ];
    assert_old_form(
        &Request::ImportOffsets(imports.clone()),
        &old_bytes(66, &old),
    );
    assert_old_form(
        &OffsetsCommand::ImportOffsets(imports),
        &old_bytes(171, &old),
    );
    assert_rewritten::<Request>("request-ImportOffsets.1");
    assert_rewritten::<OffsetsCommand>("offsets-command-ImportOffsets.1");
}

/// `offsets` reaches a level a moment after the brokers have seen it.
#[test]
fn share_starts_that_were_applied_at_level_10_replay_as_commits() {
    let imports = vec![import(ImportKind::ShareStarts, 8, vec![offset(2, -1)])];
    let bytes = codec::encode_at(Level::MIRRORS, &OffsetsCommand::ImportOffsets(imports));
    for (level, epochs, share_partitions) in [(Level::MIRRORS, vec![-2], 0), (LEVEL, vec![], 1)] {
        let mut state = OffsetsState::default();
        state.apply(&OffsetsCommand::RaiseFeatureLevel(level));
        state.apply(&codec::decode(&bytes).unwrap());
        let committed = state.fetch(GROUP, &OffsetSelection::All);
        assert_eq!(
            Vec::from_iter(committed.iter().map(|it| it.leader_epoch)),
            epochs
        );
        assert_eq!(state.shares().partition_count(), share_partitions);
    }
}
