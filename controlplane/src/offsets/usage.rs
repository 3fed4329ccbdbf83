//! How much state there is, in the whole state machine or of one owner.

use std::ops::{Add, Sub};

/// The resident size of each kind of entry without its text. The name and the owner of a group
/// are included, and so is the unused half of each node of its offsets.
const GROUP_BYTES: usize = 800;
const OFFSET_BYTES: usize = 160;
const SHARE_PARTITION_BYTES: usize = 200;

/// The resident size of a transaction record, for each byte that `TransactionRecord::bytes` counts.
const MEMORY_PER_RECORD_BYTE: usize = 2;
/// A snapshot copies the name of an id more often than it copies other state.
const EXTRA_COPIES_OF_NAME: usize = 2;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    pub(crate) groups: usize,
    pub(crate) group_name_bytes: usize,
    /// This and `metadata_bytes` include the staged ones.
    pub(crate) offsets: usize,
    pub(crate) metadata_bytes: usize,
    pub(crate) staged_offsets: usize,
    pub(crate) staged_metadata_bytes: usize,
    pub(crate) member_bytes: usize,
    pub(crate) share_partitions: usize,
    pub(crate) share_range_bytes: usize,
    /// Without the packed ones.
    pub(crate) transactional_ids: usize,
    /// The records of idle ids, which their coordinators limit.
    pub(crate) id_bytes: usize,
    /// The records with open and unfinished transactions.
    pub(crate) transaction_bytes: usize,
    /// The names in those records.
    pub(crate) active_name_bytes: usize,
    pub(crate) packed_ids: usize,
    pub(crate) packed_bytes: usize,
}

impl Usage {
    pub(crate) fn of_new_group(name: &str) -> Usage {
        Usage {
            groups: 1,
            group_name_bytes: name.len(),
            ..Usage::default()
        }
    }

    /// Counts each offset once.
    pub(crate) fn of_offsets(offsets: usize, metadata_bytes: usize) -> Usage {
        Usage {
            offsets,
            metadata_bytes,
            ..Usage::default()
        }
    }

    pub(crate) fn of_staged(offsets: usize, metadata_bytes: usize) -> Usage {
        Usage {
            staged_offsets: offsets,
            staged_metadata_bytes: metadata_bytes,
            ..Usage::of_offsets(offsets, metadata_bytes)
        }
    }

    /// What it takes of a controller's memory, without the copies that snapshots make.
    pub(crate) fn bytes(&self) -> usize {
        self.lasting_bytes()
            + self.transient_bytes()
            + self.share_range_bytes
            + self.id_bytes * MEMORY_PER_RECORD_BYTE
            + self.packed_bytes
    }

    /// Groups, committed offsets and share partitions.
    pub(crate) fn lasting_bytes(&self) -> usize {
        self.groups * GROUP_BYTES
            + self.group_name_bytes
            + self.offsets.saturating_sub(self.staged_offsets) * OFFSET_BYTES
            + self
                .metadata_bytes
                .saturating_sub(self.staged_metadata_bytes)
            + self.share_partitions * SHARE_PARTITION_BYTES
    }

    /// What comes and goes while applications run: members, transactions and staged offsets.
    pub(crate) fn transient_bytes(&self) -> usize {
        self.member_bytes
            + self.transaction_bytes * MEMORY_PER_RECORD_BYTE
            + self.active_name_bytes * EXTRA_COPIES_OF_NAME
            + self.staged_offsets * OFFSET_BYTES
            + self.staged_metadata_bytes
    }

    fn combine(self, other: Usage, combine: impl Fn(usize, usize) -> usize) -> Usage {
        Usage {
            groups: combine(self.groups, other.groups),
            group_name_bytes: combine(self.group_name_bytes, other.group_name_bytes),
            offsets: combine(self.offsets, other.offsets),
            metadata_bytes: combine(self.metadata_bytes, other.metadata_bytes),
            staged_offsets: combine(self.staged_offsets, other.staged_offsets),
            staged_metadata_bytes: combine(self.staged_metadata_bytes, other.staged_metadata_bytes),
            member_bytes: combine(self.member_bytes, other.member_bytes),
            share_partitions: combine(self.share_partitions, other.share_partitions),
            share_range_bytes: combine(self.share_range_bytes, other.share_range_bytes),
            transactional_ids: combine(self.transactional_ids, other.transactional_ids),
            id_bytes: combine(self.id_bytes, other.id_bytes),
            transaction_bytes: combine(self.transaction_bytes, other.transaction_bytes),
            active_name_bytes: combine(self.active_name_bytes, other.active_name_bytes),
            packed_ids: combine(self.packed_ids, other.packed_ids),
            packed_bytes: combine(self.packed_bytes, other.packed_bytes),
        }
    }
}

impl Add for Usage {
    type Output = Usage;

    fn add(self, other: Usage) -> Usage {
        self.combine(other, usize::saturating_add)
    }
}

/// No field falls below zero.
impl Sub for Usage {
    type Output = Usage;

    fn sub(self, other: Usage) -> Usage {
        self.combine(other, usize::saturating_sub)
    }
}
