//! An import that clears has the highest sequence number. The start offsets of a share group have a
//! leader epoch that no committed offset has.

use crate::groups::PartitionOffset;
use crate::ids::TopicId;
use crate::mirror::{ImportKind, ImportedOffsets};
use rkyv::{Archive, Deserialize, Serialize};

const CLEARING_SEQUENCE: u64 = u64::MAX;
const SHARE_START_EPOCH: i32 = -2;

#[derive(Archive, Serialize, Deserialize)]
pub struct ImportsV1(Vec<ImportV1>);

#[derive(Archive, Serialize, Deserialize)]
struct ImportV1 {
    group: String,
    sequence: u64,
    offsets: Vec<PartitionOffset>,
    removed: Vec<(TopicId, u32)>,
}

/// The offsets as they were written. Level 10 commits them whatever their epoch is.
pub fn old_offsets(import: &ImportedOffsets) -> Vec<PartitionOffset> {
    let mut offsets = import.offsets.clone();
    if import.kind == ImportKind::ShareStarts {
        for offset in &mut offsets {
            offset.leader_epoch = SHARE_START_EPOCH;
        }
    }
    offsets
}

impl From<&Vec<ImportedOffsets>> for ImportsV1 {
    fn from(imports: &Vec<ImportedOffsets>) -> Self {
        let old = imports.iter().map(|import| ImportV1 {
            group: import.group.clone(),
            sequence: match import.kind {
                ImportKind::Clearing => CLEARING_SEQUENCE,
                ImportKind::Commits | ImportKind::ShareStarts => import.sequence,
            },
            offsets: old_offsets(import),
            removed: import.removed.clone(),
        });
        ImportsV1(old.collect())
    }
}

impl From<ImportsV1> for Vec<ImportedOffsets> {
    fn from(ImportsV1(old): ImportsV1) -> Self {
        old.into_iter().map(upgrade).collect()
    }
}

fn upgrade(mut old: ImportV1) -> ImportedOffsets {
    let first_epoch = old.offsets.first().map(|it| it.leader_epoch);
    let kind = if old.sequence == CLEARING_SEQUENCE {
        ImportKind::Clearing
    } else if first_epoch == Some(SHARE_START_EPOCH) {
        for offset in &mut old.offsets {
            offset.leader_epoch = -1;
        }
        ImportKind::ShareStarts
    } else {
        ImportKind::Commits
    };
    ImportedOffsets {
        group: old.group,
        sequence: old.sequence,
        offsets: old.offsets,
        removed: old.removed,
        kind,
    }
}
